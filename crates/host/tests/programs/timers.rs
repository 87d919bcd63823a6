//! Runs programs under the mechanism `timers`.

use crate::{
    block_on,
    runtimes::build,
    site::{GENESIS, Site, call_rules, request},
    traced::{SOURCES, compile, rules_with},
};
use quorate_host::{
    CallRules, NoAnswer, ReplayProgram, ServiceInstance,
    program::{ProgramPlan, Saving},
};
use quorate_proof::sha256;
use quorate_replica::ticks::tick;
use quorate_sandbox::Notice;
use quorate_testing::skip;
use quorate_types::{Call, Index, Request, Salt, UnixMillis};
use quorate_version::{Mechanism, Profile};
use std::{fs, process::Command, time::Duration};
use tokio::time::{Instant, sleep};

const HOUR_MS: u64 = 3_600_000;
const PYTHON: &str = "exec python3 jobs.py {port}";

/// The variable that sets the length of the compared logs.
const REQUESTS: &str = "QUORATE_TIMED_REQUESTS";

struct Instance {
    program: ReplayProgram,
    client: ServiceInstance,
    rules: CallRules,
    next: Index,
}

impl Instance {
    async fn start(plan: ProgramPlan, rules: CallRules) -> Self {
        let mut program = ReplayProgram::new(plan).unwrap();
        let client = ServiceInstance::new(program.restart().await.unwrap(), rules.clone());
        Self { program, client, rules, next: Index(1) }
    }

    async fn set_live(&mut self) {
        self.program.process().unwrap().set_live(true).await;
    }

    async fn get(&mut self, after_ms: u64, path: &str) -> Result<String, NoAnswer> {
        self.send(after_ms, request("GET", path, self.next.0)).await
    }

    async fn send(&mut self, after_ms: u64, request: Request) -> Result<String, NoAnswer> {
        let call = Call {
            index: self.next,
            time: UnixMillis(GENESIS.0 + after_ms),
            seed: sha256(&self.next.0.to_be_bytes()),
            request: request.into(),
        };
        self.next = self.next.next();
        self.client.announce(self.program.process().unwrap(), &call).await;
        let response = self.client.call(&call).await?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    /// Returns the code of the problem, if there is one.
    async fn checkpoint(&mut self, after_ms: u64) -> Result<(), &'static str> {
        self.client.disconnect();
        let kept = self.program.checkpoint(self.next, UnixMillis(GENESIS.0 + after_ms), None).await;
        kept.map_err(|problem| problem.code)?;
        let endpoint = self.program.restart().await.unwrap();
        self.client = ServiceInstance::new(endpoint, self.rules.clone());
        Ok(())
    }
}

fn site() -> Site {
    let site = Site::with_common_secret();
    for name in ["jobs.py", "jobs.cjs"] {
        fs::copy(format!("{SOURCES}/timed/{name}"), site.path(&format!("shop/{name}"))).unwrap();
    }
    site
}

fn rules(further: &[Mechanism]) -> Option<Profile> {
    let needed = [Mechanism::Trace, Mechanism::Settle, Mechanism::Offline, Mechanism::Timers];
    rules_with(&[&needed, further].concat())
}

fn plan(site: &Site, line: &str, further: &[Mechanism]) -> Option<ProgramPlan> {
    Some(ProgramPlan { version: site.version(rules(further)?.join(line)), ..site.plan() })
}

fn with_timeout(ms: u64) -> CallRules {
    CallRules { call_timeout: Duration::from_millis(ms), ..call_rules() }
}

pub(crate) fn each_kind_of_timeout_ends_at_its_own_deadline_with_or_without_the_clock_file() {
    let at_deadlines = "wall 0 456505, nanosleep 3 0, absolute 4 0, past 0 0, short 0 0, \
        futex 5 1, poll 2 0, select 6 0, epoll 8 0, socket 9 1, timerfd 3 1, turns 7 3, \
        gettime 0 1, interrupted 4 6, continued 10 0, alarm 0 9, sigtimedwait 10 1, timer 11 0, \
        spin 2 0";
    let after_deadlines = "wall 0 456505, nanosleep 4 0, absolute 4 0, past 0 0, short 0 0, \
        futex 6 1, poll 3 0, select 7 0, epoll 9 0, socket 10 1, timerfd 4 1, turns 8 4, \
        gettime 0 1, interrupted 5 5, continued 11 0, alarm 0 9, sigtimedwait 11 1, timer 12 0, \
        spin 2 0";
    // A spin on the monotonic clock takes a million reads, and without the file each is a stop.
    for (edition, further, line, expected) in [
        (5, Mechanism::Namespaces, "exec timed/kinds monotonic {port}", at_deadlines),
        (5, Mechanism::FixedAddresses, "exec timed/kinds {port}", at_deadlines),
        (6, Mechanism::Namespaces, "exec timed/kinds monotonic {port}", after_deadlines),
        (6, Mechanism::FixedAddresses, "exec timed/kinds {port}", after_deadlines),
    ] {
        let site = site();
        fs::create_dir(site.path("shop/timed")).unwrap();
        compile(&site, "timed/kinds");
        let Some(rules) = rules(&[further]) else { continue };
        let version = site.version(Profile { edition, ..rules }.join(line));
        let plan = ProgramPlan { version, ..site.plan() };
        let answer = block_on(async {
            let mut instance = Instance::start(plan, call_rules()).await;
            instance.get(HOUR_MS, "/").await.unwrap()
        });
        assert_eq!(Vec::from_iter(answer.lines()).join(", "), expected);
    }
}

/// Returns a request for its number, and for a random byte.
type Chooser = fn(u64, usize) -> Request;

fn job_request(number: u64, random: usize) -> Request {
    request("GET", ["/later", "/sleep", "/cache", "/"][random % 4], number)
}

/// New rows fill the gaps that autovacuum has freed, so their order shows when that has run.
fn statement(number: u64, random: usize) -> Request {
    let text = match random % 3 {
        _ if number == 0 => "create table rows as select n from generate_series(1, 2000) as n",
        0 => "delete from rows where n % 3 = (select max(n) % 3 from rows)",
        1 => "insert into rows select (select max(n) from rows) + generate_series(1, 700)",
        _ => {
            "select pg_stat_get_autovacuum_count('rows'::regclass), now(), \
              md5(string_agg(n::text, ',')) from rows"
        }
    };
    Request { body: text.into(), ..request("POST", "/", number) }
}

/// Returns the answers to a seeded log with quiet hours, and a checkpoint in its middle.
async fn run_log(plan: ProgramPlan, choose: Chooser, is_live: bool) -> Vec<String> {
    let count = std::env::var(REQUESTS).map_or(60, |count| count.parse::<u64>().unwrap());
    let mut instance = Instance::start(plan, call_rules()).await;
    let mut answers = Vec::new();
    let mut time_ms = 1_000;
    for number in 0..count {
        let [random, gap, ..] = sha256(&number.to_be_bytes()).0.map(usize::from);
        let gap_ms = [0, 0, 1, 5, 20, 40, 80, 130, 3_000, HOUR_MS][gap % 10];
        time_ms += gap_ms;
        if number == count / 2 {
            instance.checkpoint(time_ms).await.unwrap();
        }
        if is_live {
            instance.set_live().await;
            sleep(Duration::from_millis(gap_ms % 50)).await;
        }
        answers.push(instance.send(time_ms, choose(number, random)).await.unwrap());
    }
    answers
}

/// Returns the answers, which a live instance and a replay must both give.
fn compare(site: &Site, plan: ProgramPlan, choose: Chooser) -> Vec<String> {
    let replaying = ProgramPlan { home: site.path("data/replay/program"), ..plan.clone() };
    let (live, replayed) = block_on(async {
        tokio::join!(run_log(plan, choose, true), run_log(replaying, choose, false))
    });
    let differences =
        Vec::from_iter(live.iter().zip(&replayed).filter(|(one, other)| one != other));
    assert!(differences.is_empty(), "{}, such as {:?}", differences.len(), differences.first());
    assert!(!site.plan().notices.all().contains(&Notice::NeverIdle));
    live
}

fn check_replay(site: &Site, line: &str, further: &[Mechanism]) {
    let Some(plan) = plan(site, line, further) else { return };
    let last = compare(site, plan, job_request).pop().unwrap();
    assert!(!last.split(' ').any(|count| count == "0"), "{line} has run no timer: {last}");
}

pub(crate) fn unordered_rows_agree_with_a_replay_in_postgresql_with_autovacuum_long() {
    let programs = "/usr/lib/postgresql/15/bin";
    if !fs::exists(programs).unwrap() {
        return skip("PostgreSQL 15 is missing");
    }
    let site = site();
    let source = format!("{SOURCES}/../../../../bench/programs/database.py");
    fs::copy(source, site.path("shop/database.py")).unwrap();
    let line = format!("exec python3 -S database.py {programs} 5432");
    let Some(rules) = rules(&[Mechanism::Namespaces]) else { return };
    let command = Profile { own_ports: [5432].into(), ..rules }.join(&line);
    let answers =
        compare(&site, ProgramPlan { version: site.version(command), ..site.plan() }, statement);
    let mut counts = answers.iter().filter_map(|answer| Some(answer.split_once('|')?.0));
    assert!(counts.any(|count| count != "0"), "autovacuum has not run: {answers:?}");
}

pub(crate) fn jobs_caches_and_schedulers_agree_with_a_replay_in_python() {
    check_replay(&site(), PYTHON, &[]);
}

pub(crate) fn jobs_caches_and_schedulers_agree_with_a_replay_in_node() {
    if Command::new("node").arg("--version").output().is_err() {
        return skip("node is missing");
    }
    check_replay(&site(), "exec node jobs.cjs {port}", &[]);
}

pub(crate) fn jobs_caches_and_schedulers_agree_with_a_replay_in_go_long() {
    let site = site();
    let mut compiler = Command::new("go");
    compiler.args(["build", "-o"]).arg(site.path("shop/jobs"));
    if build(compiler.arg(format!("{SOURCES}/timed/jobs.go"))) {
        check_replay(&site, "exec ./jobs {port}", &[]);
    }
}

pub(crate) fn jobs_caches_and_schedulers_agree_with_a_replay_in_java_long() {
    let site = site();
    let mut compiler = Command::new("javac");
    compiler.arg("-d").arg(site.path("shop"));
    if build(compiler.arg(format!("{SOURCES}/timed/Jobs.java"))) {
        check_replay(&site, "exec java -Xmx64m -cp . Jobs {port}", &[Mechanism::Java]);
    }
}

pub(crate) fn a_job_sees_its_own_deadline_and_a_stop_runs_the_timers_that_save() {
    let site = site();
    // The shell ends at its signal, and leaves an orphan.
    let Some(plan) = plan(&site, "python3 jobs.py {port} & wait", &[]) else { return };
    block_on(async {
        let mut instance = Instance::start(plan, call_rules()).await;
        instance.get(1_000, "/later").await.unwrap();
        let answer = instance.get(HOUR_MS, "/save/4").await.unwrap();
        assert!(answer.starts_with(&format!("1 {} ", GENESIS.0 + 1_031)), "{answer}");
        instance.checkpoint(HOUR_MS).await.unwrap();
        assert_eq!(instance.get(HOUR_MS, "/saved").await.unwrap(), "/save/4");
        let stopped = instance.get(HOUR_MS, "/stopped").await.unwrap();
        assert_eq!(stopped, (GENESIS.0 + HOUR_MS + 5_201).to_string());
        let answer = instance.get(HOUR_MS, "/").await.unwrap();
        let now: u64 = answer.rsplit(' ').next().unwrap().parse().unwrap();
        assert!(now >= GENESIS.0 + HOUR_MS + 5_000, "those timers would fire again: {answer}");
        instance.get(HOUR_MS, "/save/60").await.unwrap();
        instance.checkpoint(24 * HOUR_MS).await.unwrap();
        assert_eq!(instance.get(24 * HOUR_MS, "/saved").await.unwrap(), "/save/60");
    });
}

pub(crate) fn a_repeating_timer_makes_up_the_last_minute_of_each_pause_from_edition_5_on() {
    for (edition, expected) in [(4, [1, 1]), (5, [200, 601])] {
        let site = site();
        let Some(rules) = rules(&[]) else { return };
        let version = site.version(Profile { edition, ..rules }.join(PYTHON));
        let turns = block_on(async {
            let plan = ProgramPlan { version, ..site.plan() };
            let mut instance = Instance::start(plan, call_rules()).await;
            let mut counts = Vec::new();
            for after_ms in [1_000, 21_000, HOUR_MS] {
                if edition == 5 && after_ms == 21_000 {
                    assert_eq!(instance.send(11_000, tick(Salt([0; 16]))).await.unwrap(), "");
                }
                let answer = instance.get(after_ms, "/").await.unwrap();
                counts.push(answer.split(' ').nth(2).unwrap().parse::<u64>().unwrap());
            }
            [counts[1] - counts[0], counts[2] - counts[1]]
        });
        // A turn may come just before a pause, or at its end.
        let is_near = |(turns, expected): (&u64, u64)| turns.abs_diff(expected) <= 1;
        assert!(turns.iter().zip(expected).all(is_near), "edition {edition}: {turns:?}");
    }
}

pub(crate) fn a_tick_gets_no_answer_if_a_timer_has_ended_the_program() {
    let site = site();
    let Some(plan) = plan(&site, PYTHON, &[]) else { return };
    block_on(async {
        let mut instance = Instance::start(plan, call_rules()).await;
        instance.get(1_000, "/crash").await.unwrap();
        instance.send(2_000, tick(Salt([0; 16]))).await.unwrap();
        assert!(instance.send(9_000, tick(Salt([1; 16]))).await.is_err());
    });
}

pub(crate) fn a_long_poll_is_named_and_moves_the_clock_no_faster_than_real_time() {
    let site = site();
    let Some(plan) = plan(&site, PYTHON, &[]) else { return };
    block_on(async {
        let mut instance = Instance::start(plan, with_timeout(2_000)).await;
        instance.set_live().await;
        let began = Instant::now();
        assert!(matches!(instance.get(1_000, "/poll").await, Err(NoAnswer::TimedOut(_))));
        let answer = instance.get(1_000, "/").await.unwrap();
        let shown: u64 = answer.rsplit(' ').next().unwrap().parse().unwrap();
        assert!(u128::from(shown - GENESIS.0 - 1_000) <= began.elapsed().as_millis(), "{answer}");
    });
    assert_eq!(site.plan().notices.all(), [Notice::LongPoll].into());
}

pub(crate) fn a_long_poll_that_is_busy_at_its_timeout_is_named_but_no_slow_request() {
    for (path, expected) in [("/watch", &[Notice::LongPoll][..]), ("/compute", &[])] {
        let site = site();
        let Some(plan) = plan(&site, PYTHON, &[]) else { return };
        block_on(async {
            let mut instance = Instance::start(plan, with_timeout(2_000)).await;
            instance.set_live().await;
            assert!(matches!(instance.get(1_000, path).await, Err(NoAnswer::TimedOut(_))));
        });
        assert_eq!(Vec::from_iter(site.plan().notices.all()), expected, "{path}");
    }
}

pub(crate) fn timers_still_fire_beside_a_thread_that_spins() {
    let site = site();
    let Some(plan) = plan(&site, PYTHON, &[]) else { return };
    block_on(async {
        let mut instance = Instance::start(plan, call_rules()).await;
        instance.get(1_000, "/spin").await.unwrap();
        let program = instance.program.process().unwrap();
        program.set_call_timeout(Duration::from_millis(100)).await;
        program.begin_request(UnixMillis(GENESIS.0 + 2_000), sha256(b"")).await;
        // The first request's connection reaches its idle timeout just before this one.
        instance.get(3_000, "/sleep").await.unwrap();
    });
    assert_eq!(site.plan().notices.all(), [Notice::NeverIdle].into());
}

pub(crate) fn a_timer_that_ends_the_program_is_named_and_keep_killed_keeps_its_files() {
    for is_named in [false, true] {
        let site = site();
        // The guard has to kill the other process before it ends.
        let line = format!("sleep 9999999 & {PYTHON}");
        let Some(plan) = plan(&site, &line, &[]) else { return };
        let keep_killed = is_named.then(|| site.add(plan.version.text()).to_string());
        let plan = ProgramPlan { saving: Saving { keep_killed, ..Saving::default() }, ..plan };
        block_on(async {
            let mut instance = Instance::start(plan, call_rules()).await;
            instance.get(1_000, "/save/1").await.unwrap();
            instance.get(1_000, "/crash").await.unwrap();
            if is_named {
                instance.checkpoint(HOUR_MS).await.unwrap();
                assert_eq!(instance.get(HOUR_MS, "/saved").await.unwrap(), "/save/1");
            } else {
                assert!(instance.get(HOUR_MS, "/").await.is_err());
            }
        });
        assert_eq!(site.plan().notices.all(), [Notice::EndedByTimer].into());
    }
}

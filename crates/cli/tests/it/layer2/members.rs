//! Four replicas and two sequencers that run as separate operators start them, and their clients.

use super::free_ports;
use crate::{
    binary::{Run, User},
    deployments::{COUNTER, run_line},
    kill_loop::load::{Acknowledged, push},
    running::{EVENT_TIMEOUT, wait_for},
    situations::{Kind, Outcome, Process, Route, Servers, edit, join, keyed, merge},
    spawned::command_in,
};
use quorate_client::{Call, Endpoint, plain, read_policy};
use quorate_proof::SentRequest;
use rustix::process::Signal;
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{runtime::Runtime, task::JoinHandle, time::timeout};

/// The members' folders. A member's number is its position here, and the offset of its ports.
pub(super) const NAMES: [&str; 6] = ["r0", "r1", "r2", "r3", "s0", "s1"];
pub(super) const REPLICAS: [usize; 4] = [0, 1, 2, 3];
pub(super) const SEQUENCERS: [usize; 2] = [4, 5];

const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// The number of clients under load, and the requests that each sends before it fetches their
/// final receipts.
const CLIENTS: usize = 2;
const BURST: usize = 3;

/// The pause between two bursts, which leaves processor time for other tests.
const BURST_PAUSE: Duration = Duration::from_millis(100);

/// The members of the chain in a user's folder `cluster`.
pub(super) struct Members {
    pub(super) processes: Vec<Process>,
    /// The responses that the load has got, each with a matching final receipt.
    pub(super) settled: Arc<Mutex<Vec<Acknowledged>>>,
    route: Arc<Route>,
    runtime: Runtime,
    pub(super) user: User,
}

impl Members {
    /// Sets up a chain with these options of `init`, adds `settings` to every configuration, and
    /// waits for a pair.
    pub(super) fn start(user: User, options: &[&str], settings: &str) -> Self {
        let (port, dir) = (free_ports(), PathBuf::from(user.path("cluster")));
        fs::create_dir_all(&dir).unwrap();
        join(|arguments| drop(run_in(&dir, arguments).exits(0)), port, options);
        for name in NAMES {
            edit(&dir.join(name).join("quorate.toml"), |it| merge(it, settings.parse().unwrap()));
        }
        let mut members = Self::open(user, port, ["start", "quorate.toml"]);
        (0..NAMES.len()).for_each(|member| members.start_one(member));
        members.pair();
        members
    }

    /// Starts a chain whose program counts requests. The instance with number N refuses to start
    /// while the file `switches/down-N` exists. Also returns the program's command line.
    pub(super) fn with_counter(checkpoint_entries: &str, settings: &str) -> Option<(Self, String)> {
        let user = User::new();
        let switches = user.path("switches");
        let line = format!("test ! -e {switches}/down-{{i}} && {}", run_line()?);
        for folder in ["app", "switches"] {
            fs::create_dir(user.path(folder)).unwrap();
        }
        user.write("app/counter.py", COUNTER);
        let options = [
            "--run",
            &line,
            "--files",
            "../app",
            "--checkpoint-entries",
            checkpoint_entries,
            crate::machine::agree(),
        ];
        // An instance on a busy machine must not count as silent.
        let settings =
            format!("copy = {{ open = [{switches:?}], call_timeout_ms = 60000 }}\n{settings}");
        Some((Self::start(user, &options, &settings), line))
    }

    /// Prepares the processes of an existing chain, given a sequencer's command and its file.
    pub(super) fn open(user: User, port: u16, sequencer: [&str; 2]) -> Self {
        let process = |(offset, name): (u16, &str)| {
            let (kind, [command, file]) = match name.starts_with('s') {
                true => (Kind::Sequencer, sequencer),
                false => (Kind::Replica, ["start", "quorate.toml"]),
            };
            let arguments = [command, "--with-parent", "--config", &format!("{name}/{file}")];
            Process::new(name, kind, port + offset, &arguments)
        };
        let processes: Vec<_> = (0..).zip(NAMES).map(process).collect();
        let policy = read_policy(Path::new(&user.path("cluster/r0/policy.txt"))).unwrap();
        let sequencers = SEQUENCERS.map(|member| endpoint(processes[member].port)).to_vec();
        let route = Arc::new(Route::new(Servers::Sequencers(Arc::new(policy), sequencers)));
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        Self { processes, settled: Arc::default(), route, runtime, user }
    }

    /// Returns a path in the chain's folder.
    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.user.home.path().join("cluster").join(name)
    }

    pub(super) fn data(&self, member: usize) -> PathBuf {
        self.path(NAMES[member]).join("data")
    }

    pub(super) fn url(&self, member: usize) -> String {
        format!("http://127.0.0.1:{}", self.processes[member].port)
    }

    /// Runs a command in the chain's folder.
    pub(super) fn quorate(&self, arguments: &[&str]) -> Run {
        run_in(&self.path(""), arguments)
    }

    pub(super) fn start_one(&mut self, member: usize) {
        let folder = self.path("");
        self.processes[member].start(Path::new(QUORATE), &folder);
    }

    /// Kills a member and its program, and waits until it has exited.
    pub(super) fn kill(&mut self, member: usize) {
        self.processes[member].signal_all(Signal::KILL);
        wait_for("a killed process to exit", || self.processes[member].try_wait().is_some());
    }

    /// Returns a member's status, or null if it does not respond.
    pub(super) fn status(&self, member: usize) -> Value {
        let (endpoint, call) =
            (endpoint(self.processes[member].port), Call::get("/.well-known/quorate/status", "?"));
        let page = self.runtime.block_on(plain(&endpoint, call, Duration::from_secs(10)));
        page.ok().and_then(|it| serde_json::from_slice(&it.body).ok()).unwrap_or_default()
    }

    /// Waits for a pair whose instances are in step. Returns its leader and its standby.
    pub(super) fn pair(&self) -> (usize, usize) {
        let has_role = |member, role: &str| {
            let status = self.status(member);
            let is_in_step = status.get("instance").is_none_or(|it| it["state"] == "in-step");
            status["role"] == role && status["paired"] == true && is_in_step
        };
        let ([first, second], mut pair) = (SEQUENCERS, None);
        wait_for("a pair", || {
            pair = [(first, second), (second, first)]
                .into_iter()
                .find(|it| has_role(it.0, "leading") && has_role(it.1, "standby"));
            pair.is_some()
        });
        pair.unwrap()
    }

    /// Begins to send a request until it has an outcome, and then awaits its final receipt.
    pub(super) fn begin(&self, sent: SentRequest) -> JoinHandle<Outcome> {
        let route = self.route.clone();
        self.runtime.spawn(async move {
            let outcome = route.send(0, &sent).await;
            if let Outcome::Answered(response) = &outcome {
                route.settle(response).await;
            }
            outcome
        })
    }

    /// Waits for a client, and asserts that no client saw a broken promise.
    #[track_caller]
    pub(super) fn finish<T>(&self, client: JoinHandle<T>) -> T {
        let result = self.runtime.block_on(async { timeout(EVENT_TIMEOUT, client).await });
        assert_eq!(*self.route.violations.lock().unwrap(), [""; 0]);
        let disagreement = self.route.refusals.lock().unwrap().get("copies-disagree").cloned();
        assert_eq!(disagreement, None, "the quorum did not confirm a response");
        result.expect("a response and its final receipt in time").unwrap()
    }

    /// Returns the status of the response to which the last `layer2-answered-before` has pointed.
    pub(super) fn status_at_replicas(&self) -> u16 {
        let detail = self.route.refusals.lock().unwrap()["layer2-answered-before"].clone();
        let call = Call::get(detail.rsplit(' ').next().unwrap(), "?");
        let replica = endpoint(self.processes[0].port);
        self.runtime.block_on(plain(&replica, call, EVENT_TIMEOUT)).unwrap().status
    }

    /// Returns the response to a new request, once it is final.
    #[track_caller]
    pub(super) fn send(&self, call: Call) -> Acknowledged {
        answered(self.finish(self.begin(keyed(call))))
    }

    /// Runs a story while clients repeat a request. Every response must become final, unchanged.
    pub(super) fn under_load(&mut self, call: &Call, story: impl FnOnce(&mut Self)) {
        let is_over = Arc::new(AtomicBool::new(false));
        let client = |_| {
            let (route, settled) = (self.route.clone(), self.settled.clone());
            self.runtime.spawn(run_client(route, call.clone(), settled, is_over.clone()))
        };
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        self.wait_for_response("before the story", |_| true);
        story(self);
        self.wait_for_response("after the story", |_| true);
        is_over.store(true, Relaxed);
        clients.into_iter().for_each(|client| self.finish(client));
    }

    /// Waits until the load has got a new response of this kind, and its final receipt.
    #[track_caller]
    pub(super) fn wait_for_response(&self, what: &str, is_wanted: impl Fn(&Acknowledged) -> bool) {
        let seen = self.settled.lock().unwrap().len();
        wait_for(&format!("a response {what}"), || {
            assert_eq!(*self.route.violations.lock().unwrap(), [""; 0]);
            self.settled.lock().unwrap()[seen..].iter().any(&is_wanted)
        });
    }

    /// Asserts that the load's responses count from 1 in the order of their positions, so that no
    /// request was lost or executed twice. Returns the text after each count.
    #[track_caller]
    pub(super) fn check_counts(&self) -> Vec<String> {
        let mut responses = self.settled.lock().unwrap().clone();
        responses.sort_by_key(|response| response.index);
        let suffix = |(count, response): (u64, &Acknowledged)| {
            let body = String::from_utf8_lossy(&response.body);
            let (number, suffix) = body.split_once(' ').unwrap_or((&body, ""));
            assert_eq!(number, count.to_string(), "at position {}", response.index);
            suffix.to_owned()
        };
        (1..).zip(&responses).map(suffix).collect()
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        println!("refusals: {:#?}", self.route.refusals.lock());
        for (member, process) in self.processes.iter().enumerate() {
            let log = fs::read_to_string(process.log_path(&self.path(""))).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(20)..].join("\n");
            println!("--- {}: {}\n{tail}", process.name, self.status(member));
        }
        self.user.home.disable_cleanup(true);
        println!("kept for debugging: {}", self.user.home.path().display());
    }
}

/// Returns a request to the program of [`Members::with_counter`].
pub(super) fn count() -> Call {
    Call { method: "POST".to_owned(), ..Call::get("/count", "?") }
}

#[track_caller]
pub(super) fn answered(outcome: Outcome) -> Acknowledged {
    let Outcome::Answered(response) = outcome else { panic!("the service did not respond") };
    response
}

async fn run_client(
    route: Arc<Route>,
    call: Call,
    settled: Arc<Mutex<Vec<Acknowledged>>>,
    is_over: Arc<AtomicBool>,
) {
    while !is_over.load(Relaxed) {
        let mut responses = Vec::new();
        for _ in 0..BURST {
            match route.send(0, &keyed(call.clone())).await {
                Outcome::Answered(response) => responses.push(response),
                // The leader's instance died during the call, so nothing was ordered.
                Outcome::NotAgreed(_) => {}
                _ => push(&route.violations, "a response was lost".to_owned()),
            }
        }
        for response in responses {
            route.settle(&response).await;
            push(&settled, response);
        }
        tokio::time::sleep(BURST_PAUSE).await;
    }
}

fn run_in(dir: &Path, arguments: &[&str]) -> Run {
    command_in(Path::new(QUORATE), dir).args(arguments).output().unwrap().into()
}

fn endpoint(port: u16) -> Endpoint {
    Endpoint::parse(&format!("127.0.0.1:{port}")).unwrap()
}

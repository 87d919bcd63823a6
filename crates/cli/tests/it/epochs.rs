//! Changes of members, with real processes.

mod aggregate;
mod defaults;
mod leaks;
mod modes;
mod outbox;
mod packed;
mod recovery;
mod ring;
mod secrets;
mod split;

use crate::{
    binary::{Run, User},
    layer2::clients::forward,
    machine,
    proxy::Proxy,
    running::{free_ports, status_of, wait_for},
    spawned::Spawned,
};
use quorate_proof::{ReceivedResponse, SentRequest};
use std::{
    collections::BTreeMap,
    fs,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

/// Members in the folders `cluster/rN`, whose gateways have consecutive ports.
pub(crate) struct Consortium<'a> {
    user: &'a User,
    port: u16,
    running: BTreeMap<u16, Spawned>,
}

impl<'a> Consortium<'a> {
    pub(crate) fn start(user: &'a User, port: u16, folders: &[u16]) -> Self {
        let mut consortium = Self { user, port, running: BTreeMap::new() };
        folders.iter().for_each(|it| consortium.launch(*it));
        folders.iter().for_each(|it| consortium.wait_until_ready(*it, 0));
        consortium
    }

    pub(crate) fn launch(&mut self, folder: u16) {
        self.running.insert(folder, Spawned::replica(self.user, folder));
    }

    pub(crate) fn kill(&mut self, folder: u16) {
        drop(self.running.remove(&folder).unwrap());
    }

    pub(crate) fn url(&self, folder: u16) -> String {
        format!("http://127.0.0.1:{}", self.port + folder)
    }

    fn status(&self, folder: u16) -> serde_json::Value {
        status_of(&self.url(folder))
    }

    pub(crate) fn wait_until_ready(&self, folder: u16, epoch: u16) {
        wait_for(&format!("r{folder} in epoch {epoch}"), || {
            let status = self.status(folder);
            // A replica is ready before its program has started, and calls wait only 10 s for that.
            let is_in_step = status["copy"].is_null() || status["copy"]["standing"] == "in-step";
            status["ready"] == true && status["epoch"] == epoch && is_in_step
        });
    }

    /// Runs a command as the operator of a folder.
    fn operate(&self, folder: u16, line: &str) -> Run {
        self.user.line(&format!("{line} --config {}", config(folder)))
    }

    fn new_member(&self, folder: u16) {
        self.new_member_with(folder, "");
    }

    fn new_member_with(&self, folder: u16, options: &str) {
        let place =
            format!("--host 127.0.0.1 --port {} --dir cluster/r{folder}", self.port + folder);
        self.user
            .line(&format!("member new --name org-{folder}.example/r0 {place}{options}"))
            .exits(0);
    }

    fn propose(&self, folder: u16, change: &str) -> String {
        let run = self.operate(folder, &format!("propose {change} --output json")).exits(0);
        run.json()["proposal"].as_str().unwrap().to_owned()
    }

    /// Lets all running members give an id to a new folder, and starts that.
    pub(crate) fn replace(&mut self, id: u16, folder: u16, program: &[&str]) {
        self.new_member(folder);
        self.agree(&replacement(id, folder));
        self.join(folder, program);
    }

    /// Lets the first running member propose a change, and all accept it.
    fn agree(&self, change: &str) {
        let proposal = self.propose(*self.running.keys().next().unwrap(), change);
        for other in self.running.keys() {
            self.operate(*other, &format!("accept {proposal}")).exits(0);
        }
    }

    fn join(&mut self, folder: u16, program: &[&str]) {
        self.join_at(&self.url(*self.running.keys().nth(1).unwrap()), folder, program);
    }

    fn join_at(&mut self, url: &str, folder: u16, program: &[&str]) {
        self.run_with(&format!("join {url} --policy {POLICY} --dir cluster/r{folder}"), program)
            .exits(0);
        self.launch(folder);
    }

    fn run_with(&self, line: &str, program: &[&str]) -> Run {
        self.user.run(&[&line.split(' ').collect::<Vec<_>>(), program].concat())
    }

    fn wait_for_epoch(&self, epoch: u16) {
        self.running.keys().for_each(|it| self.wait_until_ready(*it, epoch));
    }

    fn wait_until_retired(&mut self, folder: u16) {
        wait_for("the retirement", || {
            !fs::exists(self.user.path(&format!("cluster/r{folder}/keys/vote.key"))).unwrap()
        });
        assert!(self.running.remove(&folder).unwrap().wait().success());
    }
}

const POLICY: &str = "cluster/policy.txt";

fn config(folder: u16) -> String {
    format!("cluster/r{folder}/quorate.toml")
}

fn replacement(id: u16, folder: u16) -> String {
    format!("replace r{id} --member cluster/r{folder}/member.toml --without r{id}")
}

/// These tests are not about timeouts, and may run on a busy machine.
const PROGRAM: [&str; 6] = [
    "--files",
    "app",
    "--run",
    "python3 app.py {port}",
    "--start-time=170",
    "--call-timeout=60000",
];

/// The part of [`PROGRAM`] that `deploy` takes.
const VERSION: &[&str] = PROGRAM.split_at(4).0;

fn start_program<'a>(user: &'a User, port: u16, options: &str) -> Consortium<'a> {
    init_program(user, port, options);
    Consortium::start(user, port, &[0, 1, 2, 3])
}

fn write_program(user: &User) {
    fs::create_dir(user.path("app")).unwrap();
    user.write("app/app.py", include_str!("../../testdata/sessions.py"));
}

fn init_program(user: &User, port: u16, options: &str) {
    write_program(user);
    let init = format!(
        "init --dir cluster --name shop.example --port {port} {options} {}",
        machine::agree()
    );
    user.run(&[&init.split(' ').collect::<Vec<_>>(), &PROGRAM[..]].concat()).exits(0);
}

/// Sends a request as a client that adds no key, and never retries.
fn send_once(
    url: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &'static str,
) -> ReceivedResponse {
    let fields = headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let (method, path, query) = (method.into(), path.into(), "?".into());
    forward(url, &SentRequest { method, path, query, fields, body: body.into() })
}

/// Ends a writer's loop, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[ignore = "slow"]
fn all_members_of_a_program_are_replaced_while_a_client_writes_slow() {
    let (user, port) = (User::new(), free_ports());
    let mut members = start_program(&user, port, "--read-route /count");
    let urls: Vec<_> = (0..8).map(|it| members.url(it)).collect();
    let proxy = Proxy::start(
        &user,
        &[vec!["--policy", POLICY], urls.iter().map(String::as_str).collect()].concat(),
    );
    let session = String::from_utf8(proxy.request("POST /login", "", "").body.to_vec()).unwrap();
    let stop = AtomicBool::new(false);
    let write = || {
        let mut count = 0;
        while !stop.load(Relaxed) {
            let headers = format!("Cookie: {session}\r\nIdempotency-Key: \"{count:032}\"\r\n");
            let response = proxy.request("POST /count", &headers, "");
            if response.status == 200 {
                count += 1;
                assert_eq!(response.body, count.to_string(), "a write was lost or doubled");
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        count
    };
    let answered = std::thread::scope(|scope| {
        let (writer, stopping) = (scope.spawn(write), StopOnDrop(&stop));
        for id in 0..4 {
            if id % 2 == 1 {
                members.kill(id);
                members.replace(id, id + 4, &PROGRAM);
            } else {
                members.new_member(id + 4);
                members.agree(&format!("replace r{id} --member cluster/r{}/member.toml", id + 4));
                members.join(id + 4, &PROGRAM);
                members.wait_until_retired(id);
            }
            members.wait_for_epoch(id + 1);
        }
        drop(stopping);
        writer.join().unwrap()
    });
    let read = user.line(&format!("curl --policy {POLICY} -H Cookie:{session} {}/count", urls[7]));
    assert!(answered > 8, "{answered}");
    assert_eq!(read.exits(0).stdout, answered.to_string());
    user.line(&format!("audit --policy {POLICY} {}", urls[7])).exits(0);
    members.operate(7, &format!("audit --policy {POLICY} cluster/r7/data")).exits(0);
}

#[test]
#[ignore = "long"]
fn mistakes_change_nothing_and_removed_keys_stop_counting_long() {
    let (user, port) = (User::new(), free_ports());
    user.line(&format!("init --dir cluster --engine dqpbft --port {port}")).exits(0);
    // Thieves take all keys, and will later run the first epoch again.
    let thief = User::new();
    assert!(
        Command::new("cp")
            .args(["-a", &user.path("cluster"), &thief.path("")])
            .status()
            .unwrap()
            .success()
    );
    let mut members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    let url = members.url(0);
    user.line(&format!("policy pin {POLICY} {url}")).exits(0);
    user.line(&format!("curl -X PUT -d tea --save saved {url}/kv/a")).exits(0);
    members.operate(1, "archive --out archive").exits(0);
    check_mistakes(&members);

    // r3 misses an epoch, and learns of it in a handshake.
    members.kill(3);
    let renewal = members.propose(0, "renew --without r3");
    [1, 2].iter().for_each(|it| drop(members.operate(*it, &format!("accept {renewal}")).exits(0)));
    members.wait_until_ready(0, 1);
    members.launch(3);
    (0..4).for_each(|it| members.wait_until_ready(it, 1));
    assert!(members.operate(3, &format!("accept {renewal}")).exits(0).stdout.contains("already"));

    members.kill(2);
    members.replace(2, 4, &[]);
    members.wait_until_ready(4, 2);
    members.operate(0, &format!("propose {}", replacement(2, 4))).fails(2, "proposal-invalid");
    assert!(members.operate(2, "start").exits(0).stdout.contains("retired"));
    check_copies(&mut members);
    assert_eq!(user.line(&format!("curl --read current {url}/kv/a")).exits(0).stdout, "tea");
    assert!(
        user.line(&format!("policy show --raw {url}"))
            .stdout
            .starts_with("# quorate-membership/1 2")
    );

    drop(members);
    let _thieves = Consortium::start(&thief, port, &[0, 1, 2]);
    user.line(&format!("curl --policy {POLICY} -X PUT {url}/kv/a")).exits(0);
    for policy in ["", " --policy chain.txt"] {
        assert_eq!(user.line(&format!("curl{policy} -X PUT {url}/kv/a")).exit, 3);
    }
}

fn check_mistakes(members: &Consortium<'_>) {
    let (user, url) = (members.user, members.url(3));
    members.new_member(5);
    for change in [&*replacement(9, 5), "renew --without r1 --without r2"] {
        members.operate(0, &format!("propose {change}")).fails(2, "proposal-invalid");
    }
    let open = || user.line(&format!("proposals {url}")).exits(0).stdout;
    let proposal = members.propose(0, &replacement(2, 5));
    wait_for("the proposal", || open().contains(&proposal));
    assert!(open().contains("add r2 org-5.example/r0") && open().contains("accepted:  r0 (3"));
    let join = format!("join {url} --policy {POLICY} --dir cluster/r5 --max-time 0");
    user.line(&join).fails(1, "join-unlisted");
    members.operate(0, "withdraw").exits(0);
    wait_for("the withdrawal", || open().contains("epoch 0, open proposals: 0"));
}

/// Audits, backups and archives cross two end slots, from the first policy or from the chain.
fn check_copies(members: &mut Consortium<'_>) {
    let (user, url) = (members.user, members.url(4));
    let chain = user.line(&format!("policy chain {url} --policy {POLICY}")).exits(0).stdout;
    user.write("chain.txt", format!("\u{feff}{}", chain.replace('\n', "\r\n")));
    // The newest policy leads back to the first, once its members confirm both end heads.
    user.write("newest.txt", user.line(&format!("policy show --raw {url}")).exits(0).stdout);
    assert_eq!(
        user.line(&format!("policy chain {url} --policy newest.txt")).exits(0).stdout,
        chain
    );
    let old_archive = user.line("audit --output json --policy chain.txt archive").exits(0);
    assert_eq!(old_archive.json()["epoch_ended"], true);
    let verify =
        "verify --policy chain.txt --request saved/request.http --response saved/response.http";
    assert!(user.line(verify).exits(0).stderr.contains("epoch has ended"));
    assert!(!user.line(&format!("{verify} --refresh {url}")).exits(0).stderr.contains("has ended"));
    members.operate(1, "archive --out archive").exits(0);
    members.operate(1, "snapshot backup").exits(0);
    for (policy, source) in
        [(POLICY, &*url), ("chain.txt", &url), (POLICY, "archive"), (POLICY, "backup")]
    {
        let report = user.line(&format!("audit --output json --policy {policy} {source}")).exits(0);
        assert_eq!(report.json()["re_executed"], true, "{source}");
    }
    members.kill(3);
    fs::remove_dir_all(user.path("cluster/r3/data")).unwrap();
    members.operate(3, "restore backup").exits(0);
    members.launch(3);
    members.wait_until_ready(3, 2);
}

#[test]
#[ignore = "long"]
fn members_come_go_and_rotate_without_a_failed_write_or_a_restart_long() {
    let (user, port) = (User::new(), free_ports());
    let mut members = start_program(&user, port, "--checkpoint-entries 100000");
    let url = members.url(3);
    let curl =
        |line: &str| user.line(&format!("curl --policy {POLICY} -X POST {line}")).exits(0).stdout;
    let (session, stop) = (curl(&format!("{url}/login")), AtomicBool::new(false));
    // Each start writes this file again.
    let started =
        || fs::metadata(user.path("cluster/r3/data/program/lock")).unwrap().modified().unwrap();
    let first_start = started();
    let old_key = fs::read(user.path("cluster/r0/keys/vote.key")).unwrap();
    for change in ["remove r1", "renew --new-secret"] {
        members.operate(0, &format!("propose {change}")).fails(2, "proposal-invalid");
    }
    // This client has no keys, and repeats nothing.
    let write = || {
        (1..).take_while(|_| !stop.load(Relaxed)).for_each(|count| {
            let answer = send_once(&url, "POST", "/count", &[("cookie", &session)], "");
            assert_eq!(answer.body, count.to_string());
        })
    };
    std::thread::scope(|scope| {
        let _writing = (scope.spawn(write), StopOnDrop(&stop));
        members.new_member(4);
        members.agree("add --member cluster/r4/member.toml");
        let join = format!("join {url} --policy {POLICY} --dir cluster/r4");
        members.run_with(&join, &PROGRAM[2..]).fails(2, "first-version-differs");
        let can_fetch = machine::offers(quorate_version::Mechanism::Namespaces);
        members.join(4, if can_fetch { &[] } else { &PROGRAM });
        members.wait_for_epoch(1);
        members.agree("remove r1");
        members.wait_until_retired(1);
        members.wait_for_epoch(2);
        for (change, epoch) in
            [("rotate", 3), ("renew --new-secret --public-url http://www.shop.example", 4)]
        {
            members.agree(change);
            members.wait_for_epoch(epoch);
        }
    });
    assert_eq!(started(), first_start);
    assert_ne!(fs::read(user.path("cluster/r0/keys/vote.key")).unwrap(), old_key);
    assert_eq!(members.status(4)["replica"], 1);
    // A lost configuration is written again, with rotated keys and beside the program's files.
    members.new_member(9);
    fs::copy(user.path("cluster/r9/member.toml"), user.path("cluster/r0/member.toml")).unwrap();
    fs::rename(user.path(&config(0)), user.path("lost.toml")).unwrap();
    check_own_options(&members, &url);
    fs::rename(user.path("lost.toml"), user.path(&config(0))).unwrap();

    // The new secret counts from this deployment on, so a replay with the old one differs.
    user.write("app/version", "2");
    for folder in [0, 2, 3, 4] {
        members.run_with(&format!("deploy --config {}", config(folder)), VERSION).exits(0);
    }
    curl(&format!("{url}/login"));
    let audit = format!("audit --policy {POLICY} cluster/r4/data");
    members.operate(4, &audit).exits(0);
    let mut folders =
        fs::read_dir(user.path("cluster/r4/keys")).unwrap().map(|it| it.unwrap().path());
    fs::copy(
        user.path("cluster/r4/keys/common.key"),
        folders.find(|it| it.is_dir()).unwrap().join("common.key"),
    )
    .unwrap();
    members.kill(4);
    members.launch(4);
    wait_for("the difference", || members.status(4)["copy"]["difference"].is_object());
}

/// Lets r0 join with options that it may choose, and with one that the cluster fixes.
fn check_own_options(members: &Consortium<'_>, url: &str) {
    let options = "--call-timeout 70000 --read-route /count --edition 0";
    let join = format!("join {url} --policy {POLICY} --dir cluster/r0 {options}");
    let notes = members.run_with(&join, VERSION).exits(0).stderr;
    assert!(
        notes.contains("--edition has no effect") && notes.matches("option-ignored").count() == 1,
        "{notes}"
    );
    let written = fs::read_to_string(members.user.path(&config(0))).unwrap();
    for text in ["call_timeout_ms = 70000", "certify_timeout_ms = 75000", "/count", "edition-6"] {
        assert!(written.contains(text), "{written}");
    }
}

#[test]
#[ignore = "long"]
fn new_members_continue_from_a_backup_once_clients_trust_them_long() {
    let (user, port) = (User::new(), free_ports());
    let mut members = start_program(&user, port, "--engine dqpbft");
    let curl =
        |policy: &str, line: &str| user.line(&format!("curl --policy {policy} -X POST {line}"));
    let session = curl(POLICY, &format!("{}/login", members.url(0))).exits(0).stdout;
    assert!(session.starts_with("session="), "{session}");
    let [old, new] = [0, 4].map(|it| format!("-H Cookie:{session} {}/count", members.url(it)));
    curl(POLICY, &old).exits(0);
    members.operate(0, "snapshot backup").exits(0);
    assert_eq!(curl(POLICY, &format!("--save lost {old}")).exits(0).stdout, "2");
    (0..4).for_each(|it| members.kill(it));

    (4..8).for_each(|it| members.new_member(it));
    let files = |name, end| {
        (4..end).map(|it| format!("cluster/r{it}/{name}")).collect::<Vec<_>>().join(" ")
    };
    let recover = |folder: u16, more: &str| {
        let (old, all) = (config(0), files("member.toml", 8));
        user.line(&format!(
            "recover --from backup --config {old} --member {all} --dir cluster/r{folder}{more}"
        ))
    };
    (4..8).for_each(|folder| drop(recover(folder, "").exits(0)));
    let signed = |end| format!(" --signed {}", files("recovery.txt", end));
    recover(4, &signed(7)).fails(2, "recovery-invalid");
    (4..8).for_each(|folder| drop(recover(folder, &signed(8)).exits(0)));
    (4..8).for_each(|it| members.launch(it));
    members.wait_for_epoch(1);

    let chain = "cluster/r4/policy.txt";
    assert_eq!(curl(chain, &new).exits(0).stdout, "2", "the write after the backup is lost");
    assert_eq!(curl(POLICY, &new).exit, 3);
    let lost = "--request lost/request.http --response lost/response.http";
    assert!(
        user.line(&format!("verify --policy {chain} {lost}")).exits(3).stderr.contains("recovery")
    );
    // One starts from its snapshot of the forced slot, and one fetches that slot.
    members.kill(5);
    members.kill(6);
    fs::remove_dir_all(user.path("cluster/r6/data")).unwrap();
    [5, 6].into_iter().for_each(|it| members.launch(it));
    members.wait_for_epoch(1);
    members.agree("renew");
    members.wait_for_epoch(2);
    members.operate(6, &format!("audit --policy {chain} cluster/r6/data")).exits(0);
    user.line(&format!("audit --policy {chain} {}", members.url(5))).exits(0);
}

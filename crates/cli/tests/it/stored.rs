//! Data that earlier releases wrote stays readable. `testdata/README.md` describes the files.

use crate::{
    binary::User,
    cluster::{MockGateway, plain_response, request_header},
    epochs::Consortium,
    machine,
    running::{Dev, EVENT_TIMEOUT, STORED_PORTS, free_ports_for, gateway, status_of, wait_for},
};
use quorate_client::{Call, Client, Options, Url, read_policy};
use quorate_version::Mechanism;
use regex::{Captures, Regex};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, BufRead as _, BufReader, ErrorKind, Write as _},
    net::{TcpListener, TcpStream},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    path::Path,
    process::Command,
    sync::{
        Arc,
        mpsc::{Receiver, channel},
    },
    thread::{self, sleep},
    time::Duration,
};
use tokio::{runtime::Runtime, task::JoinSet};

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/stored");

const POLICY: &str = "cluster/policy.txt";

/// How many reads are sent at once. They share batches, which saves processor time.
const CONCURRENT_READS: usize = 32;

/// The contents of `expected.json`: what the clients of the earlier release saw.
#[derive(Deserialize)]
struct Expected {
    values: BTreeMap<String, String>,
    keyed: KeyedWrite,
}

/// A `PUT` with an idempotency key, and the status and log index of its response.
#[derive(Deserialize)]
struct KeyedWrite {
    path: String,
    headers: Vec<(String, String)>,
    body: String,
    status: u16,
    /// A response of layer 2 has no index.
    index: Option<u64>,
}

/// A copy of a stored cluster, in its user's folder `cluster`.
struct Unpacked {
    user: User,
    /// The folder with the archive and the expected results.
    dir: String,
    first_port: u16,
    _locks: Vec<ArchiveLock>,
}

/// All copies of an archive have the same keys, and a key may be in use only once on a host. So
/// this lock also counts for the tests of other checkouts.
pub(crate) struct ArchiveLock {
    _socket: UnixDatagram,
}

impl ArchiveLock {
    /// Waits until no other test holds a lock with this name.
    fn take(name: &str) -> Self {
        let address = SocketAddr::from_abstract_name(format!("quorate-test-{name}")).unwrap();
        loop {
            match UnixDatagram::bind_addr(&address) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    sleep(Duration::from_millis(200));
                }
                bound => return Self { _socket: bound.unwrap() },
            }
        }
    }
}

/// Unpacks an archive once no other test has a copy.
pub(crate) fn unpack_archive(archive: &Path, to: &Path) -> ArchiveLock {
    let lock = ArchiveLock::take(&quorate_proof::sha256(&fs::read(archive).unwrap()).to_string());
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xf"]).arg(archive).current_dir(to);
    assert!(tar.status().unwrap().success(), "{tar:?}");
    lock
}

/// Unpacks a stored cluster, and moves it to free ports. If it cannot move, this waits for the
/// other stored clusters that have one of its ports.
fn unpack(name: &str) -> Unpacked {
    let (user, dir) = (User::new(), format!("{STORED}/{name}"));
    let lock = unpack_archive(&Path::new(&dir).join("cluster.tar.xz"), user.home.path());
    let folders = fs::read_dir(user.path("cluster")).unwrap().map(|it| it.unwrap().path());
    let configs = folders.map(|it| it.join("quorate.toml")).filter(|it| it.exists());
    let first_port = free_ports_for(20);
    // All tests lock ports in ascending order, so none waits in a circle.
    let mut fixed_ports = BTreeSet::new();
    for path in configs {
        let config = fs::read_to_string(&path).unwrap();
        let ports = ports_in(&config);
        // Since 0.6.0, a replica refuses another URL for its old requests.
        let has_fixed_urls = path.with_file_name("data/replay.toml").exists();
        if has_fixed_urls || STORED_PORTS.contains(ports.first().unwrap()) {
            fixed_ports.extend(ports);
        } else {
            fs::write(&path, move_ports(&config, first_port)).unwrap();
        }
    }
    let mut locks = vec![lock];
    locks.extend(fixed_ports.iter().map(|port| ArchiveLock::take(&format!("port-{port}"))));
    Unpacked { user, dir, first_port, _locks: locks }
}

/// Matches a local address, and captures its host and its port.
const LOCAL_ADDRESS: &str = r"(127\.0\.0\.1|localhost):([0-9]+)";

fn port_of(address: &Captures<'_>) -> u16 {
    address[2].parse().unwrap()
}

fn ports_in(config: &str) -> BTreeSet<u16> {
    let address = Regex::new(LOCAL_ADDRESS).unwrap();
    address.captures_iter(config).map(|found| port_of(&found)).collect()
}

/// Moves all ports of a configuration by the same distance. `public_urls` cannot change.
fn move_ports(config: &str, first_port: u16) -> String {
    let address = Regex::new(LOCAL_ADDRESS).unwrap();
    let lowest = *ports_in(config).first().unwrap();
    let moved = |it: &Captures<'_>| format!("{}:{}", &it[1], port_of(it) - lowest + first_port);
    let lines = config.split_inclusive('\n').map(|line| match line.starts_with("public_urls") {
        true => line.into(),
        false => address.replace_all(line, moved),
    });
    lines.collect()
}

/// Checks that a retry of the keyed write gets its first response, and reads every value back.
/// The client verifies the proof of each response.
async fn check_responses(client: Client, expected: Expected) {
    let KeyedWrite { path, headers, body, status, index } = expected.keyed;
    let method = "PUT".to_owned();
    let retry = Call { method, fields: headers, body: body.into(), ..Call::get(path, "?") };
    let first = client.send_layered(retry).await.unwrap();
    let logged = first.proven().map(|it| it.facts.index.0);
    assert_eq!((first.response.status, logged), (status, index));

    let read = |(key, value): (String, String)| {
        let client = client.clone();
        async move {
            let encoded: String = key.bytes().map(percent_encode).collect();
            let call = Call::get(format!("/kv/{encoded}"), "?");
            let response = client.send_layered(call).await.unwrap().response;
            assert_eq!((response.status, response.body), (200, value.into()), "{key}");
        }
    };
    let values: Vec<_> = expected.values.into_iter().collect();
    assert!(!values.is_empty());
    for chunk in values.chunks(CONCURRENT_READS) {
        chunk.iter().cloned().map(read).collect::<JoinSet<_>>().join_all().await;
    }
}

fn percent_encode(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") }
}

/// Audits a log from its first entry, and returns the report.
fn audit(user: &User, source: &str) -> Value {
    let report = user.run(&["audit", "--output", "json", "--policy", POLICY, source]);
    let report = report.exits(0).json();
    assert_eq!(report["from"], 0, "{report}");
    report
}

/// Starts an unpacked cluster, checks its values, and returns the audit report from a gateway.
fn check_cluster(Unpacked { user, dir, .. }: &Unpacked, arguments: &[&str]) -> Value {
    let mut dev = Dev::start(user, &[&["--dir", "cluster"], arguments].concat());
    let ready = dev.event("ready");
    let policy = Arc::new(read_policy(Path::new(&user.path(POLICY))).unwrap());
    let urls: Vec<_> = match ready["sequencers"].as_array().filter(|it| !it.is_empty()) {
        Some(all) => all.iter().map(|it| it["gateway"].as_str().unwrap().to_owned()).collect(),
        None => (0..4).map(|i| gateway(&ready, i)).collect(),
    };
    let gateways = urls.iter().map(|url| Url::parse(url).unwrap().endpoint).collect();
    let options = Options { deadline: EVENT_TIMEOUT, ..Options::default() };
    let expected = fs::read(format!("{dir}/expected.json")).unwrap();
    Runtime::new().unwrap().block_on(async {
        let client = Client::new(policy, gateways, options);
        check_responses(client, serde_json::from_slice(&expected).unwrap()).await;
    });
    let report = audit(user, &gateway(&ready, 2));
    assert_eq!(dev.stop(), Some(0));
    report
}

/// Starts the stored cluster of a data format, and checks its values, its log and its saved
/// exchange. Returns the stopped cluster's user, and the audit report from a gateway.
fn check_format(format: u8) -> (User, Value) {
    let cluster = unpack(&format!("format-{format}"));
    let Unpacked { user, dir, .. } = &cluster;
    // The header of the log's mark has the format version at offset 6.
    let mark = fs::read(user.path("cluster/r0/data/log/log-mark")).unwrap();
    assert_eq!(mark[6..8], [format, 0]);

    let report = check_cluster(&cluster, &[]);

    let [policy, request, response] =
        ["policy.txt", "request.http", "response.http"].map(|name| format!("{dir}/{name}"));
    let verify = ["verify", "--policy", &policy, "--request", &request, "--response", &response];
    user.run(&verify).exits(0);
    (cluster.user, report)
}

#[test]
fn a_cluster_in_format_2_starts_with_all_its_data() {
    let (_, report) = check_format(2);
    assert_eq!(report["re_executed"], true, "{report}");
}

#[test]
fn an_idle_cluster_erases_its_old_requests_also_at_a_replica_that_was_away() {
    let Unpacked { user, dir, first_port, _locks } = &unpack("format-2");
    let has_marker = |folder: u16| {
        let mut grep = Command::new("grep");
        let data = user.path(&format!("cluster/r{folder}/data"));
        grep.args(["-rqs", "8e03978e-40d5-43e8-bc93-6894a57f9324", &data])
            .status()
            .unwrap()
            .success()
    };
    for folder in 0..4 {
        let name = format!("cluster/r{folder}/quorate.toml");
        let text = fs::read_to_string(user.path(&name)).unwrap();
        user.write(&name, text + "\n[log]\nerase_after_days = 1\n");
        assert!(has_marker(folder));
    }
    let mut members = Consortium::start(user, *first_port, &[0, 1, 2]);
    wait_for("the erasure", || !(0..3).any(has_marker));
    members.launch(3);
    wait_for("the erasure at r3", || !has_marker(3));

    members.kill(0);
    let read = user.run(&["curl", "--policy", POLICY, &format!("{}/kv/keyed", members.url(3))]);
    assert_eq!(read.exits(0).stdout, "once");
    let saved = ["request", "response"].map(|name| format!("--{name}={dir}/{name}.http"));
    user.run(&["verify", "--policy", &format!("{dir}/policy.txt"), &saved[0], &saved[1]]).exits(0);
    assert!(audit(user, "cluster/r3/data")["not_re_executed"].to_string().contains("were pruned"));
}

#[test]
fn a_cluster_in_format_3_starts_with_all_its_data() {
    let (user, _) = check_format(3);
    // This log is pruned. Only its archive has all exchanges, once the newest ones are added.
    let archive = "cluster/r2/archive";
    user.run(&["archive", "--config", "cluster/r2/quorate.toml", "--out", archive]).exits(0);
    let report = audit(&user, archive);
    assert_eq!(report["re_executed"], true, "{report}");
}

#[test]
fn a_program_of_the_third_release_starts_with_all_its_data() {
    check_cluster(&unpack("program-0.3.0"), &[]);
}

#[test]
fn layer_2_of_the_third_release_starts_with_all_its_data() {
    check_cluster(&unpack("layer2-0.3.0"), &["--layer2"]);
}

fn check_fourth_release(mode: &str) {
    check_cluster(&unpack(&format!("{mode}-0.4.0")), &[]);
}

#[test]
fn sites_of_the_fourth_release_start_with_all_their_data() {
    check_fourth_release("steward");
}

#[test]
fn groups_of_the_fourth_release_start_with_all_their_data() {
    check_fourth_release("groups");
}

#[test]
fn ring_of_the_fourth_release_starts_with_all_its_data() {
    check_fourth_release("ring");
}

/// Each logged response shows clocks, random bytes and file attributes. An instance that replays
/// a write differently serves nothing.
#[test]
fn a_traced_program_of_the_fourth_release_replays_with_the_same_values() {
    if machine::require(&Mechanism::DEFAULT) {
        check_fourth_release("traced");
    }
}

#[test]
fn checkpoints_of_the_fifth_release_start_with_all_their_data() {
    if machine::require(&Mechanism::DEFAULT) {
        check_cluster(&unpack("checkpoints-0.5.0"), &[]);
    }
}

#[test]
fn epochs_of_the_fifth_release_replay_with_the_same_values() {
    if machine::require(&Mechanism::DEFAULT) {
        check_cluster(&unpack("epochs-0.5.0"), &[]);
    }
}

#[test]
fn a_linear_engine_of_the_fifth_release_starts_with_all_its_data() {
    check_cluster(&unpack("linear-0.5.0"), &[]);
}

#[test]
fn a_split_of_the_fifth_release_starts_with_all_its_data() {
    check_cluster(&unpack("split-0.5.0"), &[]);
}

#[test]
fn a_traced_program_of_the_sixth_release_replays_with_the_same_values() {
    if machine::require(&Mechanism::DEFAULT) {
        check_cluster(&unpack("traced-0.6.0"), &[]);
    }
}

#[test]
fn a_traced_program_of_the_seventh_release_replays_with_the_same_values() {
    if machine::require(&Mechanism::DEFAULT) {
        check_cluster(&unpack("traced-0.7.0"), &[]);
    }
}

/// The replicas start from their last checkpoint, and the audit executes the entries before it.
#[test]
fn an_image_of_the_seventh_release_replays_with_its_volume_and_its_variables() {
    if !machine::require(&Mechanism::DEFAULT) {
        return;
    }
    check_with_replay(&unpack("image-0.7.0"));
}

/// It has a further image and timers. Its log has a checkpoint, a dump and another checkpoint.
#[test]
fn the_images_of_the_eighth_release_replay_with_their_dump_and_their_timers() {
    let mechanisms = [&Mechanism::DEFAULT[..], &[Mechanism::Settle, Mechanism::Timers]].concat();
    if machine::require(&mechanisms) {
        check_with_replay(&unpack("images-0.8.0"));
    }
}

/// Its worker has sent four mails. A replay writes the last of them again.
#[test]
fn a_compose_file_of_the_ninth_release_replays_and_sends_only_new_mail() {
    let mechanisms = [&Mechanism::DEFAULT[..], &[Mechanism::Settle, Mechanism::Timers]].concat();
    if !machine::require(&mechanisms) {
        return;
    }
    let cluster = unpack("compose-0.9.0");
    let recipients = start_relay("127.0.0.1:18549");
    check_with_replay(&cluster);

    let mut dev = Dev::start(&cluster.user, &["--dir", "cluster"]);
    let url = gateway(&dev.event("ready"), 0);
    cluster.user.line(&format!("curl --policy {POLICY} -X PUT -d new {url}/kv/mailn")).exits(0);
    assert_eq!(recipients.recv_timeout(EVENT_TIMEOUT).unwrap(), "<n@tea.example>");
    assert_eq!(dev.stop(), Some(0));
    assert_eq!(recipients.try_recv().ok(), None);
}

/// Starts a mail server that takes every mail, and reports its recipients.
fn start_relay(address: &str) -> Receiver<String> {
    let listener = TcpListener::bind(address).unwrap();
    let (sender, recipients) = channel();
    let serve = move |mut client: &TcpStream| -> io::Result<()> {
        client.write_all(b"220 relay\r\n")?;
        let mut lines = BufReader::new(client).lines().map_while(Result::ok);
        while let Some(line) = lines.next() {
            if let Some(recipient) = line.strip_prefix("RCPT TO:") {
                let _ = sender.send(recipient.to_owned());
            } else if line == "DATA" {
                client.write_all(b"354 go on\r\n")?;
                lines.find(|line| line == ".");
            }
            client.write_all(b"250 ok\r\n")?;
        }
        Ok(())
    };
    thread::spawn(move || listener.incoming().flatten().for_each(|client| _ = serve(&client)));
    recipients
}

fn check_with_replay(cluster: &Unpacked) {
    check_cluster(cluster, &[]);
    let own = "--config cluster/r0/quorate.toml cluster/r0/data";
    let report = cluster.user.line(&format!("audit --output json --policy {POLICY} {own}"));
    let report = report.exits(0).json();
    assert!(report["re_executed"] == true && report["re_executed_from"].is_null(), "{report}");
}

#[test]
fn an_image_of_the_seventh_release_moves_to_edition_4_with_its_data() {
    if !machine::require(&Mechanism::DEFAULT) {
        return;
    }
    let cluster = unpack("image-0.7.0");
    let user = &cluster.user;
    let mut dev = Dev::start(user, &["--dir", "cluster"]);
    let url = gateway(&dev.event("ready"), 0);
    let user_and_process = || {
        let head = user.line(&format!("curl -i --policy {POLICY} {url}/kv/initial"));
        let head = head.exits(0).stdout;
        let (_before, stamp) = head.split_once("only-for-tests ").expect(&head);
        stamp.split(' ').skip(3).take(2).collect::<Vec<_>>().join(" ")
    };
    assert!(user_and_process().starts_with("1000 "));

    build_image(user);
    user.line(&format!("deploy --edition 4 --image image.tar --discard requests {url}")).exits(0);
    assert_eq!(user_and_process(), "0 1");
    assert_eq!(dev.stop(), Some(0));
    check_cluster(&cluster, &[]);
}

/// Builds `image.tar` from `image.c`, which stores its values under the same names as the program
/// of `traced-0.6.0`, but in its volume.
const BUILD_IMAGE: &str = r#"
    mkdir root saved
    cc -Os -static -nostdlib -ffreestanding -fno-stack-protector -o root/server "$0/image.c"
    tar -C root -cf saved/layer.tar .; hash=$(sha256sum saved/layer.tar | cut -c-64)
    echo '{"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": ["sha256:'$hash'"]},
        "config": {"Cmd": ["/server"], "Env": ["STORE=/data", "SECRET=none"],
        "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/data": {}}}}' >saved/config.json
    echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' >saved/manifest.json
    tar -C saved -cf image.tar ."#;

fn build_image(user: &User) {
    let mut build = Command::new("sh");
    build.args(["-ec", BUILD_IMAGE, STORED]).current_dir(user.home.path());
    assert!(build.status().unwrap().success());
}

#[test]
fn a_program_of_the_sixth_release_moves_to_an_image_only_with_its_data() {
    if !machine::require(&Mechanism::DEFAULT) {
        return;
    }
    let cluster = unpack("traced-0.6.0");
    let user = &cluster.user;
    build_image(user);
    let mut dev = Dev::start(user, &["--dir", "cluster"]);
    let url = gateway(&dev.event("ready"), 0);

    let refusal =
        user.line(&format!("deploy --image image.tar {url}")).fails(1, "deploy-drops-data");
    assert!(refusal.stderr.contains("_kv_k0") && refusal.stderr.contains("data/"), "{refusal:?}");
    assert!(!refusal.stderr.contains("program-no-files"), "{refusal:?}");

    // No client calls between the two deployments.
    let moving = "[ -d data ] || { mkdir data; mv _kv_* data; }; cd data && exec ../stamps {port}";
    user.run(&["deploy", "--files", "cluster/r0/program", "--run", moving, &url]).exits(0);
    user.line(&format!("deploy --image image.tar {url}")).exits(0);
    assert!(!status_of(&url).to_string().contains("program-stranded-files"));
    assert_eq!(dev.stop(), Some(0));
    check_cluster(&cluster, &[]);
}

/// `write-outbox.py` describes the three calls.
#[test]
fn an_outbox_of_the_sixth_release_delivers_its_waiting_calls_and_no_other() {
    if !machine::require(&Mechanism::DEFAULT) {
        return;
    }
    let cluster = unpack("outbox-0.6.0");
    let (user, listener) = (&cluster.user, TcpListener::bind("127.0.0.1:18590").unwrap());
    let receiver = MockGateway::with_listener(listener, |_| plain_response(200, "", ""));
    let mut dev = Dev::start(user, &["--dir", "cluster"]);
    let url = gateway(&dev.event("ready"), 0);
    let results = || user.line(&format!("curl --policy {POLICY} {url}/results")).json();
    wait_for("all results", || results().as_object().unwrap().len() == 3);
    for (name, result) in results().as_object().unwrap() {
        let vouched = if name.starts_with("/bank/") { "confirmed" } else { "single" };
        assert_eq!(result["vouched"], vouched, "{name}");
        assert_eq!(result["responses"][0]["status"], 200, "{name}");
    }
    let mut sent = BTreeSet::new();
    for call in receiver.requests() {
        let id = format!("{:0<32}", &call.path[1..]);
        assert_eq!(request_header(&call, "idempotency-key"), Some(&*id));
        sent.insert(call.path);
    }
    assert_eq!(Vec::from_iter(sent), ["/observed", "/waiting"]);
    audit(user, &url);
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn the_audit_log_of_an_earlier_gate_is_read_as_that_gate_read_it() {
    let log = format!("{STORED}/gate-audit.jsonl");
    let summary = User::new().run(&["gate", "--output", "json", "--check-log", &log]);
    let summary = summary.exits(0).json();
    let head = "246a19e1e055aa13ce99010b7140d04cdaf7d20ad731f85b760d425ea0f25ead";
    let expected =
        json!({"lines": 13, "operations": 6, "committed": 2, "deviations": 1, "head": head});
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&summary[name], value, "{name}");
    }
}

#[test]
fn a_stored_chain_replaces_a_dead_member() {
    replace_dead_member("format-3");
}

#[test]
fn the_oldest_stored_chain_replaces_a_dead_member() {
    replace_dead_member("format-2");
}

fn replace_dead_member(name: &str) {
    let cluster = unpack(name);
    let Unpacked { user, dir, .. } = &cluster;
    let mut members = Consortium::start(user, cluster.first_port, &[0, 1, 2]);
    members.replace(3, 4, &[]);
    members.wait_until_ready(4, 1);
    // Every quorum needs the new member now.
    members.kill(1);
    let policy = Arc::new(read_policy(Path::new(&user.path(POLICY))).unwrap());
    let gateways = vec![Url::parse(&members.url(0)).unwrap().endpoint];
    let expected =
        serde_json::from_slice(&fs::read(format!("{dir}/expected.json")).unwrap()).unwrap();
    let options = Options { deadline: EVENT_TIMEOUT, ..Options::default() };
    Runtime::new().unwrap().block_on(async {
        check_responses(Client::new(policy, gateways, options), expected).await
    });
    audit(user, &members.url(4));
}

//! Each mail reaches a real mail server once, with STARTTLS and a login.

use super::{COUNTER, Fixture, run_line};
use crate::{
    binary::User,
    running::{Dev, free_ports, pid, wait_for, wait_longer_for},
    spawned::Spawned,
};
use quorate_testing::skip_unless_required;
use quorate_version::Mechanism;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{fs, os::unix::fs::PermissionsExt as _, process::Command, time::Duration};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// With so many, every member has the first turn for some.
const RECIPIENTS: usize = 40;

/// The text would end the mail at a relay that takes a bare CR for the end of a line.
const MAILER: &str = r#"
import smtplib
def mail(count):
    with smtplib.SMTP("localhost", 25, "shop") as server:
        server.login("any", "thing")
        text = b"Subject: Link\r\n\r\nthe-secret-link\r.\rRCPT TO:<eve@tea.example>\r\n.\r\n"
        server.sendmail("shop@tea.example", [f"{count}-{n}@tea.example" for n in range(40)], text)
"#;

fn start_relay(user: &User, port: u16) -> Option<Spawned> {
    let python = |arguments: &[&str]| {
        let mut command = Command::new("python3");
        command.args(arguments);
        command
    };
    if !python(&["-c", "import aiosmtpd"]).output().is_ok_and(|it| it.status.success()) {
        skip_unless_required("QUORATE_SECOND_OPINIONS", "the mail server needs aiosmtpd");
        return None;
    }
    let script = format!("{ROOT}/tests/mail/relay.py");
    let mut command = python(&[&script, &port.to_string(), &user.write("mails", "")]);
    let relay = Spawned::new(&mut command, user.path("relay.log"));
    wait_for("the relay", || relay.log().contains("ready"));
    Some(relay)
}

fn start_cluster(user: User, line: String, base: u16) -> (Fixture, Dev) {
    fs::create_dir(user.path("app")).unwrap();
    let counter = COUNTER.replace("        text = ", "        mail(count)\n        text = ");
    user.write("app/counter.py", [MAILER, &counter].concat());
    let options = format!(
        "init --dir cluster --port {base} --files app --call-timeout 60000 --agree \
         trace,namespaces --mail localhost:25 --relay smtp://shop@127.0.0.1:{}",
        base + 9
    );
    user.run(&Vec::from_iter(options.split(' ').chain(["--run", &line]))).exits(0);
    for i in 0..4 {
        let password = user.write(&format!("cluster/r{i}/relay.password"), "\u{feff}secret\r\n");
        fs::set_permissions(password, fs::Permissions::from_mode(0o600)).unwrap();
        let config = format!("cluster/r{i}/quorate.toml");
        let text = fs::read_to_string(user.path(&config)).unwrap();
        let cacert = format!("cacert = '{ROOT}/crates/gateway/testdata/tls/one.pem'\n");
        user.write(&config, text + &cacert);
    }
    let dev = Dev::start(&user, &["--dir", "cluster"]);
    let ready = dev.event("ready");
    (Fixture { user, line, ready }, dev)
}

/// Waits until each request's mail has arrived, and no member of the first `awake` has any left.
#[track_caller]
fn expect_once(fixture: &Fixture, requests: usize, awake: usize) {
    let read = || fs::read_to_string(fixture.user.path("mails")).unwrap();
    let has_all = || read().matches('\n').count() >= requests * RECIPIENTS;
    wait_longer_for("the mail", Duration::from_secs(90), has_all);
    for i in 0..awake {
        wait_for("the spool to be empty", || {
            let mut files = fs::read_dir(fixture.data(i).join("mail")).unwrap();
            files.all(|file| file.unwrap().file_name() == "noted")
        });
    }
    let mails = Vec::from_iter(read().lines().map(|it| serde_json::from_str::<Value>(it).unwrap()));
    let mut actual = Vec::from_iter(mails.iter().map(|mail| mail["to"].to_string()));
    let of_request = |count| (0..RECIPIENTS).map(move |n| format!("[\"{count}-{n}@tea.example\"]"));
    let mut expected = Vec::from_iter((1..=requests).flat_map(of_request));
    actual.sort();
    expected.sort();
    assert_eq!(actual, expected);
    let text = "Subject: Link\r\n\r\nthe-secret-link\r\n.\r\nRCPT TO:<eve@tea.example>\r\n.\r\n";
    assert_eq!(mails[0]["text"], text);
}

#[test]
#[ignore = "long"]
fn a_mail_arrives_once_with_a_member_asleep_and_after_all_have_restarted_long() {
    if !crate::machine::require(&[Mechanism::Trace, Mechanism::Namespaces, Mechanism::Timers]) {
        return;
    }
    let (user, base) = (User::new(), free_ports());
    let Some((line, _relay)) = run_line().zip(start_relay(&user, base + 9)) else { return };
    let (fixture, _dev) = start_cluster(user, line, base);
    assert_eq!(fixture.count(0).exits(0).stdout, "1");
    expect_once(&fixture, 1, 4);

    let sleeper = pid(fixture.ready["replicas"][3]["pid"].as_u64().unwrap());
    kill_process(sleeper, Signal::STOP).unwrap();
    let outcome = std::thread::scope(|scope| {
        let sending = scope.spawn(|| {
            assert_eq!(fixture.count(1).exits(0).stdout, "2");
            expect_once(&fixture, 2, 3);
        });
        sending.join()
    });
    kill_process(sleeper, Signal::CONT).unwrap();
    outcome.unwrap();
    fixture.wait_for_count(2);
    expect_once(&fixture, 2, 4);

    // Each replay writes all that mail again.
    (0..4).for_each(|i| fixture.kill(i));
    fixture.wait_until_serving();
    assert_eq!(fixture.count(2).exits(0).stdout, "3");
    expect_once(&fixture, 3, 4);
    let mut search = Command::new("grep");
    search.args([
        "-rlE",
        "the-secret-link|1-0@tea",
        "--exclude=counter.py",
        "--exclude-dir=versions",
    ]);
    let found = search.arg(fixture.data(0)).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), "");
}

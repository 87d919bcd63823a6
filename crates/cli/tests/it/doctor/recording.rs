//! A person records requests, and reads what the doctor says on its way.

use crate::{
    agreed::python,
    binary::User,
    machine,
    proxy::read_response,
    running::{free_ports, wait_for},
    spawned::{Spawned, quorate_of},
};
use quorate_version::Mechanism;
use rustix::process::Signal;
use std::{fs, io::Write as _, net::TcpStream};

fn prepare(program: &str) -> Option<(User, String)> {
    if !machine::require(&[Mechanism::Trace]) {
        return None;
    }
    let user = User::new();
    fs::create_dir(user.path("app")).unwrap();
    user.write("app/program.py", program);
    Some((user, format!("exec {} program.py", python()?)))
}

fn spawn(user: &User, options: &[&str]) -> Spawned {
    let doctor = ["doctor", "determinism", "--files=app", "--agree=trace"];
    Spawned::new(quorate_of(user).args(doctor).args(options), user.path("log"))
}

/// Records one upload. Returns what the doctor has printed in the end.
fn record_upload(user: &User, run: &str) -> String {
    let port = free_ports().to_string();
    let options = ["--record=requests", "--pause=0", "--port", &port, "--run", run];
    let mut doctor = spawn(user, &options);
    let ready = format!("recording: use the program at http://127.0.0.1:{port},");
    wait_for("the recording", || doctor.log().contains(&ready));
    let send = |name: &str, line: &str, body: &str| {
        let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        let head = format!("Host: {name}:{port}\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{line} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).unwrap();
        let response = read_response(&mut stream, "GET");
        (response.status, String::from_utf8(response.body.into()).unwrap())
    };
    assert_eq!(send("shop.example", "POST /uploads", "").0, 421);
    let (_status, ticket) = send("127.0.0.1", "POST /uploads", "begin");
    assert_eq!(send("127.0.0.1", &format!("POST {ticket}"), "green-oolong-77").1, "stored");
    for name in ["127.0.0.1", "localhost", "shop.localhost", "127.0.0.1"] {
        assert_eq!(send(name, "GET /", "").1, format!("{name}:{port} has green-oolong-77"));
    }
    doctor.signal(Signal::INT);
    assert!(doctor.wait().success());
    let log = fs::read_to_string(user.path("log")).unwrap();
    assert!(log.contains(&format!(" --port {port}\n")), "{log}");
    log
}

#[test]
#[ignore = "long"]
fn a_secret_that_each_start_draws_withholds_checkpoints_long() {
    let Some((user, run)) = prepare(include_str!("tickets.py")) else { return };
    let log = record_upload(&user, &format!("KEEPS= {run}"));
    assert!(log.contains("gets 404 instead of 200") && log.contains("SHOP_SECRET"), "{log}");
    assert!(!log.contains("--checkpoint-entries 10000"), "{log}");

    // The checkpoint midway now falls into the upload, so that a later read misses its data.
    let recorded = fs::read_to_string(user.path("requests")).unwrap();
    let lines = Vec::from_iter(recorded.lines());
    user.write("requests", [0, 3, 1, 2, 6].map(|number| lines[number]).join("\n"));
    let doctor = ["doctor", "determinism", "--files=app", "--agree=trace", "--replay=requests"];
    let run = format!("KEEPS= {run}");
    let found = user.run(&[&doctor[..], &["--pause=0", "--run", &run]].concat());
    assert!(found.stderr.contains("a checkpoint changed"), "{found:?}");
    assert!(found.stderr.contains("draws a secret at each start"), "{found:?}");
}

#[test]
#[ignore = "long"]
fn a_kept_secret_gets_checkpoints_after_few_starts_unless_the_recording_is_void_long() {
    let Some((user, run)) = prepare(include_str!("tickets.py")) else { return };
    let run = format!("KEEPS=yes {run}");
    assert!(record_upload(&user, &run).contains("--checkpoint-entries 10000"));
    let check = |pause| {
        let doctor = ["doctor", "determinism", "--output=json", "--files=app", "--agree=trace"];
        let options = ["--replay=requests", "--pause", pause, "--run", &run];
        user.run(&[&doctor[..], &options].concat()).exits(0).json()
    };
    let found = check("1");
    assert!(found["starts"].as_u64() <= Some(15) && found["untested"].is_null(), "{found}");

    let recorded = fs::read_to_string(user.path("requests")).unwrap();
    user.write("requests", recorded.replace("/uploads/", "/uploads/other"));
    let found = check("0");
    assert!(found["untested"].to_string().contains("got 200 in the recording"), "{found}");
    assert!(!found["command"].to_string().contains("--checkpoint-entries"), "{found}");
}

#[test]
fn a_signal_ends_the_check_and_keeps_what_it_has_found() {
    let Some((user, run)) = prepare(include_str!("program.py")) else { return };
    user.write("requests", "{\"method\": \"POST\", \"path\": \"/page\"}\n");
    let mut doctor = spawn(&user, &["--replay=requests", "--pause=3600", "--run", &run]);
    wait_for("the pause", || doctor.log().contains("[2/4]"));
    doctor.signal(Signal::INT);
    assert!(!doctor.wait().success());
    let log = fs::read_to_string(user.path("log")).unwrap();
    let parts = [
        "the first difference is in POST /page",
        "differs (request 1)",
        "trying --",
        "the best settings so far",
        "not checked: a pause",
        "error[stopped]",
    ];
    let positions = parts.map(|part| log.find(part));
    assert!(positions[0].is_some() && positions.is_sorted(), "{log}");
    assert!(!log.contains("quorate dev --"), "{log}");
}

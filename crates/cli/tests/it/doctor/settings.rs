//! The settings that the doctor finds, and the programs that it must not approve.

use crate::{agreed::python, binary::User};
use quorate_version::Mechanism;
use serde_json::{Value, json};
use std::net::TcpListener;

/// Posts to these routes of `program.py`. Returns `None` if the machine lacks the tracer.
fn check(variables: &str, routes: &[&str], pause: &str) -> Option<Value> {
    if !crate::machine::require(&[Mechanism::Trace]) {
        return None;
    }
    let (user, run) = (User::new(), format!("{variables} {} program.py", python()?));
    let requests = routes.iter().map(|it| format!("{}\n", json!({ "method": "POST", "path": it })));
    user.write("requests", requests.collect::<String>());
    std::fs::create_dir(user.path("app")).unwrap();
    user.write("app/program.py", include_str!("program.py"));
    let doctor = ["doctor", "determinism", "--output=json", "--files=app", "--replay=requests"];
    let run =
        user.run(&[&doctor[..], &["--agree=trace", "--run", &run, "--pause", pause]].concat());
    Some(run.fails_in_json("answers-differ").json())
}

#[test]
#[ignore = "long"]
fn the_command_has_the_rules_and_ports_and_an_outside_call_is_named_long() {
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap();
    let Some(found) =
        check(&format!("OTHER={}", address.port()), &["/page", "/listen", "/call"], "1")
    else {
        return;
    };
    for option in ["--volatile-field x-ratelimit-limit", "--own-port 6400", "cputime="] {
        assert!(found["command"].to_string().contains(option), "{found}");
    }
    assert!(found["warnings"].to_string().contains(&address.to_string()), "{found}");
}

#[test]
#[ignore = "long"]
fn work_after_a_response_gets_the_mechanism_settle_long() {
    if !crate::machine::require(&[Mechanism::Settle]) {
        return;
    }
    let Some(found) = check("", &["/index", "/indexed"].repeat(3), "0") else { return };
    assert!(found["command"].to_string().contains("--agree trace,settle"), "{found}");
    assert!(found["starts"].as_u64() <= Some(23), "{found}");
}

#[test]
#[ignore = "long"]
fn a_program_that_saves_from_a_timer_gets_the_mechanism_timers_and_checkpoints_long() {
    let has_timers =
        crate::machine::require(&[Mechanism::Settle, Mechanism::Offline, Mechanism::Timers]);
    if !has_timers {
        return;
    }
    let Some(python) = python() else { return };
    let user = User::new();
    let write = json!({ "method": "POST", "path": "/note", "body": "green-oolong-77" });
    user.write("requests", format!("{write}\n{}\n", json!({ "path": "/note" })));
    std::fs::create_dir(user.path("app")).unwrap();
    user.write("app/program.py", include_str!("late_save.py"));
    let doctor = ["doctor", "determinism", "--output=json", "--files=app", "--replay=requests"];
    let program = ["--agree=trace", "--run", &format!("{python} program.py"), "--pause=0"];
    let found = user.run(&[&doctor[..], &program].concat()).exits(0).json();
    let command = found["command"].to_string();
    assert!(command.contains("timers") && command.contains("--checkpoint-entries"), "{found}");
}

#[test]
#[ignore = "long"]
fn what_no_setting_removes_is_reported_with_the_settings_that_helped_long() {
    let Some(found) = check("", &["/page", "/load"], "0") else { return };
    let (options, findings) =
        (found["remaining"]["options"].to_string(), &found["remaining"]["findings"]);
    assert!(options.contains("cputime=") && !options.contains("fixed-addresses"), "{found}");
    assert!(found["command"].is_null() && findings[0]["request"] == "POST /load", "{found}");
}

#[test]
#[ignore = "long"]
fn a_program_whose_replay_differs_after_a_pause_gets_the_mechanism_timers_long() {
    if !crate::machine::require(&[Mechanism::Offline, Mechanism::Timers]) {
        return;
    }
    let Some(found) = check("", &["/issue", "/expired"], "5") else { return };
    assert_eq!(found["findings"][0]["cause"], "pause", "{found}");
    assert!(found["command"].to_string().contains("timers"), "{found}");
}

#[test]
#[ignore = "slow"]
fn a_program_whose_replay_differs_after_a_slow_start_gets_timers_slow() {
    if !crate::machine::require(&[Mechanism::Offline, Mechanism::Timers]) {
        return;
    }
    let Some(found) = check("LOADING=100", &["/was-slow"], "20") else { return };
    assert_eq!(found["findings"][0]["cause"], "slow-start", "{found}");
    assert!(found["command"].to_string().contains("timers"), "{found}");
}

#[test]
#[ignore = "slow"]
fn a_program_that_listens_before_it_is_ready_gets_a_wait_slow() {
    let Some(found) = check("", &["/ready"], "12") else { return };
    assert!(found["command"].to_string().contains("--start-wait-ms"), "{found}");
}

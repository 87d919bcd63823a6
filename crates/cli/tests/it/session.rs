//! The session tier's commands, as far as they work without a database.

use crate::binary::User;
use std::fs;

#[test]
fn a_gate_reports_a_database_error_without_showing_the_password() {
    let user = User::new();
    let run = user.run(&["gate", "--upstream", "mysql://me:secret@db/shop"]);
    let run = run.fails(2, "gate-upstream");
    assert!(!run.stderr.contains("secret"), "{run:?}");
    let unreachable = "postgres://me:secret@127.0.0.1:1/shop";
    let run = user.run(&["gate", "--upstream", unreachable]).fails(1, "gate-database");
    assert!(run.stderr.contains("127.0.0.1:1") && !run.stderr.contains("secret"), "{run:?}");
    user.run(&["gate", "--upstream", unreachable, "--replicas", "2"]).fails(2, "gate-replicas");
}

#[test]
fn a_client_side_needs_three_instances_and_their_keys() {
    let user = User::new();
    let replica = ["--replica", "http://127.0.0.1:1"];
    user.run(&[&["session"], &replica[..]].concat()).fails(2, "session-replicas");
    user.run(&["session", "--make-keys", "keys", "--replicas", "5"]).exits(0);
    let three = [&replica[..], &replica, &replica].concat();
    let with_keys = [&["session", "--keys", "keys/client.keys"], &three[..]].concat();
    user.run(&with_keys).fails(2, "session-keys");
    fs::write(user.path("saved.json"), "{}").unwrap();
    let check = ["session", "--check", "saved.json", "--keys", "keys/client.keys"];
    user.run(&check).fails(2, "session-saved");
}

#[test]
fn an_audit_log_that_was_changed_does_not_verify() {
    let user = User::new();
    fs::write(user.path("audit.log"), "{\"do\":\"operation\",\"previous\":\"\"}\n").unwrap();
    let intact = user.run(&["gate", "--check-log", "audit.log"]).exits(0);
    assert!(intact.stdout.starts_with("intact: 1 lines, 1 operations"), "{intact:?}");
    fs::write(user.path("audit.log"), "{\"do\":\"operation\",\"previous\":\"a\"}\n").unwrap();
    user.run(&["gate", "--check-log", "audit.log"]).fails(3, "gate-log-changed");
}

#[test]
fn the_check_of_a_later_file_says_that_earlier_ones_were_not_checked() {
    let user = User::new();
    user.write("audit.log.1", "{\"do\":\"operation\",\"previous\":\"\"}\n");
    let head = user.line("gate --output json --check-log audit.log.1").json()["head"].take();
    user.write("audit.log", format!("{{\"do\":\"continued\",\"file\":2,\"previous\":{head}}}\n"));
    let both = user.line("gate --check-log audit.log.1 audit.log").exits(0).stdout;
    assert!(both.starts_with("intact: 2 lines") && !both.contains("NOT"), "{both}");
    let later = user.line("gate --check-log audit.log").exits(0).stdout;
    assert!(later.contains("file 2; the earlier ones were NOT checked"), "{later}");
    user.line("gate --check-log audit.log audit.log.1").fails(3, "gate-log-changed");
}

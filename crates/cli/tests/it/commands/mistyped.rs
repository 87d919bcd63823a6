//! The error for a mistyped path or setting names the real cause.

use super::interrupted::assert_survives_interruption;
use crate::{
    binary::{User, example},
    running::{Dev, free_ports},
};
use std::fs;

#[test]
fn a_path_is_never_mistaken_for_a_url() {
    let user = User::new();
    user.run(&["init", "--dir", "c"]).exits(0);
    let policy = example("policy.txt");
    for arguments in [
        &["audit", "--policy", &policy, "c/r0/missing"][..],
        &["audit", "--policy", &policy, "./missing"],
        &["verify", "--policy", &policy, "--archive", "missing"],
        &["restore", "--config", "c/r0/missing.toml", "c"],
        &["snapshot", "--config", "c/r0/quorate.toml", "missing/backup"],
        &["receipt", "--save", "missing", "--from", "http://127.0.0.1:1", "00"],
        &["keygen", "missing/me.key"],
        &["policy", "show", "c.invalid/missing.txt"],
    ] {
        let run = user.run(arguments);
        assert!(run.stderr.contains("missing") && run.stderr.contains("No such file"), "{run:?}");
    }
    for command in [&["status"][..], &["top"], &["curl"], &["proxy"], &["policy", "show"]] {
        let run = user.run(&[command, &["c/policy.txt"]].concat()).fails(2, "url-authority");
        assert!(run.stderr.contains("is a path"), "{run:?}");
    }
}

#[test]
fn a_url_without_a_scheme_is_a_url_if_its_host_is_known() {
    let user = User::new();
    let unknown = user.run(&["policy", "show", "shop.invalid/kv/a"]).fails(1, "file");
    assert!(unknown.stderr.contains("write http://shop.invalid/kv/a"), "{unknown:?}");
    for host in ["shop.invalid", "shop.invalid:7400"] {
        user.run(&["policy", "pin", &example("policy.txt"), host]).exits(0);
        user.run(&["policy", "show", host]).exits(0);
        user.run(&["policy", "show", &format!("{host}/kv/a")]).exits(0);
    }
}

#[test]
fn a_changed_setting_is_not_reported_as_a_corrupt_log_or_a_lost_disk() {
    let (user, port) = (User::new(), free_ports());
    let mut dev = Dev::start(&user, &["--dir", "c", "--port", &port.to_string()]);
    dev.event("ready");
    let url = format!("http://127.0.0.1:{port}/kv/a");
    for value in ["1", "2", "3"] {
        user.run(&["curl", "-X", "PUT", "-d", value, &url]).exits(0);
    }
    assert_eq!(dev.stop(), Some(0));
    let config = "c/r0/quorate.toml";
    let text = fs::read_to_string(user.path(config)).unwrap();
    let change = |name: &str, from: &str, to: &str| {
        let line = |value| format!("\n{name} = \"{value}\"");
        user.write(config, text.replace(&line(from), &line(to)));
    };
    for (name, from, to, code) in [
        ("data", "data", "dta", "config-data-moved"),
        ("engine", "pbft", "dqpbft", "config-data-differs"),
        ("service", "kv", "cart", "config-data-differs"),
    ] {
        change(name, from, to);
        let stderr = user.run(&["start", "--config", config]).fails(1, code).stderr;
        assert!([name, from, to].iter().all(|word| stderr.contains(word)), "{stderr}");
        assert!(!stderr.contains("corrupt") && !stderr.contains("disk-lost"), "{stderr}");
    }
    user.run(&["snapshot", "--config", config, "backup"]).fails(1, "config-data-differs");
    user.write(config, &text);
    assert_survives_interruption(&user, 1, &format!("snapshot --config {config} backup"));
    assert_survives_interruption(&user, 1, &format!("archive --config {config} --out archive"));
    change("data", "data", "dta");
    user.run(&["restore", "--config", config, "backup"]).fails(1, "config-data-moved");
    fs::remove_dir_all(user.path("c/r0/data")).unwrap();
    change("service", "kv", "cart");
    user.run(&["restore", "--config", config, "backup"]).fails(1, "config-data-differs");
    user.write(config, &text);
    assert_survives_interruption(&user, 1, &format!("restore --config {config} backup"));
}

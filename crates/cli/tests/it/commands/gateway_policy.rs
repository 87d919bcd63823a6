//! `quorate policy for-gateway`.

use crate::{
    binary::{User, example},
    running::{Dev, free_ports, gateway},
};
use std::fs;

#[test]
fn a_policy_for_one_gateway_has_only_its_log_key_and_verifies_only_its_responses() {
    let user = User::new();
    let dev = Dev::start(&user, &["--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let (chosen, other) = (gateway(&ready, 2), gateway(&ready, 1));
    let (here, elsewhere) = (format!("{chosen}/kv/tea"), format!("{other}/kv/tea"));
    user.run(&["curl", "-X", "PUT", "-d", "oolong", &here]).exits(0);

    let text = user.run(&["policy", "for-gateway", &chosen]).exits(0).stdout;
    let full = fs::read_to_string(ready["policy"].as_str().unwrap()).unwrap();
    let logs: Vec<_> = full.lines().filter(|line| line.starts_with("log ")).collect();
    let kept = full.lines().filter(|line| !logs.contains(line) || *line == logs[2]);
    assert_eq!(text, kept.map(|line| line.to_owned() + "\n").collect::<String>());

    let policy = user.write("gateway.policy", text);
    assert_eq!(user.run(&["curl", "--policy", &policy, &here]).exits(0).stdout, "oolong");
    user.run(&["curl", "--policy", &policy, &elsewhere]).exits(3);
    let unrelated = ["policy", "for-gateway", "--policy", &example("policy.txt"), &chosen];
    user.run(&unrelated).fails(3, "origin-differs");
}

//! Replaces a destroyed member in each mode, under load.

use super::*;
use crate::{cometbft, running::free_ports_for};
use std::{sync::atomic::AtomicU32, time::Duration};

/// Runs `change` while a client with the first policy counts. No count may be lost or doubled.
pub(super) fn while_counting(
    members: &mut Consortium<'_>,
    urls: &[String],
    change: impl FnOnce(&mut Consortium<'_>),
) {
    let arguments = [vec!["--policy", POLICY], urls.iter().map(String::as_str).collect()].concat();
    let proxy = Proxy::start(members.user, &arguments);
    let (stop, rounds) = (AtomicBool::new(false), AtomicU32::new(0));
    let post = |target: &str, headers: &str| {
        while !stop.load(Relaxed) {
            let response = proxy.request(target, headers, "");
            std::thread::sleep(Duration::from_millis(50));
            if response.status == 200 {
                return String::from_utf8(response.body.to_vec()).ok();
            }
        }
        None
    };
    // With groups, these tenants lie in both.
    let write = || -> Option<()> {
        let mut clients = Vec::new();
        for tenant in ["a", "b", "c", "d"] {
            let session = post("POST /login", &format!("Tenant: {tenant}\r\n"))?;
            clients.push((tenant, session));
        }
        loop {
            let count = rounds.load(Relaxed) + 1;
            for (tenant, session) in &clients {
                let key = format!("Idempotency-Key: \"{tenant}{count:032}\"");
                let headers = format!("Tenant: {tenant}\r\nCookie: {session}\r\n{key}\r\n");
                assert_eq!(post("POST /count", &headers)?, count.to_string());
            }
            rounds.store(count, Relaxed);
        }
    };
    let wait_for_rounds = || {
        let goal = rounds.load(Relaxed) + 2;
        wait_for("more answers", || rounds.load(Relaxed) >= goal);
    };
    std::thread::scope(|scope| {
        let _writing = (scope.spawn(write), StopOnDrop(&stop));
        wait_for_rounds();
        change(members);
        wait_for_rounds();
    });
}

/// Replaces a destroyed member and a running one, and then needs both new ones for a quorum.
fn replace_two(engine: &str, replicas: u16) {
    let (user, port) = (User::new(), free_ports());
    init_program(&user, port, &format!("--engine {engine} --replicas {replicas}"));
    let mut members = Consortium::start(&user, port, &Vec::from_iter(0..replicas));
    let urls = [2, 4].map(|it| members.url(it));
    while_counting(&mut members, &urls, |members| {
        members.kill(0);
        members.replace(0, 4, &PROGRAM);
        members.wait_for_epoch(1);
        members.new_member(5);
        members.agree("replace r1 --member cluster/r5/member.toml");
        members.join(5, &PROGRAM);
        members.wait_until_retired(1);
        members.wait_for_epoch(2);
        members.kill(4);
        members.launch(4);
        members.wait_for_epoch(2);
        members.kill(2);
    });
    members.operate(5, &format!("audit --policy {POLICY} cluster/r5/data")).exits(0);
}

#[test]
fn members_are_replaced_under_cometbft() {
    if cometbft::program().is_some() {
        replace_two("cometbft", 4);
    }
}

#[test]
#[ignore = "slow"]
fn members_are_replaced_under_counters_slow() {
    for engine in ["hybster", "dqhybster", "linear-hybster", "destiny"] {
        replace_two(engine, 3);
    }
}

#[test]
#[ignore = "slow"]
fn a_member_of_one_group_is_replaced_slow() {
    let (user, port) = (User::new(), free_ports());
    init_program(&user, port, "--groups 2 --by header:Tenant");
    split::number_folders(&user, &[("g0", 4), ("g1", 4)]);
    let mut members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    let siblings = Consortium::start(&user, port, &[4, 5, 6, 7]);
    while_counting(&mut members, &[siblings.url(4)], |members| {
        members.kill(0);
        members.new_member_with(8, " --group g0");
        members.agree(&replacement(0, 8));
        members.join(8, &PROGRAM);
        members.wait_for_epoch(1);
        members.kill(1);
    });
    user.line(&format!("audit --policy {POLICY} {}", members.url(8))).exits(0);
}

#[test]
#[ignore = "slow"]
fn a_destroyed_site_is_replaced_slow() {
    let (user, port) = (User::new(), free_ports_for(20));
    init_program(&user, port, "--engine steward --replicas 12");
    let mut members = Consortium::start(&user, port, &Vec::from_iter(0..12));
    let urls = [4, 5].map(|it| members.url(it));
    while_counting(&mut members, &urls, |members| {
        (0..4).for_each(|it| members.kill(it));
        (12..16).for_each(|it| members.new_member_with(it, " --site d"));
        let files: String = (12..16).map(|it| format!(" cluster/r{it}/member.toml")).collect();
        members.agree(&format!("replace-site a --member{files}"));
        (12..16).for_each(|it| members.join(it, &PROGRAM));
        members.wait_for_epoch(1);
        (8..12).for_each(|it| members.kill(it));
    });
    user.line(&format!("audit --policy {POLICY} {}", members.url(12))).exits(0);
}

#[test]
#[ignore = "slow"]
fn a_replica_and_both_sequencers_are_replaced_slow() {
    let (user, port) = (User::new(), free_ports());
    let mut members = Consortium::start(&user, port, &[]);
    let mut sequencers = Consortium::start(&user, port, &[]);
    write_program(&user);
    (0..4).for_each(|it| members.new_member(it));
    (4..8).for_each(|it| members.new_member_with(it, " --sequencer"));
    let files: String = (0..6).map(|it| format!(" --member cluster/r{it}/member.toml")).collect();
    for folder in 0..6 {
        let init = format!("init --name shop.example --dir cluster/r{folder}{files}");
        members.run_with(&format!("{init} {}", machine::agree()), &PROGRAM).exits(0);
    }
    fs::copy(user.path("cluster/r0/policy.txt"), user.path(POLICY)).unwrap();
    (0..4).for_each(|it| members.launch(it));
    members.wait_for_epoch(0);
    (4..6).for_each(|it| sequencers.launch(it));
    let wait_for_pair = |all: &Consortium<'_>, new| {
        wait_for("a pair", || {
            let status = all.status(new);
            status["role"] == "standby" && status["paired"] == true
        })
    };
    wait_for_pair(&sequencers, 5);
    let urls = [4, 5, 6, 7].map(|it| members.url(it));
    user.line(&format!("curl --policy {POLICY} --save soft -X POST {}/login", urls[0])).exits(0);
    user.line(&format!(
        "curl --policy {POLICY} --wait final --save final -X POST {}/login",
        urls[0]
    ))
    .exits(0);
    members.operate(0, "propose remove-sequencer s0").fails(2, "proposal-invalid");
    while_counting(&mut members, &urls, |members| {
        members.agree("add-sequencer --member cluster/r6/member.toml");
        sequencers.join_at(&members.url(1), 6, &PROGRAM);
        wait_for("the spare", || sequencers.status(6)["role"] == "spare");
        members.agree("remove-sequencer s0");
        wait_for_pair(&sequencers, 6);
        assert!(sequencers.running.remove(&4).unwrap().wait().success());
        members.kill(0);
        members.replace(0, 8, &PROGRAM);
        members.wait_for_epoch(3);
        sequencers.kill(5);
        members.agree("replace-sequencer s1 --member cluster/r7/member.toml");
        sequencers.join_at(&members.url(1), 7, &PROGRAM);
        members.wait_for_epoch(4);
        members.kill(1);
        sequencers.kill(6);
        sequencers.launch(6);
        wait_for_pair(&sequencers, 7);
    });
    // If the restart was slow, the standby has taken the lead.
    let either = format!("{}/login --also {}", urls[2], urls[3]);
    user.line(&format!("curl --policy {POLICY} --wait final -X POST {either}")).exits(0);
    user.write(
        "chain.txt",
        user.line(&format!("policy chain --policy {POLICY} {}", urls[2])).exits(0).stdout,
    );
    let refresh = format!(" --refresh {}", members.url(8));
    for (saved, option) in [("soft", ""), ("final", ""), ("final", &refresh)] {
        let files = format!("--request {saved}/request.http --response {saved}/response.http");
        user.line(&format!("verify --policy chain.txt {files}{option}")).exits(0);
    }
    for folder in [6, 8] {
        members
            .operate(folder, &format!("audit --policy {POLICY} cluster/r{folder}/data"))
            .exits(0);
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_keeps_its_votes_takes_the_next_epoch_from_a_backup_slow() {
    let (user, port) = (User::new(), free_ports());
    user.line(&format!("init --dir cluster --engine hybster --replicas 3 --port {port}")).exits(0);
    let mut members = Consortium::start(&user, port, &[0, 1, 2]);
    members.kill(1);
    members.agree("renew --without r1");
    members.wait_for_epoch(1);
    user.line(&format!("curl -X PUT -d tea {}/kv/a", members.url(0))).exits(0);
    members.operate(0, "snapshot backup").exits(0);
    members.operate(1, "restore --keep-votes backup").exits(0);
    members.launch(1);
    members.wait_for_epoch(1);
    members.kill(0);
    assert_eq!(user.line(&format!("curl {}/kv/a", members.url(1))).exits(0).stdout, "tea");
}

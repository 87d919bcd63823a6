//! Splits a group under load. Of the tenants, `a` belongs to g1 and `b` to g0.

use super::*;
use crate::running::free_ports_for;

/// Gives the folders of `init` the numbers of their ports.
pub(super) fn number_folders(user: &User, groups: &[(&str, u16)]) {
    let names = groups
        .iter()
        .flat_map(|(group, n)| (0..*n).map(move |id| format!("cluster/{group}-r{id}")));
    for (folder, name) in names.enumerate() {
        fs::rename(user.path(&name), user.path(&format!("cluster/r{folder}"))).unwrap();
    }
}

/// Creates one key after another, without retries. A doubled write would get 204.
fn create_keys(url: &str, name: &str, has_key: bool, stop: &AtomicBool) -> Vec<String> {
    let mut created = Vec::new();
    for number in (0..).take_while(|_| !stop.load(Relaxed)) {
        let (path, key) = (format!("/kv/{name}-{number}"), format!("\"{name}-{number:032}\""));
        let header = has_key.then_some(("idempotency-key", &*key));
        let response = send_once(url, "PUT", &path, header.as_slice(), "x");
        match response.status {
            201 => created.push(path),
            status => assert!(!has_key && status == 504, "{path}: {response:?}"),
        }
    }
    created
}

#[test]
#[ignore = "long"]
fn a_group_splits_while_requests_wait_with_and_without_keys_long() {
    let (user, port) = (User::new(), free_ports());
    user.line(&format!("init --dir cluster --groups 1 --replicas 8 --engine dqpbft --port {port}"))
        .exits(0);
    number_folders(&user, &[("g", 8)]);
    let mut members = Consortium::start(&user, port, &Vec::from_iter(0..8));
    let urls = [0, 4].map(|it| members.url(it));
    let put = |url: &str, option: &str| {
        let key = format!("-H Idempotency-Key:\"{:032}\"", 1);
        user.line(&format!("curl -i --policy {POLICY} {option}{key} -X PUT {url}/kv/a"))
            .exits(0)
            .stdout
    };
    put(&urls[0], "--save saved ");
    members.operate(0, "snapshot parent").exits(0);
    members.operate(0, "propose split --second r5,r6,r7").fails(2, "split-too-small");

    let draw = format!("--draw {:032}", 7);
    let drawn = [0, 1].map(|it| {
        members.operate(it, &format!("propose split {draw} --output json")).exits(0).json()
    });
    assert_eq!(drawn[0]["changes"], drawn[1]["changes"]);
    assert!(members.operate(0, "groups plan --faulty 2").exits(0).stdout.contains("43 %"));

    members.kill(7);
    let stop = &AtomicBool::new(false);
    let created: Vec<String> = std::thread::scope(|scope| {
        let write = |at: usize| {
            let url = &urls[at % 2];
            scope.spawn(move || create_keys(url, &format!("w{at}"), at < 2, stop))
        };
        let (writers, stopping) = (Vec::from_iter((0..4).map(write)), StopOnDrop(stop));
        members.agree("split --second r4,r5,r6,r7 --without r7");
        members.wait_for_epoch(1);
        drop(stopping);
        writers.into_iter().flat_map(|it| it.join().unwrap()).collect()
    });
    for path in &created {
        assert_eq!(send_once(&urls[0], "GET", path, &[], "").body, "x", "{path}");
    }
    let retried = put(&urls[0], "");
    assert!(retried.contains(" 201") && retried.contains("quorate-group: g1"), "{retried}");
    members.launch(7);
    members.wait_until_ready(7, 1);
    assert_eq!(members.status(7)["group"], "g1");
    check_copies_of_a_half(&mut members);

    members.new_member(8);
    let candidate = format!("{draw} --member cluster/r8/member.toml");
    let assigned = user.line(&format!("groups assign {} {candidate}", urls[0])).exits(0).stdout;
    for (folder, group) in [(0, "g0"), (4, "g1")] {
        members
            .operate(folder, &format!("propose add {candidate}"))
            .exits(if assigned.starts_with(group) { 0 } else { 2 });
    }
}

fn check_copies_of_a_half(members: &mut Consortium<'_>) {
    let (user, url) = (members.user, members.url(4));
    let chain = user.line(&format!("policy chain {url} --policy {POLICY}")).exits(0).stdout;
    user.write("chain.txt", &chain);
    user.write("bundle.txt", user.line(&format!("policy show --raw {url}")).exits(0).stdout);
    assert_eq!(
        user.line(&format!("policy chain {url} --policy bundle.txt")).exits(0).stdout,
        chain
    );
    user.line(
        "verify --policy chain.txt --request saved/request.http --response saved/response.http",
    )
    .exits(0);
    members.operate(5, "snapshot half").exits(0);
    members.operate(5, "archive --out archive").exits(0);
    for policy in [POLICY, "chain.txt", "bundle.txt"] {
        for source in [&url, "half", "archive", "cluster/r1/data"] {
            let report = user.line(&format!("audit --output json --policy {policy} {source}"));
            assert_eq!(report.exits(0).json()["re_executed"], true, "{source}");
        }
    }
    for folder in [2, 6] {
        members.kill(folder);
        fs::remove_dir_all(user.path(&format!("cluster/r{folder}/data"))).unwrap();
    }
    members.operate(2, "restore half").fails(2, "backup-other-cluster");
    for (folder, backup) in [(2, "parent"), (6, "half")] {
        members.operate(folder, &format!("restore {backup}")).exits(0);
        members.launch(folder);
    }
    members.wait_for_epoch(1);
}

#[test]
#[ignore = "slow"]
fn a_plain_program_grows_and_splits_slow() {
    let (user, port) = (User::new(), free_ports_for(20));
    let mut members = start_program(
        &user,
        port,
        "--request-field tenant --read-route /count --checkpoint-entries 200",
    );
    let (urls, split) =
        ([0, 1].map(|it| members.url(it)), "split --by header:Tenant --second r4,r5,r6,r7");
    user.line(&format!("curl --policy {POLICY} -X POST {}/login", urls[0])).exits(0);
    members.operate(0, "propose split --by header:Tenant").fails(2, "split-too-small");
    members.operate(0, "groups plan --by header:Other").fails(2, "proposal-invalid");
    modes::while_counting(&mut members, &urls, |members| {
        grow(members, 4..8, &PROGRAM);
        members.wait_for_epoch(1);
        let plan =
            members.operate(0, "groups plan --by header:Tenant --output json").exits(0).json();
        assert_eq!(plan["refused"][0]["route"], "POST /login");
        members.operate(0, &format!("propose {split}")).fails(2, "split-refuses-requests");
        members.agree(&format!("{split} --shared /login"));
        members.wait_for_epoch(2);
        for folder in [2, 6] {
            members.kill(folder);
            fs::remove_dir_all(user.path(&format!("cluster/r{folder}/data"))).unwrap();
            members.launch(folder);
        }
        members.wait_for_epoch(2);
    });
    let mut second = Consortium { user: &user, port, running: members.running.split_off(&4) };
    second.kill(4);
    second.replace(0, 8, &PROGRAM);
    second.wait_for_epoch(3);
    user.write("app/version", "2");
    for folder in [0, 1, 2, 3, 5, 6, 7, 8] {
        members.run_with(&format!("deploy --config {}", config(folder)), VERSION).exits(0);
    }
    for (tenant, folder) in [("a", 2), ("b", 8)] {
        let curl = format!("curl --policy {POLICY} -H Tenant:{tenant} {}", members.url(folder));
        let session = user.line(&format!("{curl}/login -X POST")).exits(0).stdout;
        assert_eq!(
            user.line(&format!("{curl}/count --read current -H Cookie:{session}")).exits(0).stdout,
            "0"
        );
        members
            .operate(folder, &format!("audit --policy {POLICY} cluster/r{folder}/data"))
            .exits(0);
    }
}

pub(super) fn grow(members: &mut Consortium<'_>, folders: std::ops::Range<u16>, program: &[&str]) {
    folders.clone().for_each(|it| members.new_member(it));
    let files: String = folders.clone().map(|it| format!(" cluster/r{it}/member.toml")).collect();
    members.agree(&format!("add --member{files}"));
    folders.for_each(|it| members.join(it, program));
}

#[test]
#[ignore = "slow"]
fn a_lost_half_is_recovered_from_its_siblings_backup_slow() {
    let (user, port) = (User::new(), free_ports_for(20));
    user.line(&format!("init --dir cluster --replicas 8 --port {port}")).exits(0);
    let mut members = Consortium::start(&user, port, &Vec::from_iter(0..8));
    let url = members.url(0);
    user.line(&format!("curl -X PUT -d tea {url}/kv/a")).exits(0);
    members.agree("split --second r4,r5,r6,r7");
    members.wait_for_epoch(1);
    user.line(&format!("curl -X PUT {url}/kv/b")).exits(0);
    (4..8).for_each(|it| members.kill(it));
    user.line(&format!("policy chain {url}")).exits(0);
    members.operate(0, "snapshot backup").exits(0);
    recover(&mut members, 4, 8..12, &[]);
    (8..12).for_each(|it| members.wait_until_ready(it, 2));
    members.kill(0);
    fs::copy(user.path("cluster/r8/policy.txt"), user.path(POLICY)).unwrap();
    fs::copy(user.path(POLICY), user.path("cluster/r0/policy.txt")).unwrap();
    members.launch(0);
    members.wait_until_ready(0, 1);
    assert_eq!(user.line(&format!("curl --policy {POLICY} {url}/kv/a")).exits(0).stdout, "tea");
    user.line(&format!("audit --policy {POLICY} cluster/r9/data")).exits(0);
}

/// Starts new members of a lost member's group, from the folder `backup`.
pub(super) fn recover(
    members: &mut Consortium<'_>,
    lost: u16,
    folders: std::ops::Range<u16>,
    options: &[&str],
) {
    folders.clone().for_each(|it| members.new_member(it));
    let files =
        |name| String::from_iter(folders.clone().map(|it| format!(" cluster/r{it}/{name}")));
    let line =
        format!("recover --from backup --config {} --member{}", config(lost), files("member.toml"));
    for more in [String::new(), format!(" --signed{}", files("recovery.txt"))] {
        for folder in folders.clone() {
            members.run_with(&format!("{line}{more} --dir cluster/r{folder}"), options).exits(0);
        }
    }
    folders.for_each(|it| members.launch(it));
}

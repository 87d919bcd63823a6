//! Changes under the engine `ring`. Folders 0 to 2 are the first group, and 3 to 6 order its
//! blocks.

use super::*;
use crate::running::free_ports_for;

#[test]
#[ignore = "slow"]
fn a_ring_group_grows_splits_and_loses_a_half_slow() {
    let (user, port) = (User::new(), free_ports_for(20));
    init_program(&user, port, "--engine ring --replicas 3 --by header:Tenant");
    split::number_folders(&user, &[("g", 3), ("order", 4)]);
    let mut order = Consortium::start(&user, port, &[3, 4, 5, 6]);
    let mut members = Consortium::start(&user, port, &[0, 1, 2]);
    members.operate(0, "propose renew").fails(2, "members-needs-upgrade");
    modes::while_counting(&mut members, &[0, 1].map(|it| order.url(it)), |members| {
        order.kill(3);
        order.replace(0, 7, &[]);
        order.wait_for_epoch(1);
        order.kill(4);
        split::grow(members, 8..11, &PROGRAM);
        members.wait_for_epoch(1);
        members.agree("split --second r3,r4,r5");
        members.wait_for_epoch(2);
    });
    let rounds =
        user.line(&format!("groups order --last 256 --policy {POLICY} {}", members.url(0)));
    assert!(rounds.exits(0).stdout.contains("[g1: new epoch"));
    replace_second_half(&mut members, &order);
    user.line(&format!("audit --policy {POLICY} {}", members.url(11))).exits(0);
    for folder in [7, 8] {
        user.line(&format!("audit --policy {POLICY} cluster/r{folder}/data")).exits(0);
    }
}

/// Folders 11 to 13 take over g1, which owns the tenant `a`, from folders 8 to 10.
fn replace_second_half(members: &mut Consortium<'_>, order: &Consortium<'_>) {
    let post = |path: &str| {
        order
            .user
            .line(&format!("curl --policy {POLICY} -H Tenant:a -X POST {}{path}", order.url(0)))
    };
    let count = format!("/count -H Cookie:{}", post("/login").exits(0).stdout);
    post(&count).exits(0);
    members.operate(8, "snapshot backup").exits(0);
    assert_eq!(post(&count).exits(0).stdout, "2");
    (8..11).for_each(|it| members.kill(it));

    split::recover(
        members,
        8,
        11..14,
        &[&PROGRAM[..], &["--secret", "cluster/r8/keys/common.key"]].concat(),
    );
    let replace = "replace-group g1 --signed cluster/r11/policy.txt --without r1";
    for change in [replace, "close-group g"] {
        order.operate(5, &format!("propose {change}")).fails(2, "proposal-invalid");
    }
    order.agree("close-group g1 --without r1");
    order.wait_for_epoch(2);
    let refusal = order.operate(5, &format!("propose {replace}")).exits(2).stderr;
    let lose = refusal[refusal.find("--lose-blocks").unwrap()..].lines().next().unwrap();
    let proposal = order.propose(5, &format!("{replace} {lose}"));
    order.operate(6, &format!("accept {proposal}")).fails(2, "replacement-loses-blocks");
    [6, 7]
        .iter()
        .for_each(|it| drop(order.operate(*it, &format!("accept {proposal} {lose}")).exits(0)));
    (11..14).for_each(|it| members.wait_until_ready(it, 3));
    wait_for("the router", || post("/login").exit == 0);
    assert_eq!(post(&count).exits(0).stdout, "2");
    let key = order.user.home.path().join("cluster/r8/keys/vote.key");
    assert!(key.exists());
    members.launch(8);
    wait_for("the retirement", || !key.exists());
}

//! Changes under the engine `ring`. Folders 0 to 2 are the first group, and 3 to 6 order its
//! blocks.

use super::*;
use crate::running::many_free_ports;

#[test]
#[ignore = "slow"]
fn a_ring_group_grows_and_splits_slow() {
    let (user, port) = (User::new(), many_free_ports());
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
    for folder in [7, 8] {
        user.line(&format!("audit --policy {POLICY} cluster/r{folder}/data")).exits(0);
    }
}

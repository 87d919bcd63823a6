//! The largest request and response, among small ones.

use super::members::{Members, answered};
use crate::{
    binary::User,
    running::wait_for,
    situations::{Outcome, get, keyed, put},
};
use std::fs;

const BODY_BYTES: usize = 32 << 20;

fn restart_standby(members: &mut Members, standby: usize) {
    members.kill(standby);
    members.start_one(standby);
}

/// Beside other tests, unoptimised processes cannot hash such a body within the finality window.
/// The tests of `quorate-rollup` run the same story on virtual time.
#[test]
#[ignore = "slow"]
fn bodies_of_32_mib_and_small_ones_become_final_while_the_standby_restarts_slow() {
    let mut members = Members::start(User::new(), &[], "");
    let pages = (0..BODY_BYTES / 4096).map(|page| format!("{page:>8}").repeat(512));
    let body = pages.collect::<String>().into_bytes();
    members.under_load(&put("small", b"tea".to_vec()), |members| {
        let (_, standby) = members.pair();
        let write = members.begin(keyed(put("large", body.clone())));
        let log = members.data(0).join("log/log-exchanges");
        wait_for("the large request to reach the replicas", || {
            fs::metadata(&log).unwrap().len() > BODY_BYTES as u64
        });
        restart_standby(members, standby);
        let status = match members.finish(write) {
            // On a busy machine, the replicas may execute the request before the leader orders it.
            Outcome::Unknown => members.status_at_replicas(),
            outcome => answered(outcome).status,
        };
        assert_eq!(status, 201);

        let (_, standby) = members.pair();
        let read = members.begin(keyed(get("large")));
        restart_standby(members, standby);
        assert!(answered(members.finish(read)).body == body, "the body differs");
        members.pair();
    });
}

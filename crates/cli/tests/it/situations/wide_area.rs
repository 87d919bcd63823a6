//! The situations that strike one of the engine's three sites. A `Site` is the whole cluster.

use super::{
    site::Site,
    steps::under_load,
    thresholds::{advance, kept_from},
};
use rustix::process::Signal;
use std::fs;

const NAMES: [&str; 3] = ["a", "b", "c"];
const SIZE: usize = 4;

/// Cuts off the leading site until the others have pruned what it lacks.
pub(super) fn cut_site(cluster: &mut Site) {
    let (cut, other) = leading_and_next(cluster);
    under_load(cluster, "cut off the leading site", |cluster| {
        fault(cluster, &["set", "--cut"], cut);
        cluster.wait_for_write("without the leading site");
        cluster.wait("both sides to name the cut", |cluster| {
            cluster.status(cut * SIZE)["reason_code"] == "no-quorum"
                && cluster.status(other * SIZE)["sites"][cut]["silent_ms"].is_u64()
        });
        fault(cluster, &["clear"], cut);
    });
    fault(cluster, &["set", "--cut"], cut);
    let first_missing = cluster.status(cut * SIZE)["last_head"]["size"].as_u64().unwrap() + 1;
    cluster.wait("the others to prune what the site lacks", |cluster| {
        advance(cluster);
        (0..3 * SIZE).all(|it| it / SIZE == cut || kept_from(cluster, it) > first_missing)
    });
    under_load(cluster, "connect the site", |cluster| fault(cluster, &["clear"], cut));
    check_serves_without(cluster, other);
}

/// Kills the leading site, and starts it again without any data.
pub(super) fn lose_site(cluster: &mut Site) {
    let (lost, other) = leading_and_next(cluster);
    under_load(cluster, "lose the leading site", |cluster| {
        for replica in (lost * SIZE..).take(SIZE) {
            cluster.processes[replica].signal_all(Signal::KILL);
            cluster.reap(replica);
            let data = cluster.path(cluster.processes[replica].data.as_ref().unwrap());
            cluster.wait("the data to be gone", |_| fs::remove_dir_all(&data).is_ok());
        }
        cluster.wait_for_write("without the lost site");
        cluster.start_all();
    });
    check_serves_without(cluster, other);
}

/// Checks that a site that came back votes again, by cutting off another one.
fn check_serves_without(cluster: &mut Site, other: usize) {
    under_load(cluster, "cut off another site", |cluster| {
        fault(cluster, &["set", "--cut"], other);
        cluster.wait_for_write("that needs the site that came back");
        fault(cluster, &["clear"], other);
    });
}

fn leading_and_next(cluster: &mut Site) -> (usize, usize) {
    let leading = usize::try_from(cluster.status(0)["primary"].as_u64().unwrap()).unwrap() / SIZE;
    (leading, (leading + 1) % NAMES.len())
}

fn fault(cluster: &Site, action: &[&str], site: usize) {
    let url = cluster.endpoint(0).to_string();
    cluster.quorate(&[&["fault"], action, &["--site", NAMES[site], "--url", &url]].concat());
}

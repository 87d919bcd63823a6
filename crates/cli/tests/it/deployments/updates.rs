//! A machine's updates are named, and do not reach a version with a root.

use super::Fixture;
use crate::running::{gateway, wait_for};
use quorate_testing::skip_for_mechanism;
use std::fs;

impl Fixture {
    pub(super) fn has(&self, mechanism: &str) -> bool {
        let is_used =
            self.status(0).unwrap()["copy"]["rules"]["agree"].to_string().contains(mechanism);
        if !is_used {
            skip_for_mechanism(true, format!("this machine lacks the mechanism {mechanism}"));
        }
        is_used
    }

    fn warnings(&self, i: usize) -> String {
        self.status(i).unwrap_or_default()["copy"]["rules"]["warnings"].to_string()
    }
}

#[test]
#[ignore = "long"]
fn a_changed_data_file_library_and_command_are_named_until_the_next_deployment_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    if !fixture.has("trace") {
        return;
    }
    fixture.user.shell("mkdir machine; cd machine; echo 7 >zone; cp /bin/cat cat");
    fixture.user.shell("cc -shared -o machine/zone.so -xc /dev/null");
    let paths =
        ["zone.so", "cat", "zone"].map(|name| fixture.user.path(&format!("machine/{name}")));
    let [library, cat, zone] = &paths;
    let start = format!("ln -sf {zone} link; LD_PRELOAD={library} {cat} link");
    fixture.deploy(&format!("{start}; {}", fixture.line)).exits(0);
    fixture.count(0).exits(0);
    let version = fixture.status(0).unwrap()["copy"]["version"].take();
    let record = fixture.data(2).join(format!("versions/{}/system", version.as_str().unwrap()));
    wait_for("the record", || fs::read(&record).is_ok_and(|bytes| bytes.len() > 2_000));
    fixture.kill(1);
    fixture.wait_for_count(1);
    assert_eq!(fixture.warnings(1), "[]");
    fixture.user.shell("for file in machine/*; do echo >>$file; done");
    fixture.kill(2);
    wait_for("the warning", || fixture.warnings(2).contains("3 of the system files"));
    assert!(paths.iter().all(|path| fixture.warnings(2).contains(path)));
    fixture.wait_for_count(1);
    fixture.deploy(&fixture.line).exits(0);
    assert_eq!(fixture.warnings(2), "[]");
}

/// Packs the machine's shell, a counter that prints /etc/zone, and two versions of that file.
const PACK: &str = r#"
    mkdir -p root/bin root/etc; cp /bin/sh root/bin; cc -o root/bin/counter counter.c
    cp -L --parents $(ldd /bin/sh | grep -o '/[^ ]*') root; ln -s /etc/link root/etc/zone
    for zone in 7 6; do echo $zone >root/etc/link; tar -C root -cf $zone.tar .; done"#;

#[test]
#[ignore = "long"]
fn a_chain_adopts_a_root_and_each_request_keeps_the_root_that_executed_it_long() {
    let Some((fixture, _dev)) = Fixture::start_in(Some(1), super::COUNTER, &[]) else {
        return;
    };
    if !fixture.has("namespaces") {
        return;
    }
    fixture.user.write("counter.c", include_str!("counter.c"));
    fixture.user.shell(PACK);
    let url = gateway(&fixture.ready, 0);
    let line = "[ ! -e /usr/bin/env ] && ! (: >/etc/new) && exec counter {port}";
    fixture.count(0).exits(0);
    for (root, line, expected) in
        [("7.tar", line, "2 in 7"), ("none", &fixture.line, "3"), ("6.tar", line, "4 in 6")]
    {
        fixture.user.run(&["deploy", "--run", line, "--files=app", "--root", root, &url]).exits(0);
        assert_eq!(fixture.count(0).exits(0).stdout, expected);
    }
    fixture.wait_for_count(4);
    fs::remove_dir_all(fixture.data(1).join("versions/roots")).unwrap();
    fixture.stop_fetching(1);
    wait_for("the loss", || {
        fixture.status(1).unwrap_or_default()["copy"]["code"] == "deploy-missing"
    });
    fixture.user.run(&["deploy", "--run", line, "--files=app", "--root=6.tar", &url]).exits(0);
    fixture.wait_for_count(4);
    fixture.user.run(&["snapshot", "--config=cluster/r0/quorate.toml", "backup"]).exits(0);
    let audit =
        "audit --output json --policy cluster/policy.txt --config cluster/r1/quorate.toml backup";
    assert_eq!(
        fixture.user.run(&Vec::from_iter(audit.split(' '))).exits(0).json()["re_executed"],
        true
    );
}

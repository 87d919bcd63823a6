//! What a version does at its start is kept or undone, also while no client calls.

use super::{COUNTER, Fixture};
use crate::running::gateway;

impl Fixture {
    /// Returns a command line that changes the count before the program starts.
    fn migrating_to(&self, count: u32) -> String {
        format!("echo {count} >count; {}", self.line)
    }
}

#[test]
#[ignore = "long"]
fn a_migration_without_a_request_is_undone_by_going_back_and_kept_by_going_on_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    assert_eq!(fixture.count(0).exits(0).stdout, "1");
    let url = gateway(&fixture.ready, 0);
    let deploy = |line: &str, option: &str| {
        fixture.user.run(&["deploy", option, "--run", line, "--files", "app", &url]).exits(0)
    };

    // The way back inherits the interval, so it has another hash than the first version.
    deploy(&fixture.migrating_to(500), "--checkpoint-entries=1000");
    let back = fixture.deploy(&fixture.line).exits(0);
    assert!(back.stderr.contains("deploy-drops-start"), "{back:?}");
    assert_eq!(fixture.count(1).exits(0).stdout, "2");

    fixture.deploy(&fixture.migrating_to(10)).exits(0);
    fixture.user.write("app/form", "{} kept");
    let onward = fixture.deploy(&fixture.line).exits(0);
    assert!(onward.stdout.contains("keeps "), "{onward:?}");
    assert_eq!(fixture.count(2).exits(0).stdout, "11 kept");

    fixture.deploy(&fixture.migrating_to(600)).exits(0);
    fixture.user.write("app/form", "{} corrected");
    let corrected = deploy(&fixture.line, "--unchecked");
    assert!(corrected.stderr.contains("deploy-drops-start"), "{corrected:?}");
    assert_eq!(fixture.count(3).exits(0).stdout, "12 corrected");
}

#[test]
#[ignore = "long"]
fn a_refused_deployment_does_not_make_a_migration_permanent_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    assert_eq!(fixture.count(0).exits(0).stdout, "1");
    fixture.deploy(&format!(": >form-wal; {}", fixture.migrating_to(500))).exits(0);
    fixture.user.write("app/form", "{} refused");
    fixture.deploy(&fixture.line).fails(1, "deploy-drops-data");
    fixture.user.write("app/form", "{}");
    fixture.deploy(&fixture.line).exits(0);
    assert_eq!(fixture.count(1).exits(0).stdout, "2");
}

#[test]
#[ignore = "long"]
fn a_version_that_does_not_start_is_replaced_but_one_that_is_only_silent_is_not_long() {
    let silent = "    def do_HEAD(self):\n        sys.exit(1)\n\n    def do_POST";
    let program = COUNTER.replace("    def do_POST", silent);
    let Some((fixture, _dev)) = Fixture::start_with(&program, &[]) else { return };
    fixture.wait_until_serving();
    fixture.deploy(&fixture.migrating_to(7)).fails(1, "deploy-too-early");
    fixture.wait_until_serving();
    assert_eq!(fixture.count(0).exits(0).stdout, "1");

    fixture.deploy_with("echo 500 >count; exit 3", &["--discard=/"]).fails(1, "program-ended");
    fixture.user.write("app/form", "{} fixed");
    let fixed = fixture.deploy(&fixture.line).exits(0);
    assert!(fixed.stderr.contains("leaves no trace"), "{fixed:?}");
    assert_eq!(fixture.count(1).exits(0).stdout, "2 fixed");
}

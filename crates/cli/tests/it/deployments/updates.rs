//! A machine's updates are named, and do not reach a version with a root.

use super::Fixture;
use crate::running::wait_for;
use quorate_testing::skip;
use std::{fs, process::Command};

impl Fixture {
    fn has(&self, mechanism: &str) -> bool {
        let is_used =
            self.status(0).unwrap()["copy"]["rules"]["agree"].to_string().contains(mechanism);
        if !is_used {
            skip_for_mechanism(true, format!("this machine lacks the mechanism {mechanism}"));
        }
        is_used
    }

    fn shell(&self, script: &str) {
        let mut shell = Command::new("sh");
        assert!(
            shell
                .args(["-ec", script])
                .current_dir(self.user.home.path())
                .status()
                .unwrap()
                .success()
        );
    }

    fn warnings(&self, i: usize) -> String {
        self.status(i).unwrap_or_default()["copy"]["rules"]["warnings"].to_string()
    }
}

#[test]
fn a_changed_data_file_library_and_command_are_named_until_the_next_deployment() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    if !fixture.has("trace") {
        return;
    }
    fixture.shell("mkdir machine; cd machine; echo 7 >zone; cp /bin/cat cat");
    fixture.shell("cc -shared -o machine/zone.so -xc /dev/null");
    let paths =
        ["zone.so", "cat", "zone"].map(|name| fixture.user.path(&format!("machine/{name}")));
    fixture.deploy(&format!("LD_PRELOAD={}; {}", paths.join(" "), fixture.line)).exits(0);
    fixture.count(0).exits(0);
    let version = fixture.status(0).unwrap()["copy"]["version"].take();
    let record = fixture.data(2).join(format!("versions/{}/system", version.as_str().unwrap()));
    wait_for("the record", || fs::read(&record).is_ok_and(|bytes| bytes.len() > 2_000));
    fixture.kill(1);
    fixture.wait_for_count(1);
    assert_eq!(fixture.warnings(1), "[]");
    fixture.shell("for file in machine/*; do echo >>$file; done");
    fixture.kill(2);
    wait_for("the warning", || fixture.warnings(2).contains("3 of the system files"));
    assert!(paths.iter().all(|path| fixture.warnings(2).contains(path)));
    fixture.wait_for_count(1);
    fixture.deploy(&fixture.line).exits(0);
    assert_eq!(fixture.warnings(2), "[]");
}

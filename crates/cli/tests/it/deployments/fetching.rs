//! A replica fetches the decided versions that it lacks.

use super::Fixture;
use crate::running::wait_for;
use std::fs;

impl Fixture {
    fn stored_variables(&self, i: usize) -> String {
        let entries = fs::read_dir(self.data(i).join("versions/roots")).into_iter().flatten();
        entries.flatten().filter_map(|entry| fs::read_to_string(entry.path()).ok()).collect()
    }

    fn reason(&self, i: usize) -> String {
        self.status(i).unwrap_or_default()["copy"]["reason"].to_string()
    }
}

#[test]
#[ignore = "long"]
fn the_fourth_member_gets_the_decided_version_and_no_proposed_one_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    if !fixture.has("namespaces") {
        return;
    }
    assert_eq!(fixture.count(0).exits(0).stdout, "1");
    fixture.user.write("mistaken.env", "KEY=mistaken");
    fixture.deploy_as(1, "--env-file mistaken.env --discard /").exits(0);
    fixture.user.write("shop.env", "KEY=decided");
    fixture.user.write("app/form", "{} second");
    for operator in 1..4 {
        fixture.deploy_as(operator, "--env-file shop.env --start-wait-ms 7 --discard /").exits(0);
    }
    assert_eq!(fixture.count(1).exits(0).stdout, "2 second");
    fixture.wait_for_count(2);
    assert_eq!(fixture.stored_variables(0), "KEY=\"decided\"\n");
    let version = fixture.status(0).unwrap()["copy"]["version"].take();
    let folder = fixture.data(0).join("versions").join(version.as_str().unwrap());
    assert_eq!(fs::read_to_string(folder.join("ready")).unwrap(), "[null,7]");
    assert!(fixture.deploy_as(0, "").exits(0).stderr.contains("already deployed"));

    // The proposed version goes with its variables, once its mark is a week old.
    let versions = fs::read_dir(fixture.data(1).join("versions")).unwrap().flatten();
    let marks = Vec::from_iter(versions.map(|entry| entry.path().join("unused")));
    wait_for("the mark", || marks.iter().any(|mark| mark.exists()));
    assert!(fixture.stored_variables(1).contains("mistaken"));
    fs::write(marks.iter().find(|mark| mark.exists()).unwrap(), "0").unwrap();
    wait_for("the deletion", || fixture.stored_variables(1) == "KEY=\"decided\"\n");

    // Without the setting, a member sends nothing, and one supplier is not enough.
    for member in [1, 2] {
        fixture.reconfigure(member, "share_versions = \"both\"", "");
        fixture.wait_until_serving();
    }
    fs::remove_dir_all(folder).unwrap();
    fixture.kill(0);
    wait_for("the obstacle", || fixture.reason(0).contains("too few members have set"));
    fixture.deploy_as(0, "--env-file shop.env").exits(0);
    fixture.wait_for_count(2);
}

//! A member that lacks a decided version casts no vote by accident.

use super::Fixture;
use crate::{binary::Run, running::wait_for};

impl Fixture {
    pub(super) fn deploy_as(&self, operator: usize, options: &str) -> Run {
        let config = format!("--config=cluster/r{operator}/quorate.toml");
        let version = ["deploy", &config, "--run", &self.line, "--files", "app"];
        self.user.run(&Vec::from_iter(version.into_iter().chain(options.split_whitespace())))
    }

    /// Lets all but r0 deploy a version that answers with this form.
    fn deploy_without_r0(&self, form: &str, options: &str) {
        self.user.write("app/form", form);
        for operator in 1..4 {
            self.deploy_as(operator, options).exits(0);
        }
        wait_for("r0 to lack the version", || {
            self.status(0).unwrap()["copy"]["code"] == "deploy-missing"
        });
    }
}

#[test]
#[ignore = "long"]
fn a_repeated_command_without_its_inherited_options_supplies_the_version_or_is_refused_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    fixture.stop_fetching(0);
    fixture.wait_until_serving();
    assert_eq!(fixture.count(1).exits(0).stdout, "1");
    fixture.user.write("shop.env", "KEY=new");
    fixture.deploy_without_r0("{} second", "--env-file shop.env --checkpoint-entries 7777");

    let refusal = fixture.deploy_as(0, "").fails(1, "program-env-file");
    assert!(refusal.stderr.contains("pass it with --env-file"), "{refusal:?}");
    fixture.user.write("app/form", "{} mistaken");
    fixture.deploy_as(0, "--env-file shop.env").fails(1, "deploy-missing");
    assert_eq!(fixture.status(1).unwrap()["deployment"]["accepted"], serde_json::json!([]));

    // The other members name the interval.
    fixture.user.write("app/form", "{} second");
    fixture.deploy_as(0, "--env-file shop.env").exits(0);
    assert_eq!(fixture.count(0).exits(0).stdout, "2 second");

    // It also follows two others to a version that inherits from the one that it lacks.
    fixture.deploy_without_r0("{} skipped", "--checkpoint-entries 8888");
    fixture.user.write("app/form", "{} followed");
    for operator in [1, 2] {
        fixture.deploy_as(operator, "").exits(0);
    }
    wait_for("both votes", || fixture.status(0).unwrap()["deployment"]["accepted"][1].is_object());
    assert!(fixture.deploy_as(0, "").exits(0).stdout.contains("decided by entry"));
    fixture.deploy_as(3, "").exits(0);

    // One command for all replicas lets the one that lacks a version vote last.
    fixture.deploy_without_r0("{} third", "");
    fixture.user.write("app/form", "{} fourth");
    fixture.deploy(&fixture.line).exits(0);
    assert_eq!(fixture.count(0).exits(0).stdout, "3 fourth");
}

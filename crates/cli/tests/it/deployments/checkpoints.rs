//! Checkpoints need the votes of a quorum, and a replica that has found a loss withholds its own.

use super::{Fixture, rehearsals::TEAS};
use crate::running::{gateway, status_of, wait_for};
use serde_json::Value;
use std::fs;

impl Fixture {
    /// Returns the entry of a replica's newest checkpoint, or 0.
    pub(super) fn checkpoint(&self, replica: usize) -> u64 {
        let entries = fs::read_dir(self.data(replica).join("versions")).unwrap().flatten();
        let names = entries.map(|entry| entry.file_name().into_string().unwrap());
        names.filter_map(|name| name.strip_prefix("kept-")?.parse().ok()).max().unwrap_or(0)
    }

    fn discard_at(&self, replica: usize) {
        let path = format!("cluster/r{replica}/quorate.toml");
        let text = fs::read_to_string(self.user.path(&path)).unwrap();
        self.user.write(&path, text.replace("[copy]\n", "[copy]\ndiscard = [\"/cart\"]\n"));
        self.kill(replica);
    }
}

pub(super) fn hold_in(status: &Value) -> Option<String> {
    let warnings = status["copy"]["rules"]["warnings"].as_array()?;
    let hold = warnings.iter().find(|warning| warning["code"] == "checkpoint-held")?;
    Some(hold["reason"].as_str()?.to_owned())
}

#[test]
#[ignore = "long"]
fn data_in_memory_holds_a_checkpoint_until_a_quorum_gives_it_up_long() {
    let Some((fixture, _dev)) = Fixture::shop(&["--checkpoint-entries", "10"]) else { return };
    let hold = |replica| fixture.status(replica).as_ref().and_then(hold_in);
    fixture.post("/cart", "rooibos");
    for _read in 0..6 {
        assert_eq!(fixture.get("/cart"), "rooibos");
    }
    for replica in 0..4 {
        wait_for("a hold", || hold(replica).is_some());
    }
    let reason = hold(0).unwrap();
    assert!(reason.contains("GET /cart no longer shows what entry"), "{reason}");
    assert!(hold_in(&status_of(&gateway(&fixture.ready, 0))).is_some());
    fixture.user.run(&["status", "--check", &gateway(&fixture.ready, 0)]).exits(0);

    // Two votes make the others rehearse, but are no quorum. A hold outlasts a restart.
    fixture.kill(3);
    for replica in [0, 1] {
        fixture.discard_at(replica);
        wait_for("the hold to end", || {
            fixture.status(replica).is_some() && hold(replica).is_none()
        });
    }
    let has_passed = |replica| {
        let log = fixture.data(replica).with_file_name("replica.log");
        fs::read_to_string(log).unwrap().contains("a checkpoint was rehearsed")
    };
    wait_for("two votes", || has_passed(0) && has_passed(1));
    fixture.wait_until_serving();
    assert_eq!(fixture.get("/cart"), "rooibos");
    assert!(hold(3).is_some() && fixture.checkpoint(0) == 0);

    fixture.discard_at(2);
    wait_for("a checkpoint", || fixture.checkpoint(3) > 0 && hold(3).is_none());
    assert_eq!([fixture.get("/cart"), fixture.get("/orders")], ["", TEAS]);
    assert!(!fixture.data(3).join("checkpoint-hold").exists());
}

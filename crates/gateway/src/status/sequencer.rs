//! The status of a sequencer.

use super::ProgramRules;
use serde::{Deserialize, Serialize};

/// A sequencer's status. Earlier releases lack some of the members that are optional here.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct SequencerReport {
    /// The sequencer's name in the policy.
    pub sequencer: String,
    /// The chain's origin.
    pub origin: String,
    /// `leading`, `standby` or a transitional role.
    pub role: String,
    /// The leader's term.
    #[serde(rename = "epoch", default)]
    pub term: u64,
    /// How often the members have changed.
    #[serde(default)]
    pub members_epoch: u64,
    /// The leader's position among the policy's sequencers.
    pub leader: Option<u8>,
    /// Whether a standby also has every response.
    pub paired: bool,
    /// The number of filled positions.
    pub soft: u64,
    /// The number of positions that a quorum has executed.
    #[serde(rename = "final")]
    pub settled: u64,
    /// The size of the requests at the remaining positions.
    #[serde(default)]
    pub unposted_bytes: u64,
    /// How long the oldest of those requests has waited.
    #[serde(default)]
    pub oldest_pending_ms: u64,
    /// The version of layer 2 that is in force.
    pub layer_version: Option<u32>,
    /// The number of replicas whose links are up.
    pub replicas_linked: Option<u64>,
    /// The number of replicas.
    pub replicas: Option<u64>,
    /// The number of positions that the newest checkpoint covers.
    pub checkpoint: Option<u64>,
    /// The number of records in memory.
    pub records_kept: Option<u64>,
    /// The number of snapshots that were installed from the replicas.
    pub installs: Option<u64>,
    /// The instance, if the service is a separate program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance: Option<SequencerInstance>,
    /// The difference that has stopped the sequencer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub difference: Option<SequencerDifference>,
    /// The version of the software.
    pub version: Option<String>,
}

impl SequencerReport {
    /// The role of the sequencer that orders requests.
    pub const LEADING: &str = "leading";

    /// Whether this sequencer claims to order requests.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.role == Self::LEADING
    }
}

/// The status of a sequencer's program.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct SequencerInstance {
    /// `in-step`, `restoring` or `stopped`.
    pub state: String,
    /// The first position that it has not executed, if its state is known.
    pub next: Option<u64>,
    /// The program's version, as 64 hex digits.
    pub version: Option<String>,
    /// The reason's code, for `quorate explain`.
    pub code: Option<String>,
    /// The reason why the program does not serve.
    pub reason: Option<String>,
    /// Whether the replicas have decided on a version that has not begun here.
    pub deployment_pending: bool,
    /// The rules of that version, if the sequencer runs the program itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<ProgramRules>,
}

/// The difference between a sequencer's replay and the log.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct SequencerDifference {
    /// The position whose response differs.
    #[serde(rename = "place")]
    pub position: u64,
    /// The log entry that holds it.
    pub entry: u64,
    /// A description.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_released_members_and_their_nulls_are_kept() {
        let released = json!({
            "sequencer": "s0", "origin": "shop", "role": "spare", "epoch": 2, "members_epoch": 1,
            "leader": null, "paired": false, "soft": 7, "final": 6, "unposted_bytes": 9,
            "oldest_pending_ms": 3, "layer_version": 4, "replicas_linked": 3, "replicas": 4,
            "checkpoint": 5, "records_kept": 2, "installs": 0, "version": "0.4.0",
            "difference": { "place": 6, "entry": 8, "reason": "why" },
            "instance": {
                "state": "stopped", "next": null, "version": null, "code": null, "reason": null,
                "deployment_pending": false,
            },
        });
        assert_eq!(json!(SequencerReport::deserialize(&released).unwrap()), released);
    }
}

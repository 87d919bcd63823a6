//! What the members and their instances are doing, as one replica sees it.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The part of a status that is empty unless the service is a separate program.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Activity {
    /// Each member's last outcome report since this replica has started.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reports: Vec<LastReport>,
    /// The votes for the next checkpoint, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint_votes: Option<CheckpointVotes>,
    /// For operators: the command of each accepted version that is one, if this member has it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub commands: BTreeMap<String, String>,
    /// The rehearsal that this member runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rehearsal: Option<RunningRehearsal>,
}

/// How a member's instance last responded.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LastReport {
    /// The replica's id.
    pub id: u16,
    /// `agrees`, `differs` or `silent`.
    pub outcome: String,
    /// The slot.
    pub slot: u64,
    /// The report's age.
    pub seconds: u64,
}

/// The members who want the next checkpoint.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CheckpointVotes {
    /// Their ids.
    pub accepted: Vec<u16>,
    /// How many are needed.
    pub needed: usize,
}

/// A trial on a copy of the program's data.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RunningRehearsal {
    /// `a deployment`, `a checkpoint` or `a dump`.
    pub of: String,
    /// For how long it has run.
    pub seconds: u64,
}

//! The page `proposals`: the open changes of members, as one replica sees them. It has no proof.

use serde::{Deserialize, Serialize};

/// The whole page.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Proposals {
    /// The current epoch.
    pub epoch: u64,
    /// The proposals that some member accepts.
    pub proposals: Vec<OpenProposal>,
    /// Always empty. The commands of 0.8.0 need it during a rolling upgrade.
    #[serde(default)]
    pub needs_upgrade: [u16; 0],
}

/// One proposal.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct OpenProposal {
    /// Its ID.
    pub proposal: String,
    /// What it changes, in lines for people.
    pub changes: Vec<String>,
    /// What an operator should know before accepting it.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The current members who accept it.
    pub accepted: Vec<u16>,
    /// How many must.
    pub needed: usize,
    /// The next members who are ready. In a split, they go by their current ids.
    pub ready: Vec<u16>,
    /// Those who must be, and are not.
    pub waiting: Vec<AwaitedMember>,
    /// Why this replica is not ready.
    pub reason: Option<String>,
    /// The error code of that reason.
    pub code: Option<String>,
    /// The next policy, or that of the first half.
    pub policy: String,
    /// The next membership config.
    pub config: String,
    /// The proposal with its signed approvals, in wire form and base64.
    #[serde(default)]
    pub approvals: String,
}

/// A member for whom a proposal waits.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct AwaitedMember {
    /// Its id in the next epoch, or in a split its current one.
    pub replica: u16,
    /// Its name, which tells a new member from the one that it replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its current gateway, which knows the reason.
    pub gateway: Option<String>,
    /// The reason, if it is known here.
    pub reason: Option<String>,
}

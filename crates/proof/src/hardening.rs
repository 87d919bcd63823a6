//! Stricter rules that replicas can follow only on a chain that had them from its start.
//!
//! A chain has them if its policy has the line `# quorate-hardening/N`. Verifiers need not know
//! them. They are not a version of the [chain rules](crate::chain_rules), because earlier verifiers
//! skip their checks under a version that they do not know.
//!
//! - Replicas refuse an [ambiguous path](crate::path) that could hide a tenant, or lead to an
//!   instance's internal path. Without the rules, only gateways refuse it.
//! - Replicas execute a request without a key although another request has used its salt. Without
//!   the rules, a primary that orders such a *decoy* first makes them answer 422.
//! - From version 2 on, replicas drop a response that they keep for retries after twelve hours.
//!   Otherwise only later requests displace it, so a quiet chain cannot erase it.
//!
//! The first rule also covers a URL of the instance that spells the service's address differently,
//! as `localhost` for `127.0.0.1`.
//!
//! After a decoy, the replay table records the request under the SHA-256 of
//! `quorate-replay-displaced/1`, its salt and its full fingerprint.
//!
//! Under version 2, the replay table also drops kept responses by their age. Agreed time is divided
//! into periods of six hours, and the first slot of each drops all from before the last one. If
//! older ones remain, the key of 4 and eight zeros holds that slot's first index.

use crate::CommentKind;
/// The version of a chain's stricter rules.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Hardening {
    /// The chain was created by 0.4.0 or earlier.
    #[default]
    None,
    /// The chain was created by a release from 0.5.0 to 0.7.0.
    V1,
    /// Version 2, for new chains.
    V2,
}

impl Hardening {
    /// Returns the rules that a policy's text names.
    #[must_use]
    pub fn of_policy(text: &str) -> Self {
        let named = CommentKind::HARDENING.find(text).map(|comment| match comment.rest {
            "1" => Self::V1,
            "2" => Self::V2,
            _ => Self::None,
        });
        named.max().unwrap_or_default()
    }

    /// Returns the policy line that names these rules.
    #[must_use]
    pub fn policy_line(self) -> &'static str {
        match self {
            Self::None => "",
            Self::V1 => "# quorate-hardening/1\n",
            Self::V2 => "# quorate-hardening/2\n",
        }
    }
}

//! The settings of layer 2 that determine what the replicas execute, as the policy states them.
//!
//! ```text
//! # quorate-layer2-rules/2
//! # quorate-layer2-checkpoints/1 1000
//! ```
//!
//! Verifiers ignore both lines. They are in the policy so that nobody can change them alone.

use crate::layer::VERSION;
use quorate_proof::{CommentKind, Policy};

/// The rules of one chain's layer 2.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LayerRules {
    /// The highest version to which a leader may raise the layer. `None` allows any.
    pub version_max: Option<u32>,
    /// A program restarts from its files before each multiple of this position.
    pub checkpoint_positions: Option<u64>,
}

impl LayerRules {
    /// Reads the rules from a policy.
    pub fn of(policy: &Policy) -> Self {
        Self::parse(policy.text())
    }

    fn parse(text: &str) -> Self {
        let version = CommentKind::LAYER2_RULES.find(text).next();
        let positions =
            CommentKind::LAYER2_CHECKPOINTS.values(text).next().and_then(|text| text.parse().ok());
        Self {
            version_max: version.and_then(|it| it.rest.parse().ok()),
            checkpoint_positions: positions.filter(|positions| *positions > 0),
        }
    }

    /// Returns the lines for the policy.
    pub fn lines(&self) -> String {
        let version = self.version_max.map(|it| CommentKind::LAYER2_RULES.version_line(it));
        let positions =
            self.checkpoint_positions.map(|it| CommentKind::LAYER2_CHECKPOINTS.line(it));
        version.into_iter().chain(positions).collect()
    }

    /// The highest version that both the chain and this build allow.
    pub fn version(&self) -> u32 {
        self.version_max.map_or(VERSION, |version| version.min(VERSION))
    }

    /// Whether a program takes a checkpoint before this position.
    pub fn is_checkpoint(&self, position: u64) -> bool {
        position > 0 && self.checkpoint_positions.is_some_and(|it| position.is_multiple_of(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{option, prelude::*};

    proptest! {
        #[test]
        fn rules_survive_their_lines(
            version_max in option::of(any::<u32>()),
            checkpoint_positions in option::of(1..u64::MAX),
        ) {
            let rules = LayerRules { version_max, checkpoint_positions };
            prop_assert_eq!(LayerRules::parse(&(rules.lines() + "log x\n")), rules);
        }
    }

    #[test]
    fn a_policy_without_the_lines_allows_this_build_and_has_no_checkpoints() {
        let rules = LayerRules::parse("# quorate-layer2/1 s0 KEY\n");
        assert_eq!((rules.version(), rules.is_checkpoint(1_000)), (VERSION, false));
    }
}

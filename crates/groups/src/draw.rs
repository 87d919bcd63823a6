//! Assigns nodes to groups, and members to halves, by a public seed.
//!
//! The seed must appear only after the keys were published. Nobody can check that here.
//!
//! # Format
//!
//! A member's *lot* is the SHA-256 of `quorate-draw/1 PURPOSE SEED KEY`. The seed and the public
//! cosign key are in lower-case hex. The membership config has the seed as `draw`.
//!
//! The result depends on PURPOSE:
//!
//! - **`group`:** A new member goes to the group that owns its lot, in hex, as a tenant.
//! - **`half`:** The members are sorted by lot, which is also the order of their new ids. The first
//!   ⌈n / 2⌉ form the first half.

use quorate_proof::{GroupId, sha256};
use quorate_types::{Digest, PublicKey};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// A public random value, in lower-case hex.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(try_from = "String")]
pub struct Seed(String);

/// Why a text is no seed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("a seed has 32 to 256 hex digits")]
pub struct SeedError;

impl Seed {
    /// Whether a new node with this cosigner key belongs in a group. Its lot counts as a tenant, so
    /// no other group can change the result by splitting.
    #[must_use]
    pub fn assigns(&self, cosigner: &PublicKey, group: GroupId) -> bool {
        group.owns(self.lot("group", cosigner).to_string().as_bytes())
    }

    /// Divides members by their cosigner keys. Each half is in the order of its ids.
    #[must_use]
    pub fn halves<T>(
        &self,
        mut members: Vec<T>,
        cosigner: impl Fn(&T) -> PublicKey,
    ) -> [Vec<T>; 2] {
        members.sort_by_cached_key(|it| self.lot("half", &cosigner(it)));
        let second = members.split_off(members.len().div_ceil(2));
        [members, second]
    }

    fn lot(&self, purpose: &str, cosigner: &PublicKey) -> Digest {
        sha256(format!("quorate-draw/1 {purpose} {self} {cosigner}").as_bytes())
    }
}

impl FromStr for Seed {
    type Err = SeedError;

    fn from_str(text: &str) -> Result<Self, SeedError> {
        let text = text.trim().to_ascii_lowercase();
        let digits = text.strip_prefix("0x").unwrap_or(&text);
        let is_valid =
            (32..=256).contains(&digits.len()) && digits.bytes().all(|it| it.is_ascii_hexdigit());
        is_valid.then(|| Self(digits.to_owned())).ok_or(SeedError)
    }
}

impl TryFrom<String> for Seed {
    type Error = SeedError;

    fn try_from(text: String) -> Result<Self, SeedError> {
        text.parse()
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::size::Population;
    use proptest::{prelude::*, test_runner::RngSeed};
    use quorate_types::FaultModel;
    use std::collections::BTreeMap;

    #[test]
    fn a_network_grows_by_draws_and_loses_halves_as_often_as_predicted() {
        let key = |node: &u32| PublicKey(sha256(&node.to_be_bytes()).0);
        let faulty = |nodes: &[u32]| nodes.iter().map(|it| u32::from(it % 4 == 0)).sum::<u32>();
        let risk =
            |faulty| Population::new(8, faulty).unwrap().split_risk(FaultModel::Bft).unwrap();
        let (mut captured, mut expected) = (0.0, 0.0);
        for run in 0..5 {
            let first = GroupId::equal_shares(4).unwrap().into_iter().zip(0..);
            let mut groups =
                BTreeMap::from_iter(first.map(|(id, at)| (id, Vec::from_iter(4 * at..4 * at + 4))));
            for node in 16..1_000 {
                let seed: Seed = format!("{run}{node:032}").parse().unwrap();
                let (&group, members) =
                    groups.iter_mut().find(|it| seed.assigns(&key(&node), *it.0)).unwrap();
                members.push(node);
                if let Some(children) = group.children().filter(|_| members.len() == 8) {
                    expected += risk(faulty(members));
                    let halves = seed.halves(groups.remove(&group).unwrap(), key);
                    captured += f64::from(halves.iter().any(|it| faulty(it) > 1));
                    groups.extend(children.into_iter().zip(halves));
                    assert!(GroupId::is_partition(groups.keys().copied()));
                }
            }
            assert!(groups.len() > 140);
        }
        assert!((captured / expected - 1.0).abs() < 0.06, "{captured} {expected}");
        assert_eq!(format!("{:.2}", risk(2)), "0.43");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_seed_is_the_same_however_it_was_copied(digits in "[0-9a-f]{28,40}") {
            let copied = format!(" 0X{}\r\n", digits.to_uppercase()).parse::<Seed>();
            prop_assert_eq!(copied.ok().map(|it| it.0), (digits.len() >= 32).then_some(digits));
        }
    }
}

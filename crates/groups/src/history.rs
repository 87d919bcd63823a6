//! The order of all groups' blocks, in rounds.
//!
//! A round holds the blocks that were ordered at one agreed time, sorted by the tree of groups.
//! Each round's leader seed is the hash of the previous round's seed and Merkle root.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::{Frontier, GroupId, leaf_hash, sha256};
use quorate_service::State;
use quorate_types::{Digest, Slot, UnixMillis, Wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How many finished rounds the state keeps.
const KEPT: u64 = 256;
/// The most blocks in a listing, unless its newest round has more. Every listing is logged.
const LISTED_BLOCKS_MAX: usize = 4_096;
const OPEN_KEY: &str = "round";

/// A finished round, as `GET /rounds` lists it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Round {
    /// Its number, from 0.
    pub number: u64,
    /// Its agreed time, in Unix milliseconds.
    pub time: u64,
    /// The seed that picked leaders during it, in hex.
    pub seed: String,
    /// The Merkle root of its blocks, in hex.
    pub root: String,
    /// Its blocks, in order.
    pub blocks: Vec<Block>,
    /// The epochs that began in it. Heights can repeat there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub epochs: Vec<EpochStart>,
}

/// The beginning of a group's epoch. Its leaf in a round is that of a block, with `+` after the
/// group.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EpochStart {
    /// The group.
    pub group: String,
    /// The last block before it. The ended epoch's later blocks are dropped.
    pub height: u64,
    /// The digest of its policy, in hex.
    pub policy: String,
}

/// An ordered block.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Block {
    /// The group that made it.
    pub group: String,
    /// Its height in that group.
    pub height: u64,
    /// Its digest, in hex.
    pub digest: String,
}

/// A round in the state. The names of groups sort as the leaves of their tree do.
#[derive(BorshDeserialize, BorshSerialize)]
pub(crate) struct StoredRound {
    number: u64,
    time: UnixMillis,
    seed: Digest,
    blocks: BTreeSet<(String, Slot, Digest)>,
}

pub(crate) fn load<T: Wire>(state: &State, key: &str) -> Option<T> {
    state.get(key).and_then(|bytes| T::from_wire(bytes, bytes.len()).ok())
}

fn key_of(number: u64) -> String {
    format!("rounds/{}", number % KEPT)
}

impl StoredRound {
    /// Returns the round of this agreed time, after finishing an earlier one that has blocks.
    pub(crate) fn open(state: &mut State, time: UnixMillis) -> Self {
        let empty = |number, seed| Self { number, time, seed, blocks: BTreeSet::new() };
        let Some(last) = load::<Self>(state, OPEN_KEY) else { return empty(0, Digest::ZERO) };
        if last.time == time || last.blocks.is_empty() {
            return Self { time, ..last };
        }
        let next = empty(last.number + 1, sha256(&[last.seed.0, last.root().0].concat()));
        state.put(key_of(last.number), last.to_wire());
        state.put(OPEN_KEY, next.to_wire());
        next
    }

    pub(crate) fn seed(&self) -> &Digest {
        &self.seed
    }

    pub(crate) fn add(
        &mut self,
        state: &mut State,
        group: GroupId,
        blocks: impl Iterator<Item = (Slot, Digest)>,
    ) {
        self.blocks.extend(blocks.map(|(height, digest)| (group.to_string(), height, digest)));
        state.put(OPEN_KEY, self.to_wire());
    }

    pub(crate) fn add_epoch(
        &mut self,
        state: &mut State,
        group: GroupId,
        height: Slot,
        policy: Digest,
    ) {
        self.blocks.insert((format!("{group}+"), height, policy));
        state.put(OPEN_KEY, self.to_wire());
    }

    fn root(&self) -> Digest {
        let mut tree = Frontier::new();
        for (group, height, digest) in &self.blocks {
            tree.push(leaf_hash(format!("{group} {height} {digest}").as_bytes()));
        }
        tree.root()
    }

    /// Returns the last rounds before this one, oldest first.
    pub(crate) fn finished(&self, state: &State) -> Vec<Round> {
        let (mut rounds, mut blocks) = (Vec::new(), 0);
        let numbers = (self.number.saturating_sub(KEPT)..self.number).rev();
        for round in numbers.filter_map(|it| load::<Self>(state, &key_of(it))) {
            blocks += round.blocks.len();
            if blocks > LISTED_BLOCKS_MAX && !rounds.is_empty() {
                break;
            }
            rounds.push(round.into_listed());
        }
        rounds.reverse();
        rounds
    }

    fn into_listed(self) -> Round {
        let (seed, root) = (self.seed.to_string(), self.root().to_string());
        let (mut blocks, mut epochs) = (Vec::new(), Vec::new());
        for (group, Slot(height), digest) in self.blocks {
            match group.strip_suffix('+').map(str::to_owned) {
                Some(group) => {
                    epochs.push(EpochStart { group, height, policy: digest.to_string() })
                }
                None => blocks.push(Block { group, height, digest: digest.to_string() }),
            }
        }
        Round { number: self.number, time: self.time.0, seed, root, blocks, epochs }
    }
}

//! The replicated state of the lanes, in an engine in which every replica proposes.
//!
//! Such an engine runs many instances of one protocol. Instance 0 orders the slots of the log. Each
//! replica proposes in its own instance, its *lane*. The last position of each lane that the log
//! includes is replicated state, and follows the last entry in every certificate:
//!
//! ```text
//! lanes 1 17 3 0 12 r2=1f2e3d4c5b6a7988 p1=4,2,130
//! ```
//!
//! The first number is the generation of the lanes. When a replica that lost its disk rejoins, all
//! lanes restart with new instance numbers, so none of its earlier votes counts in any lane. The
//! positions follow, then each rejoined replica with a prefix of its nonce. Last come the lanes
//! that have changed their view, each with its [`Probation`].

use crate::{
    batch::Reference,
    bug::{Bug, seeded},
    committee::Committee,
    digest::Digest,
    ids::{ReplicaId, Slot, View},
};
use std::{collections::BTreeMap, fmt, str::FromStr};

/// The positions of all lanes after a slot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Lanes {
    /// The number of times that the lanes have restarted.
    pub generation: u32,
    /// For each replica, the last position of its lane that the log includes.
    pub positions: Vec<Slot>,
    /// For each rejoined replica, the first eight bytes of its latest nonce.
    pub rejoined: BTreeMap<ReplicaId, u64>,
    /// For each lane with a view change in the log, its probation. The key is the lane's owner.
    pub probation: BTreeMap<ReplicaId, Probation>,
}

/// The period during which a lane's positions are ordered only after the lane has decided them.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Probation {
    /// The lane's highest view that the log has recorded.
    pub view: View,
    /// The number of times that the owner was replaced, minus the forgiven ones.
    pub strikes: u8,
    /// The last position of the probation.
    pub through: Slot,
}

impl Probation {
    /// With this many strikes, a probation lasts 4,096 positions.
    const STRIKES_MAX: u8 = 7;

    /// Returns a probation's length: 64 positions after one strike, doubled by each further strike.
    fn length(strikes: u8) -> u64 {
        32 << strikes.min(Self::STRIKES_MAX)
    }

    /// Records a fault at position `number`. One strike is forgiven for each probation length that
    /// the lane has worked without a fault since its last probation.
    fn strike(&mut self, number: Slot) {
        let clean_positions = number.0.saturating_sub(self.through.next().0);
        let forgiven =
            u8::try_from(clean_positions / Self::length(self.strikes)).unwrap_or(u8::MAX);
        let strikes = self.strikes.saturating_sub(forgiven).min(Self::STRIKES_MAX - 1) + 1;
        let through = Slot(number.0.saturating_add(Self::length(strikes) - 1));
        (self.strikes, self.through) = (strikes, through);
    }
}

/// The text is not a valid encoding of [`Lanes`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LanesError;

impl fmt::Display for LanesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not a valid list of lane positions")
    }
}

impl std::error::Error for LanesError {}

impl Lanes {
    /// Creates the state before the first slot.
    #[must_use]
    pub fn new(committee: Committee) -> Self {
        let (rejoined, probation) = (BTreeMap::new(), BTreeMap::new());
        Self { generation: 0, positions: vec![Slot(0); committee.n()], rejoined, probation }
    }

    /// Advances a lane to a reference that was made in `view`, and returns the lane's owner.
    /// Returns `None` and changes nothing unless the reference names the lane's next position.
    pub fn pass(&mut self, reference: &Reference, view: View) -> Option<ReplicaId> {
        let owner = self.owner(reference.instance)?;
        let position = self.positions.get_mut(owner.position())?;
        if position.next() != reference.number && !seeded(Bug::ReferenceOutOfTurn) {
            return None;
        }
        *position = reference.number;
        if view > self.probation_of(owner).view {
            // All views until the owner leads again count as one fault.
            let round = |view: View| view.0.div_ceil(self.positions.len() as u64);
            let probation = self.probation.entry(owner).or_default();
            if round(view) > round(std::mem::replace(&mut probation.view, view)) {
                probation.strike(reference.number);
            }
        }
        Some(owner)
    }

    /// Returns the probation of a replica's lane. It ends at position 0 if the lane never had one.
    #[must_use]
    pub fn probation_of(&self, owner: ReplicaId) -> Probation {
        self.probation.get(&owner).copied().unwrap_or_default()
    }

    /// Restarts all lanes in a new generation, because a replica that lost its disk rejoins.
    pub fn begin_anew(&mut self, replica: ReplicaId, nonce: &Digest) {
        self.generation = self.generation.saturating_add(1);
        self.positions.fill(Slot(0));
        self.probation.clear();
        self.rejoined.insert(replica, nonce_prefix(nonce));
    }

    /// Records a rejoin without restarting the lanes. Another mechanism must then prevent the
    /// replica from voting twice.
    pub fn let_in(&mut self, replica: ReplicaId, nonce: &Digest) {
        self.rejoined.insert(replica, nonce_prefix(nonce));
    }

    /// Whether the replica's latest recorded rejoin used this nonce.
    #[must_use]
    pub fn knows(&self, replica: ReplicaId, nonce: &Digest) -> bool {
        self.rejoined.get(&replica) == Some(&nonce_prefix(nonce))
    }

    /// Returns the instance number of a replica's lane. Every vote in the lane signs this number.
    #[must_use]
    pub fn instance(&self, owner: ReplicaId) -> u32 {
        let stride = u32::from(Committee::MOST);
        self.generation.saturating_mul(stride).saturating_add(u32::from(owner.0)).saturating_add(1)
    }

    /// Returns the owner of a lane, if the instance number belongs to the current generation.
    #[must_use]
    pub fn owner(&self, instance: u32) -> Option<ReplicaId> {
        let is_current = generation_of(instance) == self.generation;
        owner_of(instance).filter(|owner| is_current && owner.position() < self.positions.len())
    }

    /// Returns the last position of a lane that the log includes.
    #[must_use]
    pub fn position(&self, instance: u32) -> Option<Slot> {
        self.positions.get(self.owner(instance)?.position()).copied()
    }
}

fn nonce_prefix(nonce: &Digest) -> u64 {
    nonce.0.iter().take(8).fold(0, |prefix, byte| prefix << 8 | u64::from(*byte))
}

/// Returns the generation to which a lane's instance number belongs.
#[must_use]
pub fn generation_of(instance: u32) -> u32 {
    instance.saturating_sub(1) / u32::from(Committee::MOST)
}

/// Returns the owner of a lane of any generation, or `None` for instance 0, which orders the log.
#[must_use]
pub fn owner_of(instance: u32) -> Option<ReplicaId> {
    let lane = instance.checked_sub(1)? % u32::from(Committee::MOST);
    u16::try_from(lane).ok().map(ReplicaId)
}

impl fmt::Display for Lanes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lanes {}", self.generation)?;
        self.positions.iter().try_for_each(|position| write!(f, " {position}"))?;
        self.rejoined
            .iter()
            .try_for_each(|(replica, prefix)| write!(f, " {replica}={prefix:016x}"))?;
        self.probation.iter().try_for_each(|(owner, Probation { view, strikes, through })| {
            write!(f, " p{}={view},{strikes},{through}", owner.0)
        })
    }
}

impl FromStr for Lanes {
    type Err = LanesError;

    /// Accepts only the text that [`fmt::Display`] writes.
    fn from_str(text: &str) -> Result<Self, LanesError> {
        let mut words = text.strip_prefix("lanes ").ok_or(LanesError)?.split(' ');
        let generation = words.next().and_then(|it| it.parse().ok()).ok_or(LanesError)?;
        let (mut positions, mut rejoined) = (Vec::new(), BTreeMap::new());
        let mut probation = BTreeMap::new();
        for word in words {
            if let Some((replica, prefix)) =
                word.strip_prefix('r').and_then(|it| it.split_once('='))
            {
                let replica = replica.parse().map_err(|_| LanesError)?;
                let prefix = u64::from_str_radix(prefix, 16).map_err(|_| LanesError)?;
                rejoined.insert(ReplicaId(replica), prefix);
            } else if let Some(word) = word.strip_prefix('p') {
                probation.extend(parse_probation(word));
            } else {
                positions.push(Slot(word.parse().map_err(|_| LanesError)?));
            }
        }
        let lanes = Self { generation, positions, rejoined, probation };
        if lanes.to_string() == text { Ok(lanes) } else { Err(LanesError) }
    }
}

fn parse_probation(word: &str) -> Option<(ReplicaId, Probation)> {
    let mut parts = word.split(['=', ',']);
    let (owner, view) = (parts.next()?.parse().ok()?, View(parts.next()?.parse().ok()?));
    let (strikes, through) = (parts.next()?.parse().ok()?, Slot(parts.next()?.parse().ok()?));
    Some((ReplicaId(owner), Probation { view, strikes, through }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::committee::FaultModel;

    #[test]
    fn lanes_parse_only_in_canonical_form() {
        let positions = vec![Slot(17), Slot(0), Slot(u64::MAX)];
        let rejoined = BTreeMap::from([(ReplicaId(2), 0x1f)]);
        let lanes = Lanes { generation: 2, positions, rejoined, probation: BTreeMap::new() };
        assert_eq!(lanes.to_string(), "lanes 2 17 0 18446744073709551615 r2=000000000000001f");
        assert_eq!(lanes.to_string().parse(), Ok(lanes));
        for other in [
            "",
            "lanes",
            "lanes ",
            "lanes 01",
            "lanes +1",
            "lanes 1 ",
            "lanes 1  2",
            "lanes 1 x",
            "lanes 1 r2=1",
            "lanes 1 p2=1,1",
            "lanes 1 p2,1=1,1",
            "lanes 1 p2=1,1,1 4",
            "lanes 1 r2=000000000000001f 4",
        ] {
            assert_eq!(other.parse::<Lanes>(), Err(LanesError), "{other:?}");
        }
    }

    #[test]
    fn probation_doubles_up_to_a_bound_and_is_forgiven() {
        let mut lanes = Lanes::new(Committee::new(4, FaultModel::Bft).unwrap());
        let mut remaining = |number: u64, view| {
            lanes.positions[0] = Slot(number - 1);
            let reference = Reference { instance: 1, number: Slot(number), digest: Digest::ZERO };
            let owner = lanes.pass(&reference, View(view)).unwrap();
            assert_eq!(lanes.to_string().parse().as_ref(), Ok(&lanes));
            lanes.probation_of(owner).through.0 + 1 - number
        };
        let doubled = [64, 128, 256, 512, 1_024, 2_048, 4_096, 4_096];
        assert_eq!([1, 2, 3, 4, 5, 6, 7, 8].map(|it| remaining(it, 4 * it - 3)), doubled);
        assert_eq!(remaining(9, 32), 4_095, "the owner's return is not a strike");
        assert_eq!(remaining(8 + 3 * 4_096, 33), 2_048);
        assert_eq!(remaining(1 << 40, 37), 64);
    }

    #[test]
    fn a_lane_has_a_different_instance_number_in_each_generation() {
        let committee = Committee::new(4, FaultModel::Bft).unwrap();
        let first = Lanes::new(committee);
        let mut second = first.clone();
        second.begin_anew(ReplicaId(3), &Digest([7; 32]));
        assert!(second.knows(ReplicaId(3), &Digest([7; 32])));
        assert!(!second.knows(ReplicaId(2), &Digest([7; 32])));
        assert!(!second.knows(ReplicaId(3), &Digest([8; 32])));
        let names = |lanes: &Lanes| committee.replicas().map(|it| lanes.instance(it)).collect();
        let (one, two): (Vec<u32>, Vec<u32>) = (names(&first), names(&second));
        assert_eq!(one, [1, 2, 3, 4]);
        assert_eq!(two, [1025, 1026, 1027, 1028]);
        for (owner, (one, two)) in committee.replicas().zip(one.into_iter().zip(two)) {
            assert_eq!((first.owner(one), first.owner(two)), (Some(owner), None));
            assert_eq!((second.owner(one), second.owner(two)), (None, Some(owner)));
            assert_eq!((owner_of(one), owner_of(two)), (Some(owner), Some(owner)));
        }
        assert_eq!((first.owner(0), first.owner(5), owner_of(0)), (None, None, None));
    }
}

//! Tracks the progress of the other replicas' CometBFTs, to decide on pruning and rejoining.
//!
//! Each replica sends its [`Progress`] to all others twice per second. One peer may claim anything,
//! so a number counts only if f + 1 peers reach it.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Committee, ReplicaId, Time};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// After this time without a message a peer no longer counts.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// How many more blocks than configured are kept for peers that lag. Otherwise a busy chain could
/// prune the blocks of a rejoining peer faster than it starts.
const EXTRA_BLOCKS_MAX: u64 = 10_000;

/// How far an anchor is below the certified block. It needs the final commits of three blocks, and
/// the engine needs the certified block itself.
const ANCHOR_DEPTH: u64 = 3;

/// A message between replicas about their CometBFTs.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub(super) enum Message {
    Progress(Progress),
    /// The anchor at this height, as JSON.
    Anchor(u64, String),
}

/// The progress of a replica and its CometBFT.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Progress {
    /// Whether its CometBFT answers.
    pub(super) runs: bool,
    /// The first block that it keeps, and the last one that it committed.
    pub(super) base: u64,
    pub(super) committed: u64,
    /// The block of its log's last certificate.
    pub(super) certified: u64,
    pub(super) rejoin: Option<Rejoin>,
}

/// The block at which a replica rejoins.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Rejoin {
    pub(super) height: u64,
    pub(super) lacks_anchor: bool,
}

/// The last progress that each peer reported.
#[derive(Debug)]
pub(super) struct PeerTable {
    committee: Committee,
    progress: BTreeMap<ReplicaId, (Time, Progress)>,
    /// The height of the anchor that this replica requests. `anchors` has the responses.
    wanted: Option<u64>,
    anchors: BTreeMap<ReplicaId, String>,
}

impl PeerTable {
    pub(super) fn new(committee: Committee) -> Self {
        Self { committee, progress: BTreeMap::new(), wanted: None, anchors: BTreeMap::new() }
    }

    pub(super) fn receive(&mut self, now: Time, from: ReplicaId, message: Message) {
        match message {
            Message::Progress(progress) => _ = self.progress.insert(from, (now, progress)),
            Message::Anchor(height, anchor) if self.wanted == Some(height) => {
                self.anchors.insert(from, anchor);
            }
            Message::Anchor(..) => {}
        }
    }

    /// Whether a quorum has reported its progress lately.
    pub(super) fn hears_quorum(&self, now: Time) -> bool {
        self.recent(now).count() + 1 >= self.committee.quorum()
    }

    /// Counts the peers that report a running CometBFT.
    pub(super) fn running(&self, now: Time) -> usize {
        self.recent(now).filter(|(_, peer)| peer.runs).count()
    }

    /// Returns a block that a correct peer has committed.
    pub(super) fn committed(&self, now: Time) -> u64 {
        self.trusted_value(now, |peer| peer.committed).unwrap_or(0)
    }

    /// Returns a block below which a correct peer has pruned. While at most f peers have pruned a
    /// block, a correct peer still has it.
    pub(super) fn base(&self, now: Time) -> u64 {
        self.trusted_value(now, |peer| peer.base).unwrap_or(0)
    }

    /// Returns the block after which to rejoin, which is 0 on a chain that has just begun.
    pub(super) fn anchor_height(&self, now: Time) -> Option<u64> {
        Some(self.trusted_value(now, |peer| peer.certified)?.saturating_sub(ANCHOR_DEPTH))
    }

    /// Collects the anchors at this height from now on.
    pub(super) fn want(&mut self, height: Option<u64>) {
        if std::mem::replace(&mut self.wanted, height) != height {
            self.anchors.clear();
        }
    }

    /// Returns the anchor that f + 1 peers sent, so at least one correct peer.
    pub(super) fn anchor(&self) -> Option<&str> {
        let senders = |anchor: &str| self.anchors.values().filter(|it| *it == anchor).count();
        let mut anchors = self.anchors.values().map(String::as_str);
        anchors.find(|anchor| senders(anchor) >= self.committee.one_correct())
    }

    /// Returns the peers that wait for an anchor, each with its height.
    pub(super) fn anchor_requests(&self, now: Time) -> Vec<(ReplicaId, u64)> {
        let asks = |(peer, progress): (_, &Progress)| {
            progress.rejoin.filter(|it| it.lacks_anchor).map(|it| (peer, it.height))
        };
        self.recent(now).filter_map(asks).collect()
    }

    /// Returns the heights at which peers rejoin.
    pub(super) fn rejoin_heights(&self, now: Time) -> BTreeSet<u64> {
        self.recent(now).filter_map(|(_, peer)| Some(peer.rejoin?.height)).collect()
    }

    /// Returns the first block to keep, if this replica's log is certified in block `certified`.
    pub(super) fn retain_height(&self, now: Time, certified: u64, keep_blocks: u64) -> u64 {
        if !self.hears_quorum(now) {
            return 0;
        }
        let wanted = certified.saturating_sub(keep_blocks);
        let needed = |(_, it): (_, &Progress)| it.rejoin.map_or(it.committed, |it| it.height);
        let needed = self.recent(now).map(needed).min().unwrap_or(wanted);
        needed.clamp(wanted.saturating_sub(EXTRA_BLOCKS_MAX), wanted)
    }

    fn recent(&self, now: Time) -> impl Iterator<Item = (ReplicaId, &Progress)> {
        let recent = self.progress.iter().filter(move |(_, (at, _))| now.since(*at) < SILENCE_MAX);
        recent.map(|(peer, (_, progress))| (*peer, progress))
    }

    /// Returns the highest number that f + 1 peers with a running CometBFT reach.
    fn trusted_value(&self, now: Time, number: fn(&Progress) -> u64) -> Option<u64> {
        let running = self.recent(now).filter(|(_, peer)| peer.runs);
        let mut numbers: Vec<u64> = running.map(|(_, peer)| number(peer)).collect();
        numbers.sort_unstable_by(|a, b| b.cmp(a));
        numbers.get(self.committee.f()).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    const NOW: Time = Time(0);

    fn at(committed: u64) -> Progress {
        let base = committed.saturating_sub(10);
        Progress { runs: true, base, committed, certified: committed, rejoin: None }
    }

    fn peers(claims: &[Progress]) -> PeerTable {
        let mut peers = PeerTable::new(Committee::new(4, FaultModel::Bft).unwrap());
        for (peer, claim) in (1..).zip(claims) {
            peers.receive(NOW, ReplicaId(peer), Message::Progress(*claim));
        }
        peers
    }

    #[test]
    fn one_byzantine_peer_can_neither_cause_nor_prevent_a_rejoin() {
        for (byzantine, expected) in [(at(u64::MAX), 51), (at(0), 50)] {
            let peers = peers(&[at(50), at(51), byzantine]);
            assert_eq!((peers.committed(NOW), peers.base(NOW)), (expected, expected - 10));
            assert_eq!(peers.anchor_height(NOW), Some(expected - 3));
        }
        let alone = peers(&[at(u64::MAX), Progress { runs: false, ..at(50) }]);
        assert_eq!((alone.base(NOW), alone.anchor_height(NOW)), (0, None));
    }

    #[test]
    fn an_anchor_counts_when_a_correct_peer_must_have_sent_it() {
        let mut peers = peers(&[]);
        peers.want(Some(7));
        let answers = [(1, 7, "forged"), (1, 7, "forged"), (2, 7, "real"), (3, 8, "real")];
        for (peer, height, anchor) in answers {
            peers.receive(NOW, ReplicaId(peer), Message::Anchor(height, anchor.to_owned()));
            assert_eq!(peers.anchor(), None);
        }
        peers.receive(NOW, ReplicaId(3), Message::Anchor(7, "real".to_owned()));
        assert_eq!(peers.anchor(), Some("real"));
        peers.want(Some(9));
        assert_eq!(peers.anchor(), None);
    }

    #[test]
    fn pruning_waits_for_a_lagging_peer_but_not_forever() {
        let retain = |third| peers(&[at(50_000), at(50_000), third]).retain_height(NOW, 50_000, 8);
        assert_eq!((retain(at(50_000)), retain(at(45_000))), (49_992, 45_000));
        let rejoin = Some(Rejoin { height: 49_000, lacks_anchor: true });
        assert_eq!((retain(Progress { rejoin, ..at(0) }), retain(at(0))), (49_000, 39_992));
    }

    #[test]
    fn nothing_is_pruned_until_a_quorum_reports() {
        let retained = |count, now| peers(&[at(50); 3][..count]).retain_height(now, 50, 8);
        assert_eq!([1, 2, 3].map(|count| retained(count, NOW)), [0, 42, 42]);
        assert_eq!(retained(3, NOW.plus(SILENCE_MAX)), 0);
    }
}

//! Judges a running CometBFT: it works, it waits for something, or it must be replaced.
//!
//! # Rules
//!
//! 1. A CometBFT that neither answers nor asks anything hangs. So does one that gets no block
//!    although a correct peer is ahead.
//! 2. Time does not count while CometBFT waits for its replica. A chain that is idle or lacks a
//!    quorum has no peer ahead, so nothing is replaced there.
//! 3. Each replacement doubles the timeouts, so a slow CometBFT soon gets the time that it needs.

use super::{pool::LIFETIME_BLOCKS, rpc::NodeReport};
use std::time::Duration;

/// After these times without a response, or without a block, CometBFT no longer counts as working.
const UNANSWERED_MAX: Duration = Duration::from_secs(3);
const STALL_SHOWN_AFTER: Duration = Duration::from_secs(10);

/// The first timeout for silence. A start and a missing block may take twice as long.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(15);

/// A longer step means that the replica itself was paused, which says nothing about CometBFT.
const STEP_MAX: Duration = Duration::from_secs(6);

/// A CometBFT that lags more than this would sign envelopes that soon expire.
const LAG_BLOCKS_MAX: u64 = LIFETIME_BLOCKS / 4;

/// The events since the last observation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observation {
    pub(super) elapsed: Duration,
    /// CometBFT's status, if it responded.
    pub(super) report: Option<NodeReport>,
    /// Whether it sent the replica a request, and whether it waits for a response now.
    pub(super) had_request: bool,
    pub(super) waits_for_replica: bool,
    /// The blocks that a correct peer keeps.
    pub(super) peers_base: u64,
    pub(super) peers_committed: u64,
}

/// The watchdog's conclusion from the observations.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Verdict {
    /// Nothing is known yet, or nothing new.
    Unchanged,
    Works,
    /// CometBFT accepts no batches now. The text continues "its CometBFT".
    Waits(String),
    /// It must be replaced. The text continues "it".
    Hangs(String),
    /// The others have pruned its next block.
    Behind,
}

/// The observations of one process.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    timeout: Duration,
    peers_min: usize,
    /// The block after which it rejoins, or 0.
    anchor: u64,
    /// Its last block; `None` until it answers.
    height: Option<u64>,
    unanswered: Duration,
    silent: Duration,
    stalled: Duration,
}

impl Watchdog {
    pub(super) fn new(timeout: Duration, peers_min: usize, anchor: u64) -> Self {
        Self { timeout, peers_min, anchor, ..Self::default() }
    }

    pub(super) fn observe(&mut self, observation: &Observation) -> Verdict {
        let elapsed = observation.elapsed.min(STEP_MAX);
        let count =
            |time: Duration, continues| if continues { time + elapsed } else { Duration::ZERO };
        self.unanswered = count(self.unanswered, observation.report.is_none());
        self.silent = count(self.silent, observation.report.is_none() && !observation.had_request);
        let Some(report) = observation.report else { return self.judge_silence() };
        let height = report.height.max(self.anchor);
        let is_unmoved = self.height.replace(height) == Some(height);
        let lag = observation.peers_committed.saturating_sub(height);
        self.stalled = count(self.stalled, is_unmoved && lag > 0 && !observation.waits_for_replica);
        if observation.peers_base > height.saturating_add(1) {
            Verdict::Behind
        } else if self.stalled >= 2 * self.timeout {
            let seconds = self.stalled.as_secs();
            Verdict::Hangs(format!("got no block for {seconds} s although the others are ahead"))
        } else if report.peers < self.peers_min {
            let (peers, needed) = (report.peers, self.peers_min);
            Verdict::Waits(format!("reaches {peers} of the others, and needs {needed}"))
        } else if self.stalled >= STALL_SHOWN_AFTER {
            Verdict::Waits(format!("gets no block after {height}, although the others have more"))
        } else if report.is_catching_up || lag > LAG_BLOCKS_MAX {
            Verdict::Waits("fetches blocks from the others".to_owned())
        } else {
            Verdict::Works
        }
    }

    fn judge_silence(&self) -> Verdict {
        let has_started = self.height.is_some();
        if self.silent >= if has_started { self.timeout } else { 2 * self.timeout } {
            Verdict::Hangs(format!("did not answer for {} s", self.silent.as_secs()))
        } else if has_started && self.unanswered >= UNANSWERED_MAX {
            Verdict::Waits("does not answer".to_owned())
        } else {
            Verdict::Unchanged
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: Observation = Observation {
        elapsed: Duration::from_secs(1),
        report: None,
        had_request: false,
        waits_for_replica: false,
        peers_base: 0,
        peers_committed: 20,
    };

    fn answers(height: u64, peers: usize) -> Observation {
        Observation { report: Some(NodeReport { peers, is_catching_up: false, height }), ..SILENT }
    }

    fn working(timeout: Duration) -> Watchdog {
        let mut watchdog = Watchdog::new(timeout, 2, 0);
        assert_eq!(watchdog.observe(&answers(20, 3)), Verdict::Works);
        watchdog
    }

    /// Returns after how many equal observations CometBFT is replaced, if within a thousand.
    fn replaced_after(mut watchdog: Watchdog, observation: Observation) -> Option<u32> {
        (1..1_000).find(|_| matches!(watchdog.observe(&observation), Verdict::Hangs(_)))
    }

    #[test]
    fn a_silent_cometbft_first_shows_as_down_and_is_then_replaced() {
        let mut watchdog = working(HANG_TIMEOUT);
        let verdicts = [(); 3].map(|()| watchdog.observe(&SILENT));
        assert!(matches!(verdicts, [Verdict::Unchanged, Verdict::Unchanged, Verdict::Waits(_)]));
        assert_eq!(replaced_after(working(HANG_TIMEOUT), SILENT), Some(15));
        assert_eq!(replaced_after(working(4 * HANG_TIMEOUT), SILENT), Some(60));
        assert_eq!(replaced_after(Watchdog::new(HANG_TIMEOUT, 2, 0), SILENT), Some(30));
    }

    #[test]
    fn a_cometbft_that_answers_but_gets_no_blocks_is_replaced() {
        let stalled = Observation { peers_committed: 21, ..answers(20, 3) };
        assert_eq!(replaced_after(working(HANG_TIMEOUT), stalled), Some(30));
    }

    #[test]
    fn a_cometbft_that_waits_is_never_replaced() {
        let for_replica =
            Observation { had_request: true, waits_for_replica: true, ..answers(10, 3) };
        let replays = Observation { had_request: true, ..SILENT };
        let (idle, without_quorum) = (answers(20, 3), answers(20, 0));
        for observation in [idle, without_quorum, for_replica, replays] {
            assert_eq!(replaced_after(working(HANG_TIMEOUT), observation), None, "{observation:?}");
        }
    }

    #[test]
    fn a_slow_cometbft_is_never_replaced() {
        let mut watchdog = working(HANG_TIMEOUT);
        for second in 0..1_000 {
            let observation = if second % 10 == 0 { answers(20 + second / 20, 3) } else { SILENT };
            let verdict = watchdog.observe(&Observation { peers_committed: 5_000, ..observation });
            assert!(matches!(verdict, Verdict::Waits(_) | Verdict::Unchanged), "{verdict:?}");
        }
    }

    #[test]
    fn a_pause_of_the_replica_is_not_held_against_cometbft() {
        let paused = Observation { elapsed: Duration::from_secs(3_600), ..SILENT };
        assert!(matches!(working(HANG_TIMEOUT).observe(&paused), Verdict::Waits(_)));
    }

    #[test]
    fn cometbft_is_behind_only_when_its_next_block_is_pruned() {
        let verdict = |anchor, height, peers_base| {
            let observation = Observation { peers_base, ..answers(height, 3) };
            Watchdog::new(HANG_TIMEOUT, 2, anchor).observe(&observation)
        };
        assert_eq!((verdict(0, 9, 10), verdict(0, 8, 10)), (Verdict::Works, Verdict::Behind));
        assert_ne!(verdict(9, 0, 10), Verdict::Behind);
    }
}

//! The slots that an engine works on: one window above the stable slot, and one kept below it.

use crate::Stable;
use quorate_types::Slot;

/// When the open large proposals reach this size, the engine takes no further large one.
pub(crate) const OPEN_MEBIBYTES_MAX: u64 = 96;

/// The range of slots that an engine works on.
///
/// ```text
///      lowest kept        stable                 high               highest kept
///  ---------|---------------|----------------------|-----------------------|----->
///           ^ one window    ^ a quorum holds the   ^ this replica votes    ^ it keeps others'
///             for laggards    state here             up to here              votes up to here
/// ```
///
/// `committed` is this replica's own position, anywhere up to the highest kept slot. It is below
/// `stable` when the replica lags by more than a window.
///
/// A certificate says that a quorum *held* the state. After all replicas lose power, none may hold
/// it, and the slots below it need another vote. So `stable` follows what this replica committed.
/// It jumps ahead only when it is more than a window below a slot `known` to be certified, because
/// peers keep no older records. It moves back if the replica then gets the state of a certified
/// slot within a window of `known`. In that case `low` stays where it is for the rest of the view.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    size: u64,
    stable: Stable,
    known: Stable,
    /// A certified slot above `committed`: the next that `stable` is raised to.
    next: Option<Stable>,
    opened_at: Slot,
    committed: Slot,
    /// The value of `reached` when records were last forgotten.
    forgot_at: u64,
    /// Whether a state was installed since then.
    has_installed: bool,
}

impl Window {
    /// A window of `size` slots (at least 1) right above genesis.
    pub(crate) fn new(size: u64) -> Self {
        Self { size: size.max(1), ..Self::default() }
    }

    /// How many slots it spans.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// The slot above which this replica can account for all its votes, with its proof.
    pub(crate) fn stable(&self) -> &Stable {
        &self.stable
    }

    /// The newest slot known to be certified, with its proof.
    pub(crate) fn known(&self) -> &Stable {
        &self.known
    }

    /// The last slot committed without gaps.
    pub(crate) fn committed(&self) -> Slot {
        self.committed
    }

    /// The slot above which this replica votes: the stable slot, or the slot at which the view
    /// began if that is higher.
    pub(crate) fn low(&self) -> Slot {
        self.stable.slot.max(self.opened_at)
    }

    /// The highest slot to vote for.
    pub(crate) fn high(&self) -> Slot {
        Slot(self.low().0.saturating_add(self.size))
    }

    /// Sets the slot above which the current view begins. The view knows nothing about lower slots,
    /// so nobody votes on them.
    pub(crate) fn open_above(&mut self, slot: Slot) {
        self.opened_at = slot;
    }

    /// The highest slot that the engine keeps. Peers may have learned of a later stable slot a
    /// little earlier.
    pub(crate) fn highest_kept(&self) -> Slot {
        // No slot is decided more than a window above a certified one. A replica that has committed
        // further waits for the certificate, which keeps its memory bounded.
        let proven = Slot(self.known.slot.0.saturating_add(self.size));
        let base = self.known.slot.max(self.committed.min(proven));
        Slot(base.0.saturating_add(self.size.saturating_mul(2)))
    }

    /// The lowest slot that the engine keeps: one window below the stable slot, or the first
    /// uncommitted slot if that is lower. Uncommitted slots are kept down to two windows below the
    /// newest certified one. A power loss takes at most one and a half windows from its holders,
    /// and a replica further behind needs a state transfer.
    pub(crate) fn lowest_kept(&self) -> Slot {
        Slot(self.reached().saturating_sub(self.size).saturating_add(1))
    }

    /// The stable slot, but at most one window above the uncommitted slots that are kept.
    fn reached(&self) -> u64 {
        let needed = Slot(self.known.slot.0.saturating_sub(self.size.saturating_mul(2)));
        self.stable.slot.0.min(self.committed.max(needed).0.saturating_add(self.size))
    }

    /// Whether this replica may still vote for the slot: above `low`, up to `high`.
    pub(crate) fn is_open(&self, slot: Slot) -> bool {
        slot > self.low() && slot <= self.high()
    }

    /// Whether the engine still accepts votes or a decision for the slot.
    pub(crate) fn is_known(&self, slot: Slot) -> bool {
        let open = slot > self.stable.slot.min(self.committed) && slot <= self.highest_kept();
        open && slot >= self.lowest_kept()
    }

    /// Whether peers with this `stable` slot no longer keep what a replica at `committed` needs.
    pub(crate) fn needs_state_transfer(&self, committed: Slot, stable: Slot) -> bool {
        committed.0.saturating_add(self.size) < stable.0
    }

    /// Learns of a certified slot. Returns `false` if that changes nothing, or if the certificate
    /// is missing.
    pub(crate) fn learn(&mut self, stable: Stable) -> bool {
        let is_held = stable.slot <= self.committed;
        let is_new = stable.slot > self.known.slot || (stable.slot > self.stable.slot && is_held);
        let jumped = self.stable.slot > self.committed;
        let comes_back =
            jumped && is_held && !self.needs_state_transfer(stable.slot, self.known.slot);
        if !(is_new || comes_back) || stable.certificate.is_none() {
            return false;
        }
        if comes_back {
            // All records above this slot still exist: one window below `known` was kept, and the
            // jump began further down than that.
            self.opened_at = self.low();
            self.stable = stable;
            self.next = Some(self.known.clone());
            return true;
        }
        let first = self.next.as_ref().is_none_or(|next| stable.slot < next.slot);
        if first || stable.slot <= self.committed {
            self.next = Some(stable.clone());
        }
        if stable.slot > self.known.slot {
            self.known = stable;
        }
        true
    }

    /// Raises the stable slot to a certified slot that is committed, or that is beyond this
    /// replica's records. Returns whether it moved.
    pub(crate) fn settle(&mut self) -> bool {
        let before = self.stable.slot;
        if let Some(next) = self.next.take_if(|next| next.slot <= self.committed) {
            self.stable = if self.known.slot <= self.committed { self.known.clone() } else { next };
            self.next = Some(self.known.clone()).filter(|known| known.slot > self.committed);
        }
        if self.needs_state_transfer(self.stable.slot, self.known.slot) {
            self.stable = self.known.clone();
            self.next = None;
        }
        self.stable.slot > before
    }

    /// Notes that this replica holds the state after this slot.
    pub(crate) fn raise_committed(&mut self, slot: Slot) {
        self.committed = self.committed.max(slot);
    }

    /// Notes a state transfer to this slot. With lanes, the log may have lacked committed slots.
    pub(crate) fn install(&mut self, slot: Slot) {
        self.raise_committed(slot);
        self.has_installed = true;
    }

    /// The slot below which records can be dropped, once per half window. Forgetting syncs the log,
    /// which bounds what a power loss takes. So it is also due when there is nothing to drop: at
    /// the start of a chain, and after each state transfer.
    pub(crate) fn forget(&mut self) -> Option<Slot> {
        let step = (self.size / 2).max(1);
        if !self.has_installed && self.reached() < self.forgot_at.saturating_add(step) {
            return None;
        }
        self.forgot_at = self.reached();
        self.has_installed = false;
        Some(self.lowest_kept())
    }
}

/// How many no-ops follow a command of this size: one per MiB if it is larger than a usual batch.
/// This bounds the bytes that a window keeps in memory and in the write-ahead log.
#[must_use]
pub fn padding(bytes: usize) -> u64 {
    u64::try_from(bytes >> 20).ok().filter(|mebibytes| *mebibytes > 2).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::certificate;
    use std::sync::Arc;

    fn stable(slot: u64) -> Stable {
        Stable::certified(Arc::new(certificate(Slot(slot))))
    }

    #[test]
    fn votes_are_cast_within_the_window_and_learnt_within_two() {
        let mut window = Window::new(8);
        assert!(window.is_open(Slot(1)) && window.is_open(Slot(8)) && !window.is_open(Slot(9)));
        assert!(
            !window.is_open(Slot(0)) && window.is_known(Slot(16)) && !window.is_known(Slot(17))
        );
        assert!(window.learn(stable(4)) && !window.settle());
        assert!(window.is_open(Slot(4)), "perhaps nobody holds its state any more");
        window.raise_committed(Slot(4));
        assert!(window.settle());
        assert!(!window.is_open(Slot(4)) && window.is_open(Slot(12)));
        assert!(!window.is_known(Slot(4)));
    }

    #[test]
    fn nothing_is_voted_for_below_where_the_view_began() {
        let mut window = Window::new(8);
        window.open_above(Slot(5));
        assert!(!window.is_open(Slot(5)) && window.is_open(Slot(6)) && window.is_open(Slot(13)));
        assert!(window.is_known(Slot(5)), "a decision can still be learnt");
    }

    #[test]
    fn the_stable_slot_follows_what_is_committed_while_others_run_ahead() {
        let mut window = Window::new(8);
        let mut raised = Vec::new();
        for slot in 1..=20 {
            // The certified slot is always three ahead, and the replica hears only of the newest.
            window.learn(stable(slot + 3));
            window.raise_committed(Slot(slot));
            if window.settle() {
                raised.push(window.stable().slot.0);
            }
        }
        assert_eq!(raised, [4, 7, 10, 13, 16, 19]);
        assert_eq!(window.known().slot, Slot(23));
    }

    #[test]
    fn a_stable_slot_needs_a_proof_and_never_falls() {
        let mut window = Window::new(8);
        window.raise_committed(Slot(5));
        assert!(!window.learn(Stable { slot: Slot(3), certificate: None }) && !window.settle());
        assert!(window.learn(stable(3)) && window.settle());
        assert!(!window.learn(stable(3)) && !window.learn(stable(2)) && !window.settle());
        assert_eq!(window.stable().slot, Slot(3));
    }

    #[test]
    fn records_are_forgotten_half_a_window_at_a_time_and_one_window_late() {
        let mut window = Window::new(8);
        let mut forgotten = Vec::new();
        for slot in 1..=24 {
            window.raise_committed(Slot(slot));
            window.learn(stable(slot));
            window.settle();
            forgotten.extend(window.forget().map(|below| (slot, below.0)));
        }
        assert_eq!(forgotten, [(4, 1), (8, 1), (12, 5), (16, 9), (20, 13), (24, 17)]);
    }

    #[test]
    fn no_vote_is_more_than_one_and_a_half_windows_above_the_synced_log() {
        for (size, stride) in (1..=9).flat_map(|size| (1..=size).map(move |it| (size, it))) {
            let mut window = Window::new(size);
            let mut synced = 0;
            for slot in (1..=4 * size).map(|it| it * stride) {
                window.raise_committed(Slot(slot));
                window.learn(stable(slot));
                window.settle();
                if window.forget().is_some() {
                    synced = slot;
                }
                let unsynced = window.high().0 - synced;
                assert!(2 * unsynced <= 3 * size, "{unsynced} slots at {slot}, window {size}");
            }
        }
    }

    #[test]
    fn the_log_is_synced_when_a_transfer_reaches_the_stable_slot() {
        for (committed, target) in [(0, 9), (0, 100), (100, 100)] {
            let mut window = Window::new(8);
            window.raise_committed(Slot(committed));
            assert!(window.learn(stable(target)) && window.settle() && window.forget().is_some());
            window.install(Slot(target));
            assert_eq!([window.forget(), window.forget()], [Some(Slot(target - 7)), None]);
        }
    }

    #[test]
    fn a_stable_slot_that_nobody_holds_is_given_up_for_one_that_is_held() {
        let mut window = Window::new(8);
        window.learn(stable(10));
        assert!(
            window.settle() && window.stable().slot == Slot(10),
            "the stable slot jumps to a distant certificate"
        );
        window.raise_committed(Slot(9));
        assert!(!window.learn(stable(1)), "more than a window below, records may be gone");
        assert!(window.learn(stable(8)) && !window.settle());
        assert_eq!((window.stable().slot, window.known().slot), (Slot(8), Slot(10)));
        assert!(!window.is_open(Slot(10)), "it promised not to vote there in this view");
        assert!(window.is_open(Slot(18)) && !window.is_open(Slot(19)));
        assert!(window.lowest_kept() <= Slot(9));
        window.open_above(Slot(8));
        assert!(window.is_open(Slot(9)) && window.is_open(Slot(16)) && !window.is_open(Slot(17)));
        window.raise_committed(Slot(10));
        assert!(window.settle() && window.stable().slot == Slot(10));
    }

    #[test]
    fn uncommitted_slots_are_kept_while_others_may_need_them() {
        let mut window = Window::new(8);
        window.raise_committed(Slot(2));
        window.learn(stable(40));
        assert!(
            window.settle() && window.stable().slot == Slot(40),
            "the stable slot jumps beyond the kept records"
        );
        assert_eq!(window.lowest_kept(), Slot(25));
        assert!(!window.is_known(Slot(24)) && window.is_known(Slot(25)));
        window.raise_committed(Slot(30));
        assert_eq!(window.lowest_kept(), Slot(31));
        assert!(!window.is_known(Slot(30)) && window.is_known(Slot(31)));
        assert!(
            window.needs_state_transfer(Slot(2), Slot(40))
                && !window.needs_state_transfer(Slot(32), Slot(40))
        );
    }
}

//! Replicas that lag or wait for a lost state, and how a Byzantine replica can exploit them.

use super::{rig::*, *};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(200);

impl Rig {
    /// Starts the view that this replica waits for, with the others' messages.
    fn opened(&mut self, stable: u64) {
        let view = self.engine.view().0;
        let view_changes: Vec<_> =
            (1..4).map(|by| self.view_change_above(by, view, stable, Vec::new())).collect();
        match self.cluster.committee.primary(View(view)).0 {
            0 => view_changes.into_iter().for_each(|view_change| {
                self.receive(view_change.signer.0, Body::ViewChange(view_change));
            }),
            primary => _ = self.receive(primary, Body::NewView(self.new_view(view, view_changes))),
        }
        assert!(self.engine.state().is_active());
    }

    /// Lets state transfers fail until the replica wants another view.
    fn fail_state_transfers(&mut self) {
        for _ in 0..30 {
            self.pass(Duration::from_secs(1));
            self.handle(Input::Timer(Timer::Status));
        }
    }
}

#[test]
fn a_view_gets_its_full_time_after_failed_state_transfers() {
    let mut rig = Rig::new(4, 0);
    rig.receive(1, Body::Stable(Arc::new(certificate(Slot(1)))));
    rig.fail_state_transfers();
    let mut lasted = Vec::new();
    for view in [1, 2, 3] {
        rig.handle(Input::Change { to: View(view) });
        rig.opened(0);
        // All other replicas are stuck too.
        rig.receive(2, rig.suspicion());
        let mut time = Duration::ZERO;
        while rig.engine.view().0 == view && time < Duration::from_secs(30) {
            rig.pass(TICK);
            time += TICK;
            rig.receive(2, rig.suspicion());
            rig.handle(Input::Timer(Timer::Status));
        }
        lasted.push(time.as_secs());
    }
    assert!(lasted.iter().all(|time| (15..30).contains(time)), "{lasted:?}");
}

/// The timeout after four idle views, as a multiple of the first.
fn timeout_after_idle_views(peer_is_ahead: bool, request_waits: bool) -> u128 {
    let mut rig = Rig::new(4, 0);
    let first = rig.engine.state().progress.timeout();
    for view in 1..=4 {
        if peer_is_ahead {
            rig.receive(2, Body::Status(Status { view: View(100), active: false, ..rig.status() }));
        }
        rig.pass(Duration::from_secs(2));
        if request_waits {
            rig.handle(Input::Suspect);
        }
        rig.handle(Input::Change { to: View(view) });
        rig.opened(0);
    }
    rig.engine.state().progress.timeout().as_millis() / first.as_millis()
}

#[test]
fn idle_views_that_end_for_a_peer_ahead_do_not_lengthen_the_timeout() {
    assert_eq!(timeout_after_idle_views(true, false), 1);
    assert_eq!(timeout_after_idle_views(true, true), 8);
    assert_eq!(timeout_after_idle_views(false, false), 8);
}

#[test]
fn a_lagging_and_a_byzantine_replica_change_no_view_while_others_hold_the_state() {
    let mut rig = Rig::new(4, 0);
    rig.receive(1, Body::Stable(Arc::new(certificate(Slot(100)))));
    for _ in 0..300 {
        rig.pass(TICK);
        for by in [1, 3] {
            let stable = Slot(100);
            let committed = Slot(100);
            rig.receive(by, Body::Status(Status { stable, committed, ..rig.status() }));
        }
        rig.receive(2, rig.suspicion());
        rig.handle(Input::Timer(Timer::Status));
    }
    assert_eq!(rig.engine.view(), View(0), "a state transfer may take long");
}

#[test]
fn the_delay_to_follow_a_peer_doubles_even_if_the_peer_returns_at_once() {
    let mut rig = Rig::new(4, 0);
    let mut waits = Vec::new();
    for _ in 0..3 {
        let view = rig.engine.view();
        let alone = |rig: &Rig| Status { view: view.next(), active: false, ..rig.status() };
        let mut waited = 0;
        while !summary(&rig.handle(Input::Timer(Timer::Status))).contains("Status Status") {
            rig.receive(2, Body::Status(alone(&rig)));
            rig.pass(Duration::from_secs(1));
            waited += 1;
            assert!(waited < 100, "{waits:?}");
        }
        waits.push(waited);
        // The others suspect the primary for the peer. It returns, and suspects too.
        rig.receive(2, rig.suspicion());
        assert_eq!(rig.engine.view(), view.next());
        rig.opened(0);
    }
    assert!(waits.is_sorted_by(|a, b| a * 2 <= b + 2), "{waits:?}");
}

#[test]
fn a_stuck_primary_waits_for_more_view_changes_and_takes_the_lowest() {
    let mut rig = Rig::new(4, 1);
    for slot in 1..=8 {
        rig.receive(2, Body::Decided(rig.decided(0, slot, slot)));
    }
    rig.handle(Input::Stable(stable(8)));
    rig.receive(2, Body::Stable(Arc::new(certificate(Slot(9)))));
    rig.fail_state_transfers();
    rig.handle(Input::Change { to: View(1) });
    let prepared = vec![rig.prepared(0, 9, 9)];
    // The Byzantine replica's message begins at slot 9, whose state nobody holds.
    rig.receive(3, Body::ViewChange(rig.view_change_above(3, 1, 9, Vec::new())));
    let effects = rig.receive(2, Body::ViewChange(rig.view_change_above(2, 1, 8, prepared)));
    assert!(!summary(&effects).contains("NewView"), "one more may come: {}", summary(&effects));
    let effects = rig.receive(0, Body::ViewChange(rig.view_change_above(0, 1, 8, Vec::new())));
    let Some(Body::NewView(new_view)) = sent(&effects).into_iter().next() else { panic!() };
    let chosen = choose(&new_view.view_changes, digest_of::<TestCommand>(None));
    assert_eq!((chosen.stable.slot, chosen.implied), (Slot(8), [(Slot(9), digest(9))].into()));
    // If no more messages arrive, the view starts anyway.
    let mut rig = Rig::new(4, 1);
    rig.receive(2, Body::Stable(Arc::new(certificate(Slot(9)))));
    rig.fail_state_transfers();
    rig.handle(Input::Change { to: View(1) });
    rig.receive(3, Body::ViewChange(rig.view_change_above(3, 1, 9, Vec::new())));
    rig.receive(2, Body::ViewChange(rig.view_change_above(2, 1, 8, Vec::new())));
    rig.pass(Duration::from_secs(2));
    assert!(summary(&rig.handle(Input::Timer(Timer::Status))).contains("NewView(1)"));
}

//! View changes, sections 4.4 and 4.5.2 of the paper.

use super::{rig::*, *};
use std::time::Duration;

fn noop() -> Digest {
    digest_of::<TestCommand>(None)
}

/// A quorum's view-change messages. The first holds these certificates.
fn view_changes(rig: &Rig, view: u64, prepared: Vec<Prepared>) -> Vec<ViewChange> {
    let mut view_changes = vec![rig.view_change(1, view, prepared)];
    view_changes.extend([2, 3].map(|by| rig.view_change(by, view, Vec::new())));
    view_changes
}

#[test]
fn the_highest_view_wins_and_holes_become_no_ops() {
    let rig = Rig::new(4, 1);
    let first = vec![rig.prepared(0, 2, 5), rig.prepared(0, 4, 7)];
    let second = vec![rig.prepared(1, 2, 6), rig.prepared(0, 4, 7)];
    let view_changes = [
        rig.view_change(1, 2, first),
        rig.view_change(2, 2, second),
        rig.view_change(3, 2, Vec::new()),
    ];
    let chosen = choose(&view_changes, noop());
    let slots: Vec<_> = chosen.implied.into_iter().map(|(slot, it)| (slot.0, it)).collect();
    assert_eq!(slots, [(1, noop()), (2, digest(6)), (3, noop()), (4, digest(7))]);
    assert_eq!(chosen.stable, crate::Stable::genesis());
}

#[test]
fn nothing_at_or_below_the_highest_stable_slot_is_proposed_again() {
    let rig = Rig::new(4, 1);
    let view_changes = [
        rig.view_change(1, 2, vec![rig.prepared(0, 2, 5), rig.prepared(0, 4, 7)]),
        rig.view_change_above(2, 2, 3, Vec::new()),
        rig.view_change(3, 2, Vec::new()),
    ];
    let chosen = choose(&view_changes, noop());
    assert_eq!((chosen.stable.slot, chosen.implied), (Slot(3), [(Slot(4), digest(7))].into()));
    let idle = [rig.view_change_above(2, 2, 9, Vec::new())];
    assert!(choose(&idle, noop()).implied.is_empty());
}

#[test]
fn an_invalid_view_change_convicts_its_sender() {
    let rig = Rig::new(4, 0);
    let good = rig.prepared(0, 2, 5);
    let mut thin = good.clone();
    thin.prepares.pop();
    let mut twice = good.clone();
    twice.prepares[1] = twice.prepares[0];
    let mut not_primary = good.clone();
    not_primary.proposal.signer = ReplicaId(3);
    let cases = [
        vec![thin],
        vec![twice],
        vec![not_primary],
        vec![good.clone(), good.clone()],
        vec![rig.prepared(0, 3, 5), good.clone()],
        vec![rig.prepared(2, 2, 5)],
        vec![rig.prepared(0, 33, 5)],
    ];
    for (case, prepared) in cases.into_iter().enumerate() {
        let view_change = rig.view_change(2, 2, prepared);
        assert!(
            !PHASES.is_valid_view_change(&rig.cluster.config(rig.me), &view_change),
            "case {case}"
        );
        assert!(!rig.wants(2, Body::ViewChange(view_change)), "case {case}");
    }
    let below = rig.view_change_above(2, 2, 2, vec![good.clone()]);
    assert!(!PHASES.is_valid_view_change(&rig.cluster.config(rig.me), &below));
    assert!(
        PHASES
            .is_valid_view_change(&rig.cluster.config(rig.me), &rig.view_change(2, 2, vec![good]))
    );
    // The engine refuses it although its signatures are valid.
    let mut rig = rig;
    let doubled = vec![rig.prepared(0, 2, 5), rig.prepared(0, 2, 5)];
    let effects = rig.receive(2, Body::ViewChange(rig.view_change(2, 2, doubled)));
    assert_eq!(summary(&effects), "accuse(r2, malformed)");
}

#[test]
fn a_stable_slot_without_its_certificate_is_refused_by_the_claims() {
    let rig = Rig::new(4, 1);
    for certificate in [None, Some(Arc::new(certificate(Slot(2))))] {
        let mut view_change = rig.view_change_above(2, 1, 3, Vec::new());
        view_change.certificate = certificate;
        let bytes = view_change.statement(&rig.cluster.domain, 0);
        view_change.signature = rig.cluster.key(ReplicaId(2)).sign(&bytes);
        let message = rig.cluster.message(Body::ViewChange(view_change));
        assert!(rig.cluster.verified(ReplicaId(2), message).is_none());
    }
}

#[test]
fn an_invalid_new_view_starts_no_view() {
    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Change { to: View(1) });
    let good = view_changes(&rig, 1, Vec::new());
    let mut other_view = good.clone();
    other_view[2] = rig.view_change(3, 2, Vec::new());
    let mut twice = good.clone();
    twice[2] = twice[1].clone();
    for (case, view_changes) in [good[..2].to_vec(), other_view, twice].into_iter().enumerate() {
        let effects = rig.receive(1, Body::NewView(rig.new_view(1, view_changes)));
        assert_eq!(summary(&effects), "accuse(r1, malformed)", "case {case}");
    }
    let mut not_primary = rig.new_view(1, good.clone());
    not_primary.signer = ReplicaId(2);
    let bytes = not_primary.statement(&rig.cluster.domain, 0);
    not_primary.signature = rig.cluster.key(ReplicaId(2)).sign(&bytes);
    assert!(!rig.wants(2, Body::NewView(not_primary)));
    assert!(summary(&rig.receive(1, Body::NewView(rig.new_view(1, good)))).contains("enter(1)"));
}

#[test]
fn a_new_primary_starts_its_view_with_a_quorum_of_view_changes_and_proposes_again() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 2, 5);
    let certificate = rig.prepared(0, 2, 5);
    let effects = rig.handle(Input::Change { to: View(1) });
    assert_eq!(summary(&effects), "leave(1) write:ViewChange ViewChange(1)");
    assert_eq!(
        summary(&rig.receive(2, Body::ViewChange(rig.view_change(2, 1, vec![certificate])))),
        ""
    );
    let effects = rig.receive(3, Body::ViewChange(rig.view_change(3, 1, Vec::new())));
    let opened = "write:NewView NewView(1) enter(1) judge-again(1) judge-again(2) room(6)";
    assert_eq!(summary(&effects), opened);
    let effects = rig.answer(&effects, true);
    let restarted = "write:Proposal PrePrepare(1) write:Proposal PrePrepare(2)";
    assert_eq!(summary(&effects), restarted);
    let digests: Vec<_> = sent(&effects)
        .into_iter()
        .map(|body| match body {
            Body::PrePrepare(it) => it.vote.header.digest,
            _ => panic!(),
        })
        .collect();
    assert_eq!(digests, [noop(), digest(5)]);
}

#[test]
fn a_new_primary_pulls_a_payload_that_it_lacks() {
    let mut rig = Rig::new(4, 1);
    rig.handle(Input::Change { to: View(1) });
    let certificate = rig.prepared(0, 1, 5);
    rig.receive(2, Body::ViewChange(rig.view_change(2, 1, vec![certificate])));
    let effects = rig.receive(3, Body::ViewChange(rig.view_change(3, 1, Vec::new())));
    assert_eq!(summary(&effects), "write:NewView NewView(1) enter(1) Fetch(1) room(7)");
    let wrong = Payload { slot: Slot(1), command: Arc::new(TestCommand(6)), digest: digest(6) };
    assert_eq!(summary(&rig.receive(2, Body::Payload(wrong))), "");
    let right = Payload { slot: Slot(1), command: Arc::new(TestCommand(5)), digest: digest(5) };
    assert_eq!(summary(&rig.receive(2, Body::Payload(right))), "judge-again(1)");
}

#[test]
fn payloads_are_served_within_a_quota_per_peer() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    let ask = |digest| Body::Fetch(Fetch { slot: Slot(1), digest });
    assert_eq!(summary(&rig.receive(2, ask(digest(5)))), "Payload(1)");
    assert_eq!(summary(&rig.receive(2, ask(digest(6)))), "");
    for _ in 0..100 {
        rig.receive(3, ask(digest(5)));
    }
    assert_eq!(summary(&rig.receive(3, ask(digest(5)))), "", "the quota is spent");
    assert_eq!(
        summary(&rig.receive(2, ask(digest(5)))),
        "Payload(1)",
        "each peer has its own quota"
    );
}

#[test]
fn a_backup_accepts_only_what_the_new_view_implies() {
    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Change { to: View(1) });
    let certificate = rig.prepared(0, 1, 5);
    let new_view = rig.new_view(1, view_changes(&rig, 1, vec![certificate]));
    assert_eq!(summary(&rig.receive(1, Body::NewView(new_view))), "write:NewView enter(1)");
    let body = rig.propose(1, 1, 6);
    assert_eq!(summary(&rig.receive(1, body)), "accuse(r1, malformed) Status");

    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Change { to: View(1) });
    let certificate = rig.prepared(0, 1, 5);
    let new_view = rig.new_view(1, view_changes(&rig, 1, vec![certificate]));
    rig.receive(1, Body::NewView(new_view));
    let body = rig.propose(1, 1, 5);
    let asked = rig.receive(1, body);
    assert_eq!(summary(&asked), "judge-again(1)");
    assert_eq!(summary(&rig.answer(&asked, true)), "write:Proposal Prepare(1)");
    let body = rig.propose(1, 2, 9);
    assert_eq!(
        summary(&rig.receive(1, body)),
        "judge(2)",
        "the primary chooses freely above the implied slots"
    );
}

#[test]
fn a_new_view_moves_the_window_to_its_stable_slot_and_voting_continues() {
    for (h, behind) in
        [(8, ""), (9, " behind(9) write:Stable forget(1) write:Stable write:NewView")]
    {
        let mut rig = Rig::new(4, 0);
        rig.handle(Input::Change { to: View(1) });
        let mut view_changes = view_changes(&rig, 1, Vec::new());
        view_changes[0] = rig.view_change_above(1, 1, h, vec![rig.prepared(0, h + 1, 5)]);
        let effects = rig.receive(1, Body::NewView(rig.new_view(1, view_changes)));
        assert_eq!(summary(&effects), format!("write:NewView enter(1){behind}"));
        assert!(!rig.wants(2, Body::Stable(Arc::new(certificate(Slot(h))))));
        assert_eq!(summary(&rig.accept(1, h + 1, 5)), format!("write:Proposal Prepare({})", h + 1));
        let body = rig.propose(1, h, 5);
        assert_eq!(summary(&rig.receive(1, body)), "", "nobody votes below the view's start");
    }
}

#[test]
fn an_executed_slot_is_voted_for_again_without_a_verdict() {
    let mut rig = Rig::new(4, 0);
    rig.receive(2, Body::Decided(rig.decided(0, 1, 5)));
    rig.handle(Input::Change { to: View(1) });
    let certificate = rig.prepared(0, 1, 5);
    let new_view = rig.new_view(1, view_changes(&rig, 1, vec![certificate]));
    rig.receive(1, Body::NewView(new_view));
    let body = rig.propose(1, 1, 5);
    assert_eq!(summary(&rig.receive(1, body)), "write:Proposal Prepare(1)");
    for by in [2, 3] {
        rig.receive(by, rig.prepare(by, 1, 1, 5));
    }
    assert!(
        rig.records
            .iter()
            .any(|it| matches!(it, Record::Prepared(it) if it.header.view == View(1)))
    );
}

#[test]
fn nothing_is_voted_for_in_a_view_that_was_left() {
    let mut rig = Rig::new(4, 1);
    let body = rig.propose(0, 1, 5);
    let asked = rig.receive(0, body);
    rig.accept(0, 2, 6);
    rig.handle(Input::Change { to: View(2) });
    assert_eq!(summary(&rig.answer(&asked, true)), "");
    for by in [2, 3] {
        assert_eq!(summary(&rig.receive(by, rig.prepare(by, 0, 2, 6))), "");
    }
    let body = rig.propose(0, 3, 7);
    assert_eq!(summary(&rig.receive(0, body)), "");
    assert_eq!(
        summary(&rig.handle(Input::Change { to: View(1) })),
        "",
        "the window does not move back"
    );
}

#[test]
fn votes_that_come_before_their_new_view_are_counted_when_it_comes() {
    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Change { to: View(1) });
    let body = rig.propose(1, 1, 5);
    assert_eq!(summary(&rig.receive(1, body)), "");
    for by in [2, 3] {
        assert_eq!(summary(&rig.receive(by, rig.prepare(by, 1, 1, 5))), "");
    }
    let new_view = rig.new_view(1, view_changes(&rig, 1, Vec::new()));
    let asked = rig.receive(1, Body::NewView(new_view));
    assert_eq!(summary(&asked), "write:NewView enter(1) judge(1)");
    let effects = rig.answer(&asked, true);
    assert_eq!(summary(&effects), "write:Proposal Prepare(1) write:Prepared Commit(1)");
}

#[test]
fn early_votes_are_kept_within_a_quota_and_of_one_view() {
    let mut rig = Rig::new(4, 0);
    for slot in 1..=32 {
        rig.receive(2, rig.prepare(2, 1, slot, 5));
    }
    assert!(!rig.wants(2, rig.prepare(2, 1, 33, 5)));
    assert!(rig.wants(3, rig.prepare(3, 1, 33, 5)), "each peer has its own quota");
    assert!(rig.wants(2, rig.prepare(2, 3, 1, 5)), "a newer view replaces the older");
    rig.receive(2, rig.prepare(2, 3, 1, 5));
    assert!(!rig.wants(2, rig.prepare(2, 1, 1, 5)));
}

#[test]
fn one_suspicious_replica_keeps_its_vote_and_two_of_four_leave() {
    let mut rig = Rig::new(4, 1);
    assert_eq!(summary(&rig.handle(Input::Suspect)), "Status");
    let effects = rig.accept(0, 1, 5);
    assert_eq!(summary(&effects), "write:Proposal Prepare(1)", "it still votes");
    let effects = rig.receive(2, rig.suspicion());
    assert_eq!(summary(&effects), "leave(1) write:ViewChange ViewChange(1)");
}

#[test]
fn suspicions_of_f_plus_one_others_are_followed_and_old_ones_are_not() {
    let mut rig = Rig::new(4, 1);
    assert_eq!(summary(&rig.receive(2, rig.suspicion())), "");
    rig.pass(Duration::from_secs(5));
    assert_eq!(summary(&rig.receive(3, rig.suspicion())), "", "the first one is withdrawn by now");
    let effects = rig.receive(2, rig.suspicion());
    assert_eq!(summary(&effects), "leave(1) write:ViewChange ViewChange(1)");
}

#[test]
fn f_plus_one_view_changes_for_higher_views_are_joined_at_the_lowest() {
    let mut rig = Rig::new(4, 0);
    assert_eq!(summary(&rig.receive(2, Body::ViewChange(rig.view_change(2, 7, Vec::new())))), "");
    let effects = rig.receive(3, Body::ViewChange(rig.view_change(3, 3, Vec::new())));
    assert_eq!(summary(&effects), "leave(3) write:ViewChange ViewChange(3) room(0)");
}

#[test]
fn the_next_primarys_timeout_starts_when_a_quorum_has_left() {
    let progress = |effects: &Effects| {
        effects.iter().find_map(|effect| match effect {
            Effect::Timer { timer: Timer::Progress, after } => *after,
            _ => None,
        })
    };
    let mut rig = Rig::new(4, 0);
    let effects = rig.handle(Input::Change { to: View(1) });
    assert_eq!(progress(&effects), None);
    rig.receive(2, Body::ViewChange(rig.view_change(2, 1, Vec::new())));
    let mut waits = Vec::new();
    for view in 1..=3 {
        let effects = rig.receive(3, Body::ViewChange(rig.view_change(3, view, Vec::new())));
        let wait = progress(&effects).unwrap();
        waits.push(wait.as_secs());
        rig.pass(wait);
        let effects = rig.handle(Input::Timer(Timer::Progress));
        let to = view + 1;
        assert_eq!(summary(&effects), format!("leave({to}) write:ViewChange ViewChange({to})"));
        let next = Body::ViewChange(rig.view_change(2, view + 1, Vec::new()));
        assert_eq!(progress(&rig.receive(2, next)), None);
    }
    assert_eq!(waits, [1, 2, 4], "the timeout doubles with each view that fails");
}

#[test]
fn the_progress_timer_suspects_only_while_a_known_proposal_is_not_committed() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    rig.pass(Duration::from_millis(900));
    rig.receive(2, Body::Decided(rig.decided(0, 1, 5)));
    rig.accept(0, 2, 6);
    rig.pass(Duration::from_millis(900));
    assert_eq!(
        summary(&rig.handle(Input::Timer(Timer::Progress))),
        "",
        "something was committed since"
    );
    rig.pass(Duration::from_millis(200));
    assert_eq!(summary(&rig.handle(Input::Timer(Timer::Progress))), "Status");
    rig.receive(2, Body::Decided(rig.decided(0, 2, 6)));
    rig.pass(Duration::from_secs(20));
    assert_eq!(
        summary(&rig.handle(Input::Timer(Timer::Progress))),
        "",
        "an idle replica suspects nobody"
    );
}

#[test]
fn slots_below_a_lost_certified_state_are_voted_on_again() {
    let mut rig = Rig::new(4, 0);
    rig.accept_own(1, 5);
    rig.receive(1, rig.prepare(1, 0, 1, 5));
    rig.receive(2, rig.prepare(2, 0, 1, 5));
    rig.handle(Input::Stable(stable(1)));
    // A power failure loses the state after slot 1, but not the votes.
    rig.restart();
    rig.receive(1, Body::Stable(Arc::new(certificate(Slot(1)))));
    let mut output = Vec::new();
    for _ in 0..30 {
        rig.pass(Duration::from_secs(1));
        output.extend(sent(&rig.handle(Input::Timer(Timer::Status))));
    }
    let suspects = |body: &Body<TestCommand>| matches!(body, Body::Status(it) if it.suspects);
    assert!(output.iter().any(suspects), "its state transfers fail, so it wants another view");
    let effects = rig.handle(Input::Change { to: View(1) });
    let Some(Body::ViewChange(view_change)) = sent(&effects).into_iter().next() else { panic!() };
    assert_eq!((view_change.stable, view_change.prepared.len()), (Slot(0), 1));
    // The others lost it too, so the slot is proposed and decided again.
    let new_view = rig.new_view(1, view_changes(&rig, 1, view_change.prepared));
    rig.receive(1, Body::NewView(new_view));
    let body = rig.propose(1, 1, 5);
    let asked = rig.receive(1, body);
    rig.answer(&asked, true);
    for by in [2, 3] {
        rig.receive(by, rig.prepare(by, 1, 1, 5));
    }
    rig.receive(2, rig.commit(2, 1, 1, 5));
    let effects = rig.receive(3, rig.commit(3, 1, 1, 5));
    assert_eq!(commits(&effects), [(1, Some(5))]);
}

#[test]
fn nothing_is_voted_for_below_the_start_of_the_view() {
    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Change { to: View(1) });
    let mut known = view_changes(&rig, 1, Vec::new());
    known[2] = rig.view_change_above(3, 1, 3, Vec::new());
    let new_view = rig.new_view(1, known);
    assert!(summary(&rig.receive(1, Body::NewView(new_view))).contains("enter(1)"));
    let body = rig.propose(1, 2, 6);
    assert_eq!(summary(&rig.receive(1, body)), "", "slot 2 was decided in an earlier view");
    let body = rig.propose(1, 4, 6);
    assert_eq!(summary(&rig.receive(1, body)), "judge(4)");
}

#[test]
fn a_view_change_counts_as_a_suspicion() {
    let mut rig = Rig::new(4, 0);
    rig.receive(2, Body::ViewChange(rig.view_change(2, 1, Vec::new())));
    assert_eq!(rig.engine.view(), View(0), "one may be a Byzantine replica");
    assert_eq!(
        summary(&rig.handle(Input::Suspect)),
        "Status leave(1) write:ViewChange ViewChange(1) room(0)"
    );
}

#[test]
fn a_replica_that_left_alone_is_followed_after_a_delay_that_doubles() {
    let mut rig = Rig::new(4, 0);
    let status = |rig: &Rig, view, active| Status { view: View(view), active, ..rig.status() };
    // A Byzantine replica always moves one view ahead, and never enters it.
    let mut waits = Vec::new();
    for round in 0..3 {
        let view = rig.engine.view().0;
        let mut waited = 0;
        loop {
            let alone = status(&rig, view + 1, false);
            rig.receive(2, Body::Status(alone));
            let effects = summary(&rig.handle(Input::Timer(Timer::Status)));
            let next = Body::ViewChange(rig.view_change(2, view + 1, Vec::new()));
            rig.receive(2, next);
            if rig.engine.view().0 > view {
                assert!(effects.contains("Status"), "it says that it suspects: {effects}");
                break;
            }
            rig.pass(Duration::from_secs(1));
            waited += 1;
            assert!(waited < 100, "round {round}");
        }
        waits.push(waited);
        let view = rig.engine.view().0;
        let others = vec![
            rig.view_change(1, view, Vec::new()),
            rig.view_change(2, view, Vec::new()),
            rig.view_change(3, view, Vec::new()),
        ];
        let primary = rig.cluster.committee.primary(View(view)).0;
        if primary == 0 {
            break;
        }
        rig.receive(primary, Body::NewView(rig.new_view(view, others)));
        assert!(rig.engine.state().is_active());
    }
    assert_eq!(waits, [8, 16, 32]);
}

#[test]
fn a_replica_stops_when_it_sees_an_own_vote_that_its_records_lack() {
    let forgot = "accuse(r0, forgot-own-vote)";
    // A decision contains its own Commit.
    let mut rig = Rig::new(4, 0);
    let all = rig.cluster.committee.replicas();
    let decided = rig.decided_by(all, 0, 1, 5);
    assert_eq!(summary(&rig.receive(2, Body::Decided(decided))), format!("{forgot} room(0)"));
    assert_eq!(
        summary(&rig.handle(Input::Propose(TestCommand(1)))),
        "returned(1)",
        "a halted engine does nothing"
    );
    // A NewView contains its own ViewChange.
    let mut rig = Rig::new(4, 0);
    let mut known = view_changes(&rig, 1, Vec::new());
    known[2] = rig.view_change(0, 1, Vec::new());
    let new_view = Body::NewView(rig.new_view(1, known));
    assert_eq!(summary(&rig.receive(1, new_view.clone())), format!("{forgot} room(0)"));
    // A vote that is in its records has no effect.
    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Change { to: View(1) });
    assert!(summary(&rig.receive(1, new_view)).contains("enter(1)"));
}

#[test]
fn a_primary_that_leaves_its_view_returns_its_unsent_commands() {
    let mut rig = Rig::new(4, 0);
    let asked = rig.handle(Input::Propose(TestCommand(1)));
    rig.answer(&asked, true);
    rig.handle(Input::Propose(TestCommand(2)));
    let effects = rig.handle(Input::Change { to: View(1) });
    assert_eq!(summary(&effects), "leave(1) returned(2) write:ViewChange ViewChange(1) room(0)");
}

#[test]
fn a_restart_resumes_the_view_change() {
    let mut rig = Rig::new(4, 0);
    rig.accept_own(1, 5);
    rig.receive(1, rig.prepare(1, 0, 1, 5));
    rig.receive(2, rig.prepare(2, 0, 1, 5));
    rig.handle(Input::Change { to: View(1) });
    let effects = rig.restart();
    assert_eq!(summary(&effects), "leave(1) ViewChange(1) Status room(0)");
    let [Body::ViewChange(view_change), _] = &sent(&effects)[..] else { panic!() };
    assert_eq!(view_change.prepared.len(), 1, "what it had prepared is still reported");
    let new_view = rig.new_view(1, view_changes(&rig, 1, view_change.prepared.clone()));
    rig.receive(1, Body::NewView(new_view));
    let effects = rig.restart();
    assert_eq!(summary(&effects), "enter(1) Status room(0)");
    let body = rig.propose(1, 1, 6);
    assert!(
        summary(&rig.receive(1, body)).starts_with("accuse(r1, malformed)"),
        "the replica remembers what the view implies"
    );
}

impl Rig {
    fn accept_own(&mut self, slot: u64, command: u64) {
        let asked = self.handle(Input::Propose(TestCommand(command)));
        assert!(summary(&asked).starts_with(&format!("judge({slot})")));
        self.answer(&asked, true);
    }
}

#[test]
fn a_restarted_primary_repeats_its_proposals_fills_holes_and_continues() {
    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Propose(TestCommand(5)));
    let asked = rig.handle(Input::Propose(TestCommand(6)));
    rig.answer(&asked, true);
    let effects = rig.restart();
    assert_eq!(summary(&effects), "enter(0) judge(2) Status judge(1) room(6)");
    let effects = rig.answer(&effects, true);
    assert_eq!(
        summary(&effects),
        "write:Proposal PrePrepare(1)",
        "slot 1 was never seen by anyone"
    );
    let mut status = rig.status();
    status.stages = vec![Stage::Proposed];
    let effects = rig.receive(1, Body::Status(status));
    assert_eq!(summary(&effects), "PrePrepare(2)");
}

#[test]
fn after_forgetting_the_view_is_still_known() {
    let mut rig = Rig::new(4, 0);
    rig.handle(Input::Change { to: View(1) });
    let new_view = rig.new_view(1, view_changes(&rig, 1, Vec::new()));
    rig.receive(1, Body::NewView(new_view));
    for slot in 1..=12 {
        rig.receive(2, Body::Decided(rig.decided(1, slot, slot)));
    }
    rig.handle(Input::Stable(stable(8)));
    assert_eq!(summary(&rig.handle(Input::Stable(stable(11)))), "");
    let effects = rig.handle(Input::Stable(stable(12)));
    assert_eq!(summary(&effects), "write:Stable forget(5) write:Stable write:NewView");
    // Only what was written after the Forget is left.
    let kept = rig.records.split_off(rig.records.len() - 2);
    rig.records = kept;
    assert!(summary(&rig.restart()).starts_with("enter(1)"));
    let body = rig.propose(1, 12, 9);
    assert_eq!(
        summary(&rig.receive(1, body)),
        "",
        "it does not vote below where it may have voted"
    );
}

#[test]
fn a_crash_at_any_step_of_a_view_change_costs_neither_safety_nor_progress() {
    for replica in [1, 2] {
        for steps in 0..90 {
            let mut network = Network::new(MacCluster::new(4), steps, Conditions::RELIABLE);
            network.submit(0..6);
            network.run_for(Duration::from_millis(3));
            network.crash(ReplicaId(0));
            let all = network.subject.committee.replicas();
            all.for_each(|replica| network.feed(replica, Input::Suspect));
            network.step(usize::try_from(steps).unwrap());
            network.crash(ReplicaId(replica));
            network.start(ReplicaId(replica));
            network.submit(6..8);
            let done = network
                .run_until(Duration::from_secs(60), |it| it.is_served() && it.is_caught_up());
            assert!(done, "r{replica} crashed after {steps} steps");
            network.start(ReplicaId(0));
            assert!(network.run_until(Duration::from_secs(60), |it| it.is_caught_up()));
        }
    }
}

/// Without the back-off, repeated view-change and new-view messages fill a slow link for longer
/// than a view lasts.
#[test]
fn a_replica_that_missed_the_new_view_gets_it_again() {
    let mut rig = Rig::new(4, 1);
    let certificate = Vec::new();
    rig.handle(Input::Change { to: View(1) });
    for by in [2, 3] {
        rig.receive(by, Body::ViewChange(rig.view_change(by, 1, certificate.clone())));
    }
    let late = Body::Status(Status { view: View(0), ..rig.status() });
    assert_eq!(summary(&rig.receive(0, late.clone())), "", "the first may be on its way");
    let pause = rig.engine.state().progress.timeout() / 2;
    let copies = [(); 12].map(|()| {
        rig.pass(pause);
        summary(&rig.receive(0, late.clone()))
    });
    assert_eq!(copies[..2], ["NewView(1)"; 2]);
    assert!(copies.contains(&String::new()), "the delay doubles each time");
    assert_eq!(rig.engine.view(), View(1));
}

//! Tests of a Byzantine replica that misuses its counter, and of lost counters.

use super::*;
use history::HistoryRules;
use quorate_crypto::counter::{self, CounterOperation};

const LONG: Duration = Duration::from_secs(60);

/// Three replicas in view 3, which r0 leads. They use the cluster's counters.
pub(super) struct Fixture {
    pub(super) cluster: Counters,
    pub(super) rules: HistoryRules,
    pub(super) base: Arc<Established>,
}

fn at(view: u64, slot: u64) -> CounterValue {
    CounterValue { view: View(view), slot: Slot(slot) }
}

impl Fixture {
    pub(super) fn new() -> Self {
        Self::of(3)
    }

    pub(super) fn of(replicas: u16) -> Self {
        let cluster = Counters::new(replicas);
        let committee = cluster.committee;
        let noop = digest_of::<TestCommand>(None);
        let rules = HistoryRules { instance: 0, committee, window: 8, noop, first: None };
        let keys: Vec<_> =
            cluster.counters.lock().unwrap().iter().map(|(it, _)| Some(it.key())).collect();
        let summary = ViewSummary {
            view: View(3),
            stable: Slot(0),
            implied: Vec::new(),
            keys,
            since: View(3),
            all: true,
        };
        let base = Arc::new(Self::established(&cluster, summary));
        let fixture = Self { cluster, rules, base };
        for replica in 0..replicas {
            fixture.moved(replica, 3, 0);
        }
        fixture
    }

    fn established(cluster: &Counters, summary: ViewSummary) -> Established {
        let view = summary.view;
        let digest = summary.digest();
        let ack = |signer| {
            let ack = Ack::sign(&cluster.domain, 0, view, digest, signer, &cluster.key(signer));
            Ballot { signer, signature: ack.signature }
        };
        let acks = cluster.committee.replicas().map(ack).collect();
        Established { summary, certificate: None, acks }
    }

    pub(super) fn moved(&self, replica: u16, view: u64, slot: u64) -> CounterMove {
        let request = move_request(0, at(view, slot));
        let certified = self.cluster.attest(ReplicaId(replica), &request).unwrap();
        CounterMove { from: certified.old, to: View(view), signature: certified.signature }
    }

    pub(super) fn votes(&self, replica: u16, slot: u64, command: u64) -> Ballot {
        let digest = digest_of(Some(&TestCommand(command)));
        let header = Header { view: View(3), slot: Slot(slot), digest };
        let request = vote_request(0, header);
        let certified = self.cluster.attest(ReplicaId(replica), &request).unwrap();
        Ballot { signer: ReplicaId(replica), signature: certified.signature }
    }

    pub(super) fn view_change(
        &self,
        replica: u16,
        view: u64,
        moves: Vec<CounterMove>,
        entries: Vec<Prepared>,
    ) -> Arc<HybsterViewChange> {
        let signer = ReplicaId(replica);
        let mut view_change = HybsterViewChange {
            view: View(view),
            stable: Slot(0),
            certificate: None,
            entries,
            key: self.cluster.counters.lock().unwrap()[usize::from(replica)].0.key(),
            endorsement: None,
            base: Some(Arc::clone(&self.base)),
            moves,
            pending_keys: Vec::new(),
            signer,
            signature: Signature([0; 64]),
        };
        let bytes = view_change.statement(&self.cluster.domain, 0);
        view_change.signature = self.cluster.key(signer).sign(&bytes);
        Arc::new(view_change)
    }

    fn check(
        &self,
        view: u64,
        view_changes: &[&Arc<HybsterViewChange>],
    ) -> Option<history::CheckedNewView> {
        self.rules.check_new_view(&self.new_view(view, view_changes))
    }

    pub(super) fn new_view(
        &self,
        view: u64,
        view_changes: &[&Arc<HybsterViewChange>],
    ) -> HybsterNewView {
        let signer = self.cluster.committee.primary(View(view));
        let view_changes: Vec<_> =
            view_changes.iter().map(|view_change| Arc::clone(view_change)).collect();
        let mut new_view = HybsterNewView {
            view: View(view),
            view_changes,
            signer,
            signature: Signature([0; 64]),
        };
        let bytes = new_view.statement(&self.cluster.domain, 0);
        new_view.signature = self.cluster.key(signer).sign(&bytes);
        let mut claims = Vec::new();
        new_view.claims(&self.cluster.domain, 0, &mut claims);
        assert!(self.cluster.holds(&claims), "the story itself is wrong");
        new_view
    }
}

/// r0 and r1 commit in view 3, and nobody learns of view 4. r0 moves its counter forward. Then r0
/// and r2, which was offline, claim that nothing happened.
#[test]
fn a_commit_survives_views_that_were_skipped() {
    let fixture = Fixture::new();
    let proposal = fixture.votes(0, 1, 7);
    fixture.votes(1, 1, 7);
    let first = fixture.moved(0, 4, 0);
    let second = fixture.moved(0, 5, 0);
    let away = fixture.view_change(2, 5, vec![fixture.moved(2, 5, 0)], Vec::new());
    assert!(away.is_complete(), "r2 certified nothing, and can prove that");
    let incomplete = [
        fixture.view_change(0, 5, vec![first, second], Vec::new()),
        fixture.view_change(0, 5, vec![second], Vec::new()),
        fixture.view_change(0, 5, vec![first], Vec::new()),
        fixture.view_change(0, 5, Vec::new(), Vec::new()),
    ];
    for (at, message) in incomplete.iter().enumerate() {
        assert!(!message.is_complete(), "forgery {at}");
        assert_eq!(fixture.check(5, &[message, &away]), None, "forgery {at}");
    }
    let digest = digest_of(Some(&TestCommand(7)));
    let header = Header { view: View(3), slot: Slot(1), digest };
    let entry = Prepared { header, proposal, prepares: Vec::new() };
    let truth = fixture.view_change(0, 5, vec![first, second], vec![entry]);
    let checked = fixture.check(5, &[&truth, &away]).unwrap();
    assert_eq!(checked.summary.implied, [digest]);
    assert!(checked.summary.keys == fixture.base.summary.keys && !checked.summary.all);
}

#[test]
fn new_keys_need_view_changes_and_acknowledgements_from_all() {
    let fixture = Fixture::new();
    let moves: Vec<_> = (0..3).map(|replica| fixture.moved(replica, 4, 0)).collect();
    fixture.cluster.restart_counter(ReplicaId(2));
    let view_change = |replica: u16| {
        let link = moves[usize::from(replica)];
        fixture.view_change(
            replica,
            4,
            if replica == 2 { Vec::new() } else { vec![link] },
            Vec::new(),
        )
    };
    let view_changes = [view_change(0), view_change(1), view_change(2)];
    let without = fixture.check(4, &[&view_changes[0], &view_changes[1]]).unwrap();
    assert_eq!(
        without.summary.keys, fixture.base.summary.keys,
        "two replicas continue without the third"
    );
    assert_eq!(fixture.check(4, &[&view_changes[0], &view_changes[2]]), None);
    let checked =
        fixture.check(4, &[&view_changes[0], &view_changes[1], &view_changes[2]]).unwrap();
    assert!(checked.summary.all && checked.summary.key(ReplicaId(2)) == Some(view_changes[2].key));
    let mut established = Fixture::established(&fixture.cluster, checked.summary);
    assert!(fixture.rules.is_established(&established));
    established.acks.pop();
    assert!(!fixture.rules.is_established(&established));
}

/// r2's old counter runs beside its new one. A replica that acknowledged the new key trusts neither
/// until it learns whether all others did.
#[test]
fn an_old_counter_is_useless_beside_its_successor() {
    let fixture = Fixture::new();
    let old = fixture.view_change(2, 5, vec![fixture.moved(2, 5, 0)], Vec::new());
    let known = fixture.view_change(0, 5, vec![fixture.moved(0, 5, 0)], Vec::new());
    assert!(fixture.check(5, &[&known, &old]).is_some());
    let mut with_pending_key = HybsterViewChange::clone(&known);
    fixture.cluster.restart_counter(ReplicaId(2));
    with_pending_key.pending_keys =
        vec![fixture.view_change(2, 4, Vec::new(), Vec::new()).announcement()];
    with_pending_key.signature = fixture
        .cluster
        .key(ReplicaId(0))
        .sign(&with_pending_key.statement(&fixture.cluster.domain, 0));
    let with_pending_key = Arc::new(with_pending_key);
    assert_eq!(fixture.check(5, &[&with_pending_key, &old]), None);
    let other = fixture.view_change(1, 5, vec![fixture.moved(1, 5, 0)], Vec::new());
    let checked = fixture.check(5, &[&with_pending_key, &other]).unwrap();
    assert_eq!(checked.summary.key(ReplicaId(2)), None, "it votes in no view before all agree");
}

#[test]
fn a_restarted_counter_votes_again_and_the_others_continue_meanwhile() {
    for seed in 0..8 {
        let mut network = Network::new(Counters::new(3), seed, Conditions::RELIABLE);
        network.submit(0..10);
        assert!(network.run_until(LONG, |it| it.is_served() && it.is_caught_up()));
        network.crash(ReplicaId(2));
        network.subject.restart_counter(ReplicaId(2));
        network.submit(10..20);
        assert!(network.run_until(LONG, Network::is_served), "two of three are enough");
        network.start(ReplicaId(2));
        network.submit(20..30);
        assert!(network.run_until(LONG, |it| it.is_served() && it.is_caught_up()));
        network.run_for(LONG);
        // One of the others is down, so the cluster needs its vote.
        network.crash(ReplicaId(0));
        network.submit(30..40);
        assert!(network.run_until(LONG, Network::is_served), "seed {seed}: r2 does not vote");
    }
}

#[test]
fn after_all_counters_restart_ordering_waits_for_all_replicas() {
    for seed in 0..8 {
        let mut network = Network::new(Counters::new(3), seed, Conditions::RELIABLE);
        network.submit(0..10);
        assert!(network.run_until(LONG, |it| it.is_served() && it.is_caught_up()));
        for replica in (0..3).map(ReplicaId) {
            network.crash(replica);
            network.subject.restart_counter(replica);
        }
        (0..2).for_each(|replica| network.start(ReplicaId(replica)));
        network.submit(10..12);
        network.run_for(LONG);
        assert!(!network.is_served(), "seed {seed}: r2 may know of a commit");
        network.start(ReplicaId(2));
        let done = network.run_until(LONG * 3, |it| it.is_served() && it.is_caught_up());
        assert!(done, "seed {seed}: all replicas are up, but nothing is ordered");
    }
}

#[test]
fn a_counter_certifies_one_vote_per_view_and_slot() {
    let fixture = Fixture::new();
    fixture.votes(1, 1, 7);
    let digest = digest_of(Some(&TestCommand(8)));
    let header = Header { view: View(3), slot: Slot(1), digest };
    let request = vote_request(0, header);
    assert_eq!(request.operation, CounterOperation::Share);
    let refused = counter::CounterError::Refused { at: at(3, 1) };
    assert_eq!(fixture.cluster.attest(ReplicaId(1), &request), Err(refused));
}

/// It learned only later that view 3 was established, and never voted there.
#[test]
fn a_replica_that_skipped_an_established_view_can_use_it_as_its_base() {
    let fixture = Fixture::new();
    fixture.cluster.restart_counter(ReplicaId(1));
    let mut base = Established::clone(&fixture.base);
    base.summary.keys[1] = Some(fixture.cluster.counters.lock().unwrap()[1].0.key());
    let named = fixture.moved(1, 5, 0);
    assert_eq!(named.from, at(0, 0));
    let mut view_change =
        HybsterViewChange::clone(&fixture.view_change(1, 5, vec![named], Vec::new()));
    assert!(!view_change.is_complete(), "the old view knows another counter");
    view_change.base = Some(Arc::new(base));
    assert!(view_change.is_complete());
    view_change.moves[0].from = at(4, 0);
    assert!(!view_change.is_complete(), "the message omits view 3");
}

#[test]
fn a_decision_does_not_pass_for_a_proposal_that_needs_no_certificate() {
    let fixture = Fixture::new();
    let unsigned = |signer| Ballot { signer: ReplicaId(signer), signature: UNSIGNED };
    let header = Header { view: View(3), slot: Slot(1), digest: fixture.rules.noop };
    let verifies = |prepares| {
        let entry = Prepared { header, proposal: unsigned(0), prepares };
        let body = Body::HybsterViewChange(fixture.view_change(0, 4, Vec::new(), vec![entry]));
        fixture.cluster.verify(ReplicaId(0), Message { instance: 0, body }).is_some()
    };
    assert!(verifies(Vec::new()) && !verifies(vec![unsigned(1)]));
}

#[test]
fn nobody_can_announce_another_key_for_a_running_counter() {
    let fixture = Fixture::new();
    let output = fixture.view_change(2, 4, Vec::new(), Vec::new()).announcement();
    let [first, second] =
        [0, 1].map(|it| fixture.view_change(it, 5, vec![fixture.moved(it, 5, 0)], vec![]));
    let with_pending_key = |pending_key| {
        let mut view_change = HybsterViewChange {
            pending_keys: vec![pending_key],
            ..HybsterViewChange::clone(&first)
        };
        let bytes = view_change.statement(&fixture.cluster.domain, 0);
        view_change.signature = fixture.cluster.key(view_change.signer).sign(&bytes);
        Arc::new(view_change)
    };
    let checked = fixture.check(5, &[&with_pending_key(output), &second]).unwrap();
    assert_eq!(checked.summary.keys, fixture.base.summary.keys);
    let body = Body::HybsterViewChange(with_pending_key(KeyAnnouncement {
        key: PublicKey([9; 32]),
        ..output
    }));
    assert!(fixture.cluster.verify(ReplicaId(0), Message { instance: 0, body }).is_none());
}

#[test]
fn a_key_that_no_counter_made_does_not_pass_for_a_restart() {
    let mut fixture = Fixture::new();
    let identities = [10, 11, 12].map(|byte| PublicKey([byte; 32]));
    fixture.cluster.domain = fixture.cluster.domain.clone().with_identities(&identities);
    let cluster = &fixture.cluster;
    let plain = fixture.view_change(0, 4, Vec::new(), Vec::new());
    let by =
        |identity| Some(cluster.keyring.mac_by(identity, &cluster.domain.endorsement(&plain.key)));
    let verifies = |key, endorsement| {
        let mut view_change =
            HybsterViewChange { key, endorsement, ..HybsterViewChange::clone(&plain) };
        view_change.signature =
            cluster.key(view_change.signer).sign(&view_change.statement(&cluster.domain, 0));
        let body = Body::HybsterViewChange(Arc::new(view_change));
        cluster.verify(ReplicaId(0), Message { instance: 0, body }).is_some()
    };
    assert!(verifies(plain.key, by(&identities[0])));
    assert!(!verifies(plain.key, by(&identities[1])) && !verifies(plain.key, None));
    assert!(!verifies(PublicKey([9; 32]), by(&identities[0])));
}

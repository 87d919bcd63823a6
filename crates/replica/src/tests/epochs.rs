//! The request that ends an epoch.

use super::*;
use crate::{
    epochs::{Approval, ApprovalKind, Approvals, EpochRules},
    was_called,
};
use quorate_proof::{
    ChainRules, EntryKind, EpochKind, EpochProof, GroupId, GroupOrigin, MembershipLine, NextEpoch,
    PolicyChain, Successor, cosignature_message, group_policy, head_text, sha256,
};
use quorate_types::{Cosignature, Epoch};

const EXPIRES: UnixMillis = UnixMillis(GENESIS.0 + 1_000);

fn rules() -> ExecutionRules {
    let policies = Arc::new(PolicyChain::of(policy()).unwrap());
    let epochs = Some(Arc::new(EpochRules { policies, keyring: Some(keyring()) }));
    ExecutionRules { epochs, ..ExecutionRules::from(&config()) }
}

fn genesis() -> Execution {
    Execution::genesis(Box::new(Kv), rules())
}

/// Three acceptances, and then the ready approvals of all who are not exempt.
fn approved(current: &Policy, exempt: &[u16]) -> Approvals {
    let line = MembershipLine {
        epoch: MembershipLine::epoch_of(current).unwrap().next(),
        kind: EpochKind::Next,
        previous: current.digest(),
        config: sha256(b""),
        exempt: exempt.iter().copied().map(ReplicaId).collect(),
    };
    let successor = Successor { policy: line.text() + policy().text(), config: String::new() };
    let next = Arc::new(NextEpoch { kind: line.kind, successors: vec![successor] });
    let sign = |id, kind| {
        Approval::new(ReplicaId(id), kind, EXPIRES).signed(
            current.origin_text(),
            &next.digest(),
            &cosigner(id),
        )
    };
    let kind = ApprovalKind::Ready { successor: 0, disk: digest(1), counter: None };
    let ready = (0..4).filter(|id| !exempt.contains(id)).map(|id| sign(id, kind));
    let approvals = (0..3).map(|id| sign(id, ApprovalKind::Accept)).chain(ready).collect();
    Approvals { next, approvals }
}

fn request(approvals: &Approvals, salt: u8) -> Request {
    approvals.clone().into_request(Salt([salt; 16]))
}

fn statuses(executed: &Executed) -> Vec<u16> {
    executed.fresh.iter().flat_map(|it| &it.exchange).map(|it| it.response.status).collect()
}

#[test]
fn wrong_expired_repeated_and_missing_approvals_decide_nothing() {
    let status =
        |it: &Approvals, after_ms| statuses(&slot(&mut genesis(), after_ms, &[request(it, 1)]))[0];
    let good = approved(&policy(), &[]);
    assert_eq!([status(&good, 1_000), status(&approved(&policy(), &[2]), 1)], [200; 2]);
    assert_eq!(status(&good, 1_001), 404, "the service answers, as in earlier releases");
    let changes: [fn(&mut Approvals); 9] = [
        |it| _ = it.approvals.remove(0),
        |it| _ = it.approvals.pop(),
        |it| it.approvals.push(it.approvals[0]),
        |it| it.approvals[0].member = ReplicaId(3),
        |it| it.approvals[6].expires.0 += 1,
        |it| it.next = approved(&policy(), &[2]).next,
        |it| Arc::make_mut(&mut it.next).successors[0].config.push('x'),
        |it| *it = approved(&policy(), &[1, 2]),
        |it| *it = approved(&it.next.check(&policy()).unwrap()[0], &[]),
    ];
    for (number, change) in changes.iter().enumerate() {
        let mut changed = good.clone();
        change(&mut changed);
        assert_eq!(status(&changed, 1), 404, "{number}");
    }
}

#[test]
fn one_request_decides_although_its_salt_is_spent() {
    let first = approved(&policy(), &[]);
    let other = approved(&policy(), &[1]);
    let decoy = Request { fields: Vec::new(), ..put(1, "a", "1") };
    let mut execution = genesis();
    let end =
        slot(&mut execution, 1, &[decoy, request(&first, 1), request(&other, 2), put(3, "b", "1")]);
    assert_eq!(statuses(&end), [201, 200, 409, 201]);
    assert_eq!(
        (end.fresh[4].kind, end.record.epoch),
        (EntryKind::Policy(first.next.digest()), Epoch(0))
    );
    let called =
        end.fresh.iter().flat_map(|it| &it.exchange).map(|it| was_called(rules().version, it));
    assert!(called.eq([true, false, false, true]));
    let again = slot(&mut execution, 2, &[request(&first, 1), put(3, "b", "1")]);
    assert_eq!((statuses(&again), again.record.epoch), (vec![409], Epoch(1)));
}

#[test]
fn a_log_with_two_end_slots_replays_from_every_slot() {
    let first = approved(&policy(), &[]);
    let second = approved(&first.next.check(&policy()).unwrap()[0], &[]);
    let mut execution = genesis();
    let mut followers = vec![genesis()];
    let (mut recorder, _) = recorder(&execution);
    for request in [request(&first, 1), put(2, "a", "1"), request(&second, 3), put(4, "a", "2")] {
        let items = recorder.record(slot(&mut execution, 1, &[request])).items;
        for follower in &mut followers {
            let before = follower.savepoint();
            assert!(follower.replay_slot(&items[..items.len() - 1]).is_err());
            follower.roll_back(before);
            assert_eq!(follower.replay_slot(&items).unwrap().record, *execution.record());
        }
        let state = execution.state().clone();
        let replay = execution.replay().map().clone();
        let record = *execution.record();
        let signatures = execution.signatures();
        followers.push(
            Execution::restore(Box::new(Kv), rules(), record, state, replay, signatures).unwrap(),
        );
    }
    assert_eq!(execution.record().epoch, Epoch(2));
}

/// Three acceptances, and the ready approvals of two halves of two.
fn approved_split(parent: &Policy) -> Approvals {
    let line = ChainRules::V2.policy_line();
    let half = |(group, first): (GroupId, usize)| {
        let member = |at: usize| {
            (format!("r{at}.example"), parent.witnesses()[at].key, parent.logs()[at].key)
        };
        let keys = group_policy(
            &GroupOrigin { base: parent.origin().clone(), group },
            &[first, first + 1].map(member),
            2,
        );
        let place = MembershipLine {
            epoch: Epoch(1),
            kind: EpochKind::Split,
            previous: parent.digest(),
            config: sha256(b""),
            exempt: Vec::new(),
        };
        Successor {
            policy: place.text() + line + "# quorate-tenant/1 path /kv/{tenant}\n" + &keys,
            config: String::new(),
        }
    };
    let successors = GroupId::ROOT.children().unwrap().into_iter().zip([0, 2]).map(half).collect();
    let next = Arc::new(NextEpoch { kind: EpochKind::Split, successors });
    let halves = next.check(parent).unwrap();
    let sign = |policy: &Policy, id, kind, key| {
        Approval::new(ReplicaId(id), kind, EXPIRES).signed(
            policy.origin_text(),
            &next.digest(),
            &cosigner(key),
        )
    };
    let ready = |key: u8| {
        let kind = ApprovalKind::Ready { successor: key / 2, disk: digest(1), counter: None };
        sign(&halves[usize::from(key / 2)], (key % 2).into(), kind, key.into())
    };
    let approvals = (0..3)
        .map(|id| sign(parent, id, ApprovalKind::Accept, id))
        .chain((0..4).map(ready))
        .collect();
    Approvals { next, approvals }
}

#[test]
fn both_halves_replay_the_log_and_keep_their_own_keys() {
    let parent = Policy::parse(&[ChainRules::V2.policy_line(), policy().text()].concat()).unwrap();
    let all = approved_split(&parent);
    let check = rules().epochs.unwrap();
    assert!(
        !Approvals { approvals: all.approvals[..6].into(), ..all.clone() }
            .decides(&parent, GENESIS, &*check)
    );

    let start = |chain: PolicyChain| {
        let epochs =
            Some(Arc::new(EpochRules { policies: chain.into(), keyring: Some(keyring()) }));
        Execution::genesis(
            Box::new(Kv),
            ExecutionRules { epochs, policy: parent.digest(), ..rules() },
        )
    };
    let chain = PolicyChain::of(parent.clone()).unwrap();
    let writes = [put(1, "k1", "1"), put(2, "k0", "1")];
    let mut execution = start(chain.clone());
    let end = recorder(&execution).0.record(slot(
        &mut execution,
        1,
        &[&writes[..], &[request(&all, 3)]].concat(),
    ));
    let message =
        cosignature_message(&head_text(parent.origin_text(), &end.head), end.record.time.seconds());
    let cosign =
        |id| Cosignature { replica: ReplicaId(id), signature: cosigner(id).cosign(&message) };
    let proof = EpochProof {
        certificate: end.certificate((0..3).map(cosign).collect()).unwrap(),
        next: NextEpoch::clone(&all.next),
    };
    for (chain, key) in chain.branches(proof, &*check).unwrap().into_iter().zip(["k1", "k0"]) {
        let mut half = start(chain);
        half.replay_slot(&end.items).unwrap();
        assert_eq!(statuses(&slot(&mut half, 2, &writes)), [0; 0], "retries execute nothing");
        assert!(half.state().iter().map(|it| it.0).eq([key.as_bytes()]));
    }
}

//! At each split under `ring`, plays out another history on a copy of the ordering group's state:
//! the group was thought lost, was closed and replaced, and returns with its certified split. Its
//! tenants must have one owner, at the ordering group and at a client that has seen the split.
//! Then it is lost again, and a recovery from its earlier epoch replaces it.

use super::cluster::{Cluster, GENESIS};
use crate::{
    checks::violation::{Check, Violation},
    faults::members::Change,
};
use quorate_groups::epoch_request;
use quorate_proof::{
    CommentKind, EpochProof, NextEpoch, Policy, PolicyChain, PolicyTree, Successor,
    cosignature_message,
    epochs::{EpochKind, LostGroups},
    head_text,
};
use quorate_replica::epochs::forced::end_after;
use quorate_service::{Context, State};
use quorate_types::{Cosignature, Digest, Index, ReplicaId};

pub(super) fn check(
    order: &Cluster,
    state: &State,
    parent: &Cluster,
    half: &Cluster,
) -> Result<(), Violation> {
    let require = |holds: bool, reason: &str| {
        holds.then_some(()).ok_or_else(|| Check::Agreement.broken(reason.to_owned()))
    };
    let (group, split) = (parent.policies.group(), &*half.policies);
    let other = Change { without: [half.holder(ReplicaId(0))].into(), ..Change::default() };
    let [Some(recovery), Some(rewound)] =
        [Change::default(), other].map(|change| recovered(parent, half, &change))
    else {
        return require(false, "a recovery is invalid");
    };
    let closed = LostGroups { closed: vec![group], replaced: Vec::new() }.policy_lines();
    let naming = |chain: &PolicyChain| {
        LostGroups { closed: Vec::new(), replaced: vec![(group, chain.newest().digest())] }
            .policy_lines()
    };
    let replaced = naming(&recovery);
    let (mut rounds, mut state) = ((order.service)(order), state.clone());
    let mut takes = |lost: &str, chain: &PolicyChain| {
        rounds.on_epoch(Index(0), lost);
        let mut cx =
            Context::new(GENESIS, Index(1), Digest::ZERO, order.domain.authority(), &mut state);
        epoch_request(chain).is_some_and(|it| rounds.handle(&mut cx, &it).status == 204)
    };
    require(!takes("", &recovery), "a recovery counts although nobody has named it")?;
    require(!takes(&closed, split) && !takes(&replaced, split), "a closed group has split")?;
    require(takes(&replaced, &recovery), "a replacement is refused")?;
    require(
        !takes(&replaced, &recovery) && !takes(&replaced, split),
        "a replaced epoch has ended again",
    )?;
    let owner = owner_at_client(order, &replaced, [split, &recovery, split]);
    require(owner.as_ref() == Some(recovery.newest()), "a client trusts a replaced group")?;

    let again = replaced + &naming(&rewound);
    require(!takes(&again, &rewound), "an earlier epoch is recovered under the old rule")?;
    let again = again + &CommentKind::REWINDS.version_line(1);
    let taken = [split, &recovery, &rewound, &rewound, split].map(|chain| takes(&again, chain));
    require(taken == [false, false, true, false, false], "not only the named recovery rewinds")?;
    let owner = owner_at_client(order, &again, [&recovery, &rewound, &recovery]);
    require(owner.as_ref() == Some(rewound.newest()), "a client does not follow a rewind")
}

fn owner_at_client(order: &Cluster, lost: &str, served: [&PolicyChain; 3]) -> Option<Policy> {
    let ordering = Policy::parse(&(lost.to_owned() + order.policy.text())).ok()?;
    let mut tree =
        PolicyTree::of(Policy::bundle(&[served[0].first().clone(), ordering]).ok()?).ok()?;
    for chain in served {
        let _ = tree.follow(served[0].group(), &chain.text(), &order.verifier());
    }
    tree.overlapping(served[0].group()).next().map(|it| it.newest().clone())
}

/// The parent's chain, with a recovery in place of the split.
fn recovered(parent: &Cluster, half: &Cluster, change: &Change) -> Option<PolicyChain> {
    let Successor { policy, config } =
        parent.successor(change, half.seats.clone(), parent.policy.group())?;
    let successors = vec![Successor { policy: policy.replacen(" next ", " recover ", 1), config }];
    let next = NextEpoch { kind: EpochKind::Recover, successors };
    let mut certificate = end_after(half.policies.end()?, parent.epoch(), &next)?;
    let message = cosignature_message(
        &head_text(parent.domain.origin(), &certificate.head),
        certificate.record.time.seconds(),
    );
    let cosign =
        |replica| Cosignature { replica, signature: half.keys.cosigner(replica).cosign(&message) };
    certificate.cosignatures = half.committee.replicas().map(cosign).collect();
    PolicyChain::clone(&parent.policies)
        .branches(EpochProof { certificate, next }, &parent.verifier())
        .ok()?
        .pop()
}

//! Turns a node's reviews of the open proposals into what its replica approves.

use crate::link::Peer;
use quorate_crypto::Cosigner;
use quorate_proof::NextEpoch;
use quorate_replica::epochs::Stance;
use quorate_types::{PublicKey, Refusal, Signature};
use std::sync::Arc;

/// What a node finds when it checks a proposal, and itself.
pub(super) enum Finding {
    Invalid(Refusal),
    NotReady(Refusal),
    Ready(NextKeys),
}

/// The keys that a member has in the next epoch, as far as they are new.
#[derive(Default)]
pub(super) struct NextKeys {
    pub(super) cosigner: Option<Cosigner>,
    pub(super) counter: Option<(PublicKey, Option<Signature>)>,
}

pub(super) struct Review {
    pub(super) next: Arc<NextEpoch>,
    /// Whether a quorum accepts it.
    pub(super) is_accepted: bool,
    pub(super) learners: Vec<Peer>,
    pub(super) finding: Finding,
}

impl Finding {
    pub(super) fn obstacle(&self) -> Option<&Refusal> {
        match self {
            Self::Invalid(reason) | Self::NotReady(reason) => Some(reason),
            Self::Ready(_) => None,
        }
    }
}

/// Returns the replica's stance, and the learners to link with. `own` is what its operator accepts.
pub(super) fn decide(
    reviews: Vec<Review>,
    own: Option<&Arc<NextEpoch>>,
    is_learner: bool,
) -> (Stance, Vec<Peer>) {
    let (mut stance, mut linked) = (Stance::default(), Vec::new());
    for Review { next, is_accepted, learners, finding } in reviews {
        if matches!(finding, Finding::Invalid(_)) {
            continue;
        }
        if own == Some(&next) {
            stance.accepts = own.cloned();
        }
        if is_accepted && !is_learner {
            linked = learners;
        }
        if is_accepted && let Finding::Ready(keys) = finding {
            stance.is_fit_for = Some(next.digest());
            (stance.next_cosigner, stance.next_counter) = (keys.cosigner, keys.counter);
        }
    }
    (stance, linked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proof::{EpochKind, Successor};
    use quorate_types::ReplicaId;

    fn review(name: &str, finding: Finding, is_accepted: bool) -> Review {
        let successors = vec![Successor { policy: name.to_owned(), config: String::new() }];
        let learners =
            vec![Peer { id: ReplicaId(4), address: name.to_owned(), key: PublicKey([0; 32]) }];
        Review {
            next: NextEpoch { kind: EpochKind::Next, successors }.into(),
            is_accepted,
            learners,
            finding,
        }
    }

    fn ready() -> Finding {
        Finding::Ready(NextKeys::default())
    }

    #[test]
    fn a_node_accepts_what_is_valid_and_does_more_only_after_a_quorum() {
        let reason = || Refusal::new(409, "not-ready", "");
        for (finding, is_accepted, is_learner, expected) in [
            (Finding::Invalid(reason()), true, false, [false; 3]),
            (Finding::NotReady(reason()), true, false, [true, true, false]),
            (ready(), false, false, [true, false, false]),
            (ready(), true, false, [true; 3]),
            (ready(), true, true, [true, false, true]),
        ] {
            let review = review("a", finding, is_accepted);
            let own = review.next.clone();
            let (stance, learners) = decide(vec![review], Some(&own), is_learner);
            assert_eq!(
                [stance.accepts.is_some(), !learners.is_empty(), stance.is_fit_for.is_some()],
                expected
            );
        }
    }

    #[test]
    fn a_node_is_ready_for_a_quorums_proposal_while_its_operator_accepts_another() {
        let reviews = [review("theirs", ready(), true), review("own", ready(), false)];
        let [theirs, own] = reviews.each_ref().map(|review| review.next.clone());
        let (stance, learners) = decide(reviews.into(), Some(&own), false);
        assert_eq!((stance.accepts, stance.is_fit_for), (Some(own), Some(theirs.digest())));
        assert_eq!(learners[0].address, "theirs");
    }
}

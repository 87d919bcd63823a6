//! Turns recent proofs into aggregate ones, with one verification per head.

use quorate_proof::{Checkpoint, Policy, Strict, TlogProof, aggregate::Sum, verify_checkpoint};
use quorate_system::locked;
use quorate_types::Head;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};
use tokio::{sync::OnceCell, task::spawn_blocking};

/// A response asks for its head's aggregate right after the head is noted.
const HEADS_MAX: usize = 256;

/// The sums of the last heads that answered a request here, by size.
#[derive(Default)]
pub(crate) struct Aggregates(Mutex<BTreeMap<u64, Arc<HeadSum>>>);

struct HeadSum {
    head: Head,
    sum: Arc<Sum>,
    verified: OnceCell<Option<Checkpoint>>,
}

impl Aggregates {
    pub(super) fn note(&self, head: Head, sum: &Arc<Sum>) {
        let mut heads = locked(&self.0);
        heads.entry(head.size).or_insert_with(|| {
            Arc::new(HeadSum { head, sum: sum.clone(), verified: OnceCell::new() })
        });
        if heads.len() > HEADS_MAX {
            heads.pop_first();
        }
    }

    /// Returns the proof with a verified aggregate, if its head has one.
    pub(super) async fn shorten(&self, policy: &Arc<Policy>, proof: &str) -> Option<String> {
        let mut proof = TlogProof::parse(proof).ok()?;
        let (policy, long) = (policy.clone(), proof.checkpoint);
        let known = locked(&self.0).get(&long.head.size).filter(|it| it.head == long.head)?.clone();
        let verify = || async {
            let short = known.sum.replace_cosignatures(&policy, long)?;
            spawn_blocking(move || {
                verify_checkpoint(&policy, &Strict, &short).is_ok().then_some(short)
            })
            .await
            .ok()?
        };
        proof.checkpoint = known.verified.get_or_init(verify).await.clone()?;
        Some(proof.text())
    }
}

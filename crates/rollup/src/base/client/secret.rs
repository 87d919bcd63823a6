//! Fetches the program's secret. No proof covers it, so f + 1 replicas must send the same one.

use super::context::{Context, Heard};
use crate::base::wire::{FromReplica, ToReplica};
use quorate_replica::checkpoints::ProgramSecret;
use quorate_types::ReplicaId;
use std::collections::BTreeMap;

/// How often the replicas that have not answered are asked. They may not have the secret yet.
const RETRY_MS: u64 = 250;

#[derive(Debug, Default)]
pub(super) struct SecretVote {
    votes: BTreeMap<ReplicaId, ProgramSecret>,
    ask_at: u64,
}

impl SecretVote {
    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) -> Option<ProgramSecret> {
        if let Some((replica, FromReplica::Secret(secret))) = heard {
            self.votes.insert(replica, secret.clone());
            let equal = self.votes.values().filter(|other| *other == secret).count();
            if equal >= cx.committee.one_correct() {
                return Some(secret.clone());
            }
        }
        if cx.now >= self.ask_at && cx.links.up().count() >= cx.committee.one_correct() {
            self.ask_at = cx.now + RETRY_MS;
            cx.broadcast(&ToReplica::AskSecret, |replica| !self.votes.contains_key(&replica));
        }
        None
    }
}

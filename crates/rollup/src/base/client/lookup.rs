//! Finds the request that an entry added to the forced queue.
//!
//! The entry proves all of the request except the client's signature. A replica could remove or
//! replace that, and so change the client's identity. So f + 1 replicas must name the same one.
//!
//! The signature is not verified here. The replicas admit some signatures that layer 2's stricter
//! check refuses, and the sequencer must execute such a request to reach the same refusal.

use super::{
    context::{Backoff, Context, Heard},
    page::{PageFetch, Pruned},
};
use crate::{
    base::wire::{FromReplica, ToReplica},
    derive::queued_request,
};
use quorate_types::{ClientSignature, Index, ReplicaId, Request};
use std::collections::BTreeMap;

/// The most bytes that wait in the forced queue.
pub(super) const QUEUE_BYTES_MAX: usize = 96 << 20;

/// The most requests in the cache.
const CACHED_MAX: usize = 1_024;

/// The pause before silent replicas are asked again grows from the first value to the second.
const PAUSE_MS_FIRST: u64 = 100;
const PAUSE_MS_MAX: u64 = 2_000;

/// Recent forced requests by their entries: as many as the queue holds, and one more.
#[derive(Debug, Default)]
pub(super) struct ForcedCache {
    requests: BTreeMap<Index, Cached>,
    bytes: usize,
}

#[derive(Debug)]
struct Cached {
    request: Request,
    /// Whether the signature is known to be the logged one.
    is_confirmed: bool,
}

impl ForcedCache {
    /// Adds a request that a proof covers except for its signature.
    pub(super) fn insert_unconfirmed(&mut self, entry: Index, request: Request) {
        if !self.requests.contains_key(&entry) {
            // A Byzantine replica's signature could have any size.
            let request = Request { signature: None, ..request };
            self.insert(entry, Cached { request, is_confirmed: false });
        }
    }

    pub(super) fn insert_confirmed(&mut self, entry: Index, request: Request) {
        self.insert(entry, Cached { request, is_confirmed: true });
    }

    fn insert(&mut self, entry: Index, cached: Cached) {
        self.remove(entry);
        while (self.bytes > QUEUE_BYTES_MAX || self.requests.len() >= CACHED_MAX)
            && let Some(oldest) = self.requests.keys().next().copied()
        {
            self.remove(oldest);
        }
        self.bytes += cached.request.bytes();
        self.requests.insert(entry, cached);
    }

    pub(super) fn remove(&mut self, entry: Index) {
        self.bytes -= self.requests.remove(&entry).map_or(0, |cached| cached.request.bytes());
    }
}

/// The search for the forced request in one entry.
#[derive(Debug)]
pub(super) struct Lookup {
    entry: Index,
    page: Option<PageFetch>,
    /// The request, once all but its signature is proven.
    request: Option<Request>,
    votes: BTreeMap<ReplicaId, Result<Option<ClientSignature>, Pruned>>,
    backoff: Backoff,
}

impl Lookup {
    pub(super) fn new(entry: Index) -> Self {
        let backoff = Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX);
        Self { entry, page: None, request: None, votes: BTreeMap::new(), backoff }
    }

    pub(super) fn entry(&self) -> Index {
        self.entry
    }

    /// Returns the request, or `Ok(None)` if the entry added none to the queue.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context,
        heard: Heard<'_>,
    ) -> Option<Result<Option<Request>, Pruned>> {
        match cx.cache.requests.get(&self.entry) {
            Some(cached) if cached.is_confirmed => return Some(Ok(Some(cached.request.clone()))),
            Some(cached) => _ = self.request.get_or_insert_with(|| cached.request.clone()),
            // Entry 0 names the policy.
            None if self.entry == Index(0) => return Some(Ok(None)),
            None => {}
        }
        if self.request.is_none() {
            let entry = self.entry;
            let fetch = self.page.get_or_insert_with(|| PageFetch::new(cx, entry, entry.next().0));
            let page = match fetch.poll(cx, heard)? {
                Ok(page) => page,
                Err(pruned) => return Some(Err(pruned)),
            };
            self.request = page.exchanges.front().and_then(|it| queued_request(&it.exchange));
            if self.request.is_none() {
                return Some(Ok(None));
            }
        }
        let signature = match self.poll_signature(cx, heard)? {
            Ok(signature) => signature,
            Err(pruned) => return Some(Err(pruned)),
        };
        let request = Request { signature, ..self.request.take()? };
        cx.cache.insert_confirmed(self.entry, request.clone());
        Some(Ok(Some(request)))
    }

    fn poll_signature(
        &mut self,
        cx: &mut Context,
        heard: Heard<'_>,
    ) -> Option<Result<Option<ClientSignature>, Pruned>> {
        let vote = heard.and_then(|(replica, message)| match message {
            FromReplica::Signature(entry, signature) if *entry == self.entry => {
                Some((replica, Ok(signature.clone())))
            }
            FromReplica::Pruned(entry) if *entry == self.entry => {
                Some((replica, Err(Pruned(*entry))))
            }
            _ => None,
        });
        if let Some((replica, vote)) = vote {
            self.votes.insert(replica, vote.clone());
            let equal = self.votes.values().filter(|other| **other == vote).count();
            if equal >= cx.committee.one_correct() {
                return Some(vote);
            }
        }
        if self.backoff.is_over(cx.now) {
            self.backoff.pause(cx.now);
            // If the correct replicas are split, those that still have the entry will prune it.
            let is_split = self.votes.values().any(Result::is_err);
            let is_asked = |replica| is_split || !self.votes.contains_key(&replica);
            cx.broadcast(&ToReplica::AskSignature(self.entry), is_asked);
        }
        None
    }
}

//! Tracks which request has changed the database under each `Idempotency-Key`.
//!
//! The client side puts the key's hash into the request's name, and the audit log stores the names.
//! So a retry has no second effect, even through another client side or after a restart.

use crate::chain::key_of;
use crate::gate::vote::OperationError;
use quorate_system::locked;
use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    fmt::Write as _,
    sync::Mutex,
};

/// How many keys are remembered.
const KEYS_MAX: usize = 1 << 20;

/// The length of a name that has a key.
const NAME_BYTES: usize = 32;

/// The request that owns a key.
#[derive(Debug)]
struct Owner {
    request: u128,
    /// How many of its transactions have committed, or are about to.
    claims: u32,
    /// Whether one of them has committed, or may have for all that anybody will learn.
    has_effect: bool,
}

/// The owner of each key, and the keys from oldest to newest.
#[derive(Debug, Default)]
pub(crate) struct IdempotencyKeys(Mutex<(HashMap<u64, Owner>, VecDeque<u64>)>);

fn parse_name(request: &str) -> Option<(u64, u128)> {
    Some((key_of(request)?, u128::from_str_radix(request, 16).ok()?))
}

impl IdempotencyKeys {
    /// Whether another request owns this request's key.
    pub(crate) fn is_taken(&self, request: &str) -> bool {
        parse_name(request)
            .is_some_and(|(key, id)| locked(&self.0).0.get(&key).is_some_and(|it| it.request != id))
    }

    /// Whether another request has had an effect under this request's key. A commit that is still
    /// running does not count, because it may fail.
    pub(crate) fn had_effect_before(&self, request: &str) -> bool {
        let Some((key, id)) = parse_name(request) else { return false };
        locked(&self.0).0.get(&key).is_some_and(|owner| owner.request != id && owner.has_effect)
    }

    /// Notes that a request has had an effect. Its key then stays taken.
    pub(crate) fn note_effect(&self, request: &str) {
        if let (Some((key, _)), Ok(())) = (parse_name(request), self.claim(request))
            && let Some(owner) = locked(&self.0).0.get_mut(&key)
        {
            owner.has_effect = true;
        }
    }

    /// Returns the names of the requests that have had an effect, oldest first, in one string.
    pub(super) fn effects(&self) -> String {
        let (owners, order) = &*locked(&self.0);
        let mut names = String::with_capacity(owners.len() * NAME_BYTES);
        for owner in order.iter().filter_map(|key| owners.get(key)).filter(|owner| owner.has_effect)
        {
            let _ = write!(names, "{:0NAME_BYTES$x}", owner.request);
        }
        names
    }

    /// Takes what [`Self::effects`] has returned.
    pub(super) fn note_effects(&self, names: &str) {
        let names =
            names.as_bytes().chunks(NAME_BYTES).filter_map(|name| str::from_utf8(name).ok());
        names.for_each(|name| self.note_effect(name));
    }

    /// Claims a request's key for one more transaction.
    pub(crate) fn claim(&self, request: &str) -> Result<(), OperationError> {
        let Some((key, id)) = parse_name(request) else { return Ok(()) };
        let (owners, order) = &mut *locked(&self.0);
        if let Some(owner) = owners.get_mut(&key) {
            (owner.request == id).then_some(()).ok_or(OperationError::Repeated)?;
            owner.claims = owner.claims.saturating_add(1);
            return Ok(());
        }
        owners.insert(key, Owner { request: id, claims: 1, has_effect: false });
        order.push_back(key);
        if order.len() > KEYS_MAX {
            order.pop_front().map(|oldest| owners.remove(&oldest));
        }
        Ok(())
    }

    /// Releases the claim of a commit that failed. The key is free once it has no claims.
    pub(crate) fn release(&self, request: &str) {
        let Some((key, _)) = parse_name(request) else { return };
        if let Entry::Occupied(mut owner) = locked(&self.0).0.entry(key) {
            owner.get_mut().claims -= 1;
            if owner.get().claims == 0 {
                owner.remove();
            }
        }
    }
}

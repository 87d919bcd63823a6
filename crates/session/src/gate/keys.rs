//! Which request has changed the database under each `Idempotency-Key`.
//!
//! The client side puts the key's hash into the request's name. So a retry has no second effect,
//! even if it comes through another client side or after a restart: the audit log has the names.

use super::{core::locked, vote::Trouble};
use crate::chain::key_of;
use std::{
    collections::{HashMap, VecDeque},
    sync::Mutex,
};

/// How many keys are remembered.
const KEYS_MAX: usize = 1 << 20;

/// The request that has each key, from the oldest key on.
#[derive(Debug, Default)]
pub(crate) struct Keys(Mutex<(HashMap<u64, u128>, VecDeque<u64>)>);

fn read(request: &str) -> Option<(u64, u128)> {
    Some((key_of(request)?, u128::from_str_radix(request, 16).ok()?))
}

impl Keys {
    /// Whether another request has this one's key.
    pub(crate) fn is_taken(&self, request: &str) -> bool {
        read(request)
            .is_some_and(|(key, own)| locked(&self.0).0.get(&key).is_some_and(|it| *it != own))
    }

    /// Gives a request its key, and tells whether it did not have it before.
    pub(crate) fn claim(&self, request: &str) -> Result<bool, Trouble> {
        let Some((key, own)) = read(request) else { return Ok(false) };
        let (owners, order) = &mut *locked(&self.0);
        if let Some(owner) = owners.get(&key) {
            return if *owner == own { Ok(false) } else { Err(Trouble::Repeated) };
        }
        owners.insert(key, own);
        order.push_back(key);
        if order.len() > KEYS_MAX {
            order.pop_front().map(|oldest| owners.remove(&oldest));
        }
        Ok(true)
    }

    /// The commit for which a request claimed its key failed.
    pub(crate) fn release(&self, request: &str) {
        read(request).map(|(key, _)| locked(&self.0).0.remove(&key));
    }
}

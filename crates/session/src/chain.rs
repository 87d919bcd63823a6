//! The hash chain over a session's requests.
//!
//! Each request carries the hash of the previous one, and its name derives from its own hash. The
//! sidecar checks both. If a faulty client side sends different requests, the instances therefore
//! use different names at the gate: their votes never add up, and the gate blames none of them.
//!
//! The header is `Quorate-Chain`. A name holds 80 bits of its request's hash, or 16 with an
//! `Idempotency-Key`. A sidecar answers 409 on a mismatch. It accepts gaps, because it misses
//! requests while it is down.

use crate::auth::{CoveredRequest, hex};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use std::collections::{HashMap, VecDeque};

/// The header with the chain's id and the hash of the previous request.
pub(crate) const CHAIN: &str = "quorate-chain";

/// The headers that derive from a request's hash, and are therefore not hashed.
const DERIVED: [&str; 3] = ["quorate-request", "quorate-seed", "traceparent"];

/// The header with the hash of a request's `Idempotency-Key` and the hash of the request.
pub(crate) const RETRY: &str = "quorate-retry";

/// This bit is set in a name's time if the name contains the hash of an `Idempotency-Key`.
const KEYED_BIT: u64 = 1 << 47;

/// How many chains a sidecar remembers.
const CHAINS_MAX: usize = 100_000;

/// Hashes a request. Through the header `Quorate-Chain`, the hash covers all earlier ones.
pub(crate) fn request_hash(mut request: CoveredRequest) -> Digest {
    request.headers.retain(|(name, _)| !DERIVED.contains(&name.as_str()));
    request.digest()
}

/// Returns a request's name, seed and trace. The name has 32 hexadecimal digits: 12 for the time
/// and 20 from the hash. With an `Idempotency-Key`, 16 of those 20 are the key's hash instead.
pub(crate) fn derived_headers(
    time_ms: u64,
    hash: &Digest,
    retry: Option<&str>,
) -> [(&'static str, String); 3] {
    let name = match retry.and_then(|it| it.get(..16)) {
        Some(key) => format!("{:012x}{key}{}", time_ms | KEYED_BIT, hex(&hash.0[..2])),
        None => format!("{time_ms:012x}{}", hex(&hash.0[..10])),
    };
    // Instances derive their randomness from this seed and their common secret.
    let seed = hex(&Sha256::digest(format!("quorate-seed/1 {name}")));
    // The trace id is the name, so a program that puts it in SQL comments names its request.
    let trace = format!("00-{name}-{}-01", &seed[..16]);
    [(DERIVED[0], name), (DERIVED[1], seed), (DERIVED[2], trace)]
}

/// Returns the time in a name that a client side generated.
pub(crate) fn time_of(name: &str) -> Option<u64> {
    Some(u64::from_str_radix(name.get(..12)?, 16).ok()? & !KEYED_BIT)
}

/// Returns the hash of the `Idempotency-Key` in a request's name, if the name has one.
pub(crate) fn key_of(name: &str) -> Option<u64> {
    let is_keyed = name.len() == 32 && name.starts_with('8');
    u64::from_str_radix(name.get(12..28).filter(|_| is_keyed)?, 16).ok()
}

/// A request's position in its chain.
#[derive(Debug)]
pub(crate) struct ChainLink {
    chain: u128,
    number: u64,
    previous: String,
    hash: Digest,
}

impl ChainLink {
    /// Returns `None` if the request has no position, or if its name does not derive from its hash.
    pub(crate) fn parse(request: &CoveredRequest) -> Option<Self> {
        let text = |name: &str| {
            let mut all = request.headers.iter().filter(|header| header.0 == name);
            std::str::from_utf8(&all.next().filter(|_| all.next().is_none())?.1).ok()
        };
        let (chain, previous) = text(CHAIN)?.split_once(' ')?;
        let (chain, previous) = (u128::from_str_radix(chain, 16).ok()?, previous.to_owned());
        let number = text("quorate-session")?.split_once(' ')?.1.parse().ok()?;
        let hash = request_hash(request.clone());
        let derived = derived_headers(text("quorate-time")?.parse().ok()?, &hash, text(RETRY));
        let is_valid = derived.iter().all(|(name, value)| text(name) == Some(value));
        is_valid.then_some(Self { chain, number, previous, hash })
    }
}

/// The last request of each chain that a sidecar received.
#[derive(Debug, Default)]
pub(crate) struct ChainHeads {
    heads: HashMap<u128, (u64, Digest)>,
    order: VecDeque<u128>,
}

impl ChainHeads {
    /// Accepts a request as the next of its chain, or returns why not. A gap is allowed, because an
    /// instance misses requests while it is down.
    pub(crate) fn advance(&mut self, link: &ChainLink) -> Result<(), &'static str> {
        match self.heads.get_mut(&link.chain) {
            Some((last, _)) if link.number <= *last => {
                return Err("the request is out of order, or its chain is broken");
            }
            Some((last, hash)) if link.number - 1 == *last && link.previous != hex(&hash.0) => {
                *last = u64::MAX;
                return Err("this instance received a different previous request");
            }
            Some(_) => {}
            None => self.order.push_back(link.chain),
        }
        self.heads.insert(link.chain, (link.number, link.hash));
        if self.order.len() > CHAINS_MAX {
            self.order.pop_front().map(|oldest| self.heads.remove(&oldest));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(crate::proptest_config(300))]

        #[test]
        fn a_name_matches_only_one_request(index in 0..6_usize, other in "[0-9a-f é]{0,40}") {
            let sent = [(CHAIN, "7 00"), ("quorate-session", "s 3"), ("quorate-time", "9")];
            let headers = sent.map(|(name, it)| (name.into(), it.into())).into();
            let (method, target) = ("POST".into(), "/cart".into());
            let mut request = CoveredRequest { method, target, headers, body: "tea".into() };
            let derived = derived_headers(9, &request_hash(request.clone()), None);
            request.headers.extend(derived.map(|(name, it)| (name.into(), it.into())));
            prop_assert!(ChainLink::parse(&request).is_some());
            let other_body = CoveredRequest { body: other.clone().into(), ..request.clone() };
            prop_assert!(ChainLink::parse(&other_body).is_none());
            prop_assume!(request.headers[index].1 != other.as_bytes());
            request.headers[index].1 = other.into();
            prop_assert!(ChainLink::parse(&request).is_none());
        }
    }
}

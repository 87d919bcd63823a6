//! Chooses the *repeats*: the logged requests that are sent again, with and without a restart.

use super::{
    comparison::{LOCKS, is_denial},
    marks::is_write,
    probes::{Derivation, ProbeSource},
    routes::{is_login_path, route_of},
};
use quorate_types::{Exchange, Response};
use std::{cmp::Reverse, collections::HashMap};

const REPEATS_MAX: usize = 16;

/// How many of them are writes that have succeeded, if there are so many.
const ACCEPTED_MIN: usize = 4;

/// With more candidates, the worse half is dropped.
const CANDIDATES_MAX: usize = 4096;

/// Why a call is worth repeating. The best reason comes first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Rank {
    Lock,
    RefusedLogin,
    Refused,
    Accepted,
    /// Most writes without a target come from scanners.
    Misdirected,
}

fn rank_of(Exchange { request, response }: &Exchange) -> Option<Rank> {
    match response.status {
        status if LOCKS.contains(&status) => Some(Rank::Lock),
        404 if !is_write(request) => None,
        404 | 405 => Some(Rank::Misdirected),
        400..500 if is_login_path(&request.path) => Some(Rank::RefusedLogin),
        400..500 => Some(Rank::Refused),
        ..400 if is_write(request) => {
            Some(if is_denial(response) { Rank::Refused } else { Rank::Accepted })
        }
        _ => None,
    }
}

/// Whether a call has got a 4xx, and could be a repeat.
pub(super) fn is_refusal(exchange: &Exchange) -> bool {
    exchange.response.status >= 400 && rank_of(exchange).is_some()
}

/// Whether a program has refused a request, or has sent its client to log in.
pub(super) fn is_refused(response: &Response) -> bool {
    response.status / 100 == 4 || is_denial(response)
}

pub(super) fn repeat_of(entry: u64) -> ProbeSource {
    ProbeSource { entry, derivation: Derivation::Exact }
}

/// The newest call for each method, route and status.
#[derive(Debug, Default)]
pub(super) struct RepeatChoice(HashMap<(String, u16), (Rank, Reverse<u64>)>);

impl RepeatChoice {
    pub(super) fn add(&mut self, entry: u64, exchange: &Exchange) {
        let Some(rank) = rank_of(exchange) else { return };
        let Exchange { request, response } = exchange;
        let line = format!("{} {}", request.method, route_of(&request.path));
        self.0.insert((line, response.status), (rank, Reverse(entry)));
        if self.0.len() > CANDIDATES_MAX {
            let limit = self.best_first()[CANDIDATES_MAX / 2];
            self.0.retain(|_key, candidate| *candidate < limit);
        }
    }

    fn best_first(&self) -> Vec<(Rank, Reverse<u64>)> {
        let mut candidates = Vec::from_iter(self.0.values().copied());
        candidates.sort_unstable();
        candidates
    }

    pub(super) fn choose(&self) -> Vec<ProbeSource> {
        let mut candidates = self.best_first();
        let is_accepted = |(rank, _entry): &mut (Rank, Reverse<u64>)| *rank == Rank::Accepted;
        let accepted = Vec::from_iter(candidates.extract_if(.., is_accepted).take(ACCEPTED_MIN));
        let chosen = accepted.into_iter().chain(candidates).take(REPEATS_MAX);
        chosen.map(|(_rank, Reverse(entry))| repeat_of(entry)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rehearsal::tests::exchange;

    #[test]
    fn a_scanner_crowds_out_neither_a_lock_nor_a_write() {
        let mut choice = RepeatChoice::default();
        let own = [("POST /enter", 429), ("POST /teas", 201), ("POST /teas", 201), ("GET /", 200)];
        for (entry, (line, status)) in (0..).zip(own) {
            choice.add(entry, &exchange(line, "", status, ""));
        }
        for entry in 4..3 * CANDIDATES_MAX as u64 {
            choice.add(entry, &exchange(&format!("POST /v{entry}"), "", 404, ""));
        }
        let chosen = Vec::from_iter(choice.choose().iter().map(|source| source.entry));
        assert!(chosen.starts_with(&[2, 0]) && chosen.len() == REPEATS_MAX, "{chosen:?}");
    }
}

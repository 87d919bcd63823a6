//! Remembers the exchanges that got a soft receipt, to check their final receipts later.
//!
//! A receipt's id is not signed. So only the exchange shows whether a final receipt is the right
//! one, and an unchanged client cannot check that itself.

use bytes::Bytes;
use quorate_proof::{ReceivedResponse, SentRequest};
use quorate_system::locked;
use quorate_types::Epoch;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

const EXCHANGES_MAX: usize = 16_384;
const BYTES_MAX: usize = 64 << 20;

/// A request, the response that a sequencer promised, and the newest epoch at that time.
pub(super) type Exchange = (SentRequest, ReceivedResponse, Epoch);

/// The newest promised exchanges.
pub(super) struct Promises {
    kept: Mutex<Kept>,
    exchanges_max: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct Kept {
    exchanges: VecDeque<(String, Arc<Exchange>)>,
    bytes: usize,
}

impl Default for Promises {
    fn default() -> Self {
        Self { kept: Mutex::default(), exchanges_max: EXCHANGES_MAX, bytes_max: BYTES_MAX }
    }
}

impl Promises {
    /// Remembers an exchange, and forgets the oldest ones that no longer fit.
    pub(super) fn remember(
        &self,
        epoch: Epoch,
        id: &str,
        sent: &SentRequest,
        response: &ReceivedResponse,
    ) {
        let (mut sent, mut response) = (sent.clone(), response.clone());
        // A body may be a slice of a larger buffer, which the limit would not count.
        sent.body = Bytes::copy_from_slice(&sent.body);
        response.body = Bytes::copy_from_slice(&response.body);
        let exchange = Arc::new((sent, response, epoch));
        let mut kept = locked(&self.kept);
        kept.bytes += size(&exchange);
        kept.exchanges.push_back((id.to_owned(), exchange));
        while kept.exchanges.len() > self.exchanges_max || kept.bytes > self.bytes_max {
            let Some((_, oldest)) = kept.exchanges.pop_front() else { break };
            kept.bytes -= size(&oldest);
        }
    }

    /// Returns the exchanges that were promised under this id. There are several after a retry, or
    /// if a sequencer gave one id to different exchanges.
    pub(super) fn find(&self, id: &str) -> Vec<Arc<Exchange>> {
        let kept = locked(&self.kept);
        let matching = kept.exchanges.iter().filter(|(other, _)| other == id);
        matching.map(|(_, exchange)| Arc::clone(exchange)).collect()
    }
}

fn size((sent, response, _): &Exchange) -> usize {
    let headers = sent.fields.iter().chain(&response.fields);
    let headers: usize = headers.map(|(name, value)| name.len() + value.len()).sum();
    headers + sent.path.len() + sent.query.len() + sent.body.len() + response.body.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_promises_are_forgotten_at_either_limit() {
        let promises = Promises { exchanges_max: 3, bytes_max: 1000, ..Promises::default() };
        let remember = |id, bytes: usize| {
            let sent = SentRequest { body: vec![0; bytes].into(), ..SentRequest::default() };
            promises.remember(Epoch(0), id, &sent, &ReceivedResponse::default());
        };
        let counts = || ["a", "b", "c"].map(|id| promises.find(id).len());
        for id in ["a", "b", "b", "c"] {
            remember(id, 200);
        }
        assert_eq!(counts(), [0, 2, 1]);
        remember("a", 700);
        assert_eq!(counts(), [1, 0, 1]);
    }
}

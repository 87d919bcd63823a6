//! Requests that clients send directly to the base layer (rule `forced-inclusion`).
//!
//! # Rule `forced-inclusion`
//!
//! A request sent to the base layer joins a bounded queue. Unless a sequencer orders it within 12
//! s, the replicas execute it.
//!
//! # Rule `private-forced-requests`
//!
//! From layer version 2, `forced/N` shows a waiting request only to sequencers.

use super::{Transaction, stored};
use crate::{
    layer::{FORCED_MS, ForcedRequest, SkipReason},
    record::{ClaimedRecord, RecordRequest, RequestId},
};
use quorate_proof::{client_of, sha256};
use quorate_service::State;
use quorate_types::{Index, Request, Response, Wire as _};
use std::collections::BTreeSet;

/// The most requests in the queue: in total, and per client.
const WAITING_MAX: usize = 64;
const WAITING_PER_CLIENT_MAX: usize = 16;

/// The most bytes in the queue: since version 2, and before.
const WAITING_BYTES_MAX: u64 = 96 << 20;
const V1_WAITING_BYTES_MAX: u64 = 12 << 20;

/// The most answers that are stored, and the largest body of one.
const ANSWERS_MAX: usize = 256;
const ANSWER_BYTES_MAX: usize = 64 << 10;

impl Transaction<'_> {
    /// Adds a client's request to the queue.
    pub(super) fn enqueue(&mut self, request: &Request) -> Response {
        let client = client_of(request).to_wire();
        let client = u64::from_be_bytes(std::array::from_fn(|index| sha256(&client).0[index]));
        let waiting = &self.layer.waiting;
        let client_count = waiting.iter().filter(|forced| forced.client == client).count();
        let bytes = request.bytes() as u64;
        let total: u64 = waiting.iter().map(|forced| forced.bytes).sum();
        let bytes_max =
            if self.layer.version() > 1 { WAITING_BYTES_MAX } else { V1_WAITING_BYTES_MAX };
        if waiting.len() >= WAITING_MAX
            || client_count >= WAITING_PER_CLIENT_MAX
            || total.saturating_add(bytes) > bytes_max
        {
            let detail = "too many requests wait to be forced into layer 2; try again later, under \
                          a new Idempotency-Key, or ask a sequencer";
            return Response::problem(503, "forced-queue-full", detail)
                .with_field("retry-after", "5");
        }
        let due = self.layer.clock.saturating_add(FORCED_MS);
        self.layer.waiting.push(ForcedRequest { entry: self.entry, due, client, bytes });
        self.state.put(stored::request_name(self.entry), request.to_wire());
        let id = RequestId::of(request);
        let answer = format!("{}answer/{id}", crate::message::PREFIX);
        let body = format!(
            "{{\"state\":\"forced\",\"id\":\"{id}\",\"answer\":\"{answer}\",\"within_ms\":\
             {FORCED_MS}}}\n"
        );
        Response::new(202).with_field("location", answer).with_body("application/json", body)
    }

    /// Checks that the records name only waiting requests, and each once. A sequencer that reads
    /// the log cannot tell whether any other one waited: its entry may be pruned, and the log does
    /// not show that a request was abandoned.
    pub(super) fn check_waiting(
        &self,
        records: &[Option<ClaimedRecord>],
    ) -> Result<(), SkipReason> {
        let mut waiting: BTreeSet<_> = self.layer.waiting.iter().map(|it| it.entry).collect();
        let all_wait = records.iter().flatten().all(|(record, _)| match record.request {
            RecordRequest::Forced(entry) => waiting.remove(&entry),
            RecordRequest::Inline(_) => true,
        });
        if all_wait { Ok(()) } else { Err(SkipReason::Conflict) }
    }

    /// Removes a request from the queue and returns it.
    pub(super) fn take_forced(&mut self, entry: Index) -> Option<Request> {
        let index = self.layer.waiting.iter().position(|forced| forced.entry == entry)?;
        self.layer.waiting.remove(index);
        let request = self.load_request(entry);
        self.state.delete(stored::request_name(entry));
        request
    }

    fn load_request(&self, entry: Index) -> Option<Request> {
        let bytes = self.state.get(stored::request_name(entry))?;
        Request::from_wire(bytes, bytes.len()).ok()
    }

    /// Removes a request that the instances fail to answer, and stores an error as its answer.
    pub(super) fn abandon(&mut self, entry: Index) {
        let Some(request) = self.take_forced(entry) else { return };
        let detail = "too few of the service's instances answered; the forced request was given up";
        self.save_answer(RequestId::of(&request), Response::problem(502, "copies-silent", detail));
    }

    /// Stores an answer, which its client fetches from the base layer.
    pub(super) fn save_answer(&mut self, id: RequestId, response: Response) {
        store_answer(self.state, id, response);
        self.layer.answered.retain(|other| *other != id);
        self.layer.answered.push(id);
        if self.layer.answered.len() > ANSWERS_MAX {
            let oldest = self.layer.answered.remove(0);
            self.state.delete(stored::name(&format!("answer/{oldest}")));
        }
    }

    /// Returns a waiting request to a sequencer.
    pub(super) fn show_forced(&self, entry: Option<u64>) -> Response {
        match entry.and_then(|entry| self.state.get(stored::request_name(Index(entry)))) {
            Some(bytes) => Response::new(200).with_body("application/octet-stream", bytes.clone()),
            None => Response::problem(404, "not-found", "no such request waits"),
        }
    }

    /// Returns the answer to a forced request to its client.
    pub(super) fn forced_answer(&self, id: &str) -> Response {
        let stored = self.state.get(stored::name(&format!("answer/{id}")));
        if let Some(Ok(response)) = stored.map(|bytes| Response::from_wire(bytes, bytes.len())) {
            return response;
        }
        let mut waiting =
            self.layer.waiting.iter().filter_map(|forced| self.load_request(forced.entry));
        if waiting.any(|request| RequestId::of(&request).to_string() == id) {
            return pending_response();
        }
        let detail = "no forced request has this name, or its answer is no longer kept";
        Response::problem(404, "not-found", detail)
    }
}

/// The response for a forced request that has no answer yet.
pub(super) fn pending_response() -> Response {
    Response::new(202).with_body("application/json", "{\"state\":\"forced\"}\n")
}

pub(super) fn store_answer(state: &mut State, id: RequestId, mut response: Response) {
    if response.body.len() > ANSWER_BYTES_MAX {
        let detail = "the request took effect; its answer is too long to be kept here, and a \
                      sequencer has it";
        response = Response::problem(409, "answered-before", detail);
    }
    state.put(stored::name(&format!("answer/{id}")), response.to_wire());
}

//! The clients. Each request has an idempotency key, and is sent until it has a final answer.

use super::{
    plan::REPLICAS,
    promises::Promise,
    replicas::Submitter,
    run::{Event, Run},
};
use crate::{
    checks::violation::Check,
    world::{answer, cluster::Cluster},
};
use quorate_proof::{
    ReceivedResponse, Strict, content_digest,
    receipt::{verify_final, verify_soft},
    signature_base, signature_params,
};
use quorate_rollup::{
    node::NodeInput,
    port::{SoftAnswer, Ticket},
    sequencer::RequestStatus,
    thresholds::INLINE_BYTES_MAX,
};
use quorate_service::drive;
use quorate_types::{ClientSignature, Refusal, ReplicaId, Request, Salt, Signature};
use std::collections::BTreeMap;

/// How long a client waits for an answer before it tries elsewhere.
const TIMEOUT_MS: u64 = 2_500;

#[derive(Debug)]
pub(super) struct Operation {
    request: Request,
    /// Whether the client sends it to the replicas.
    is_forced: bool,
    /// The sequencer that got the last attempt.
    sequencer: u8,
    /// Grows with each attempt and answer, so that an earlier retry is dropped.
    attempt: u64,
    pub(super) is_done: bool,
    /// The answer that became final.
    pub(super) answer: Option<Box<SoftAnswer>>,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    pub(super) operations: Vec<Operation>,
    tickets: BTreeMap<Ticket, usize>,
}

impl Run {
    /// Sends a new request. Of every three clients, one signs and one has credentials.
    pub(super) fn begin_operation(&mut self) {
        let number = self.clients.operations.len();
        let body = match self.plan.large_request == Some(number) {
            true => vec![b'x'; INLINE_BYTES_MAX + 1],
            false => format!("{number:0width$}", width = self.plan.body_bytes).into(),
        };
        let mut request = self.new_request(number, body);
        match self.rng.below(3) {
            0 => self.sign(&mut request),
            1 => request.fields.insert(0, ("authorization".to_owned(), "Bearer client".to_owned())),
            _ => {}
        }
        let is_forced = self.rng.permille(80);
        self.add_operation(request, is_forced);
    }

    /// Sends a plain request to the sequencers, and returns its number.
    pub(super) fn begin_probe(&mut self) -> usize {
        let number = self.clients.operations.len();
        let request = self.new_request(number, Vec::new());
        self.add_operation(request, false);
        number
    }

    fn new_request(&mut self, number: usize, body: Vec<u8>) -> Request {
        let mut request = drive::request("PUT", &format!("/k{}", self.rng.below(4)), body);
        request.fields.push(("idempotency-key".to_owned(), format!("\"{number:032}\"")));
        request
    }

    fn add_operation(&mut self, request: Request, is_forced: bool) {
        let (sequencer, number) =
            (self.order.layer.leader.unwrap_or(0), self.clients.operations.len());
        let operation =
            Operation { request, is_forced, sequencer, attempt: 0, is_done: false, answer: None };
        self.clients.operations.push(operation);
        self.attempt(number);
    }

    fn sign(&mut self, request: &mut Request) {
        let signer = &self.client_signer;
        let (key, created_s) = (signer.public(), Cluster::clock(self.base.now, 0).seconds());
        let params = signature_params(created_s, &key);
        let mut signature = ClientSignature { key, params, signature: Signature([0; 64]) };
        let base = signature_base(request, &self.policy.origin().name, &signature);
        signature.signature = signer.sign(base.expect("the request is well-formed").as_bytes());
        request.signature = Some(signature);
    }

    /// Sends a request again, unless something has happened to it since the retry was scheduled.
    pub(super) fn retry(&mut self, number: usize, attempt: u64) {
        let operation = &mut self.clients.operations[number];
        if operation.attempt == attempt {
            operation.sequencer = 1 - operation.sequencer;
            self.attempt(number);
        }
    }

    pub(super) fn retry_soon(&mut self, number: usize) {
        let after_ms = self.rng.range(50, 900);
        self.schedule_retry(number, after_ms);
    }

    fn schedule_retry(&mut self, number: usize, after_ms: u64) {
        let operation = &mut self.clients.operations[number];
        operation.attempt += 1;
        let attempt = operation.attempt;
        if !operation.is_done {
            self.schedule(after_ms, Event::Retry { operation: number, attempt });
        }
    }

    fn attempt(&mut self, number: usize) {
        let Operation { request, is_forced, sequencer, .. } = &self.clients.operations[number];
        let (is_forced, id) = (*is_forced, *sequencer);
        let request = Request { salt: Salt(self.rng.draw_bytes()), ..request.clone() };
        if is_forced {
            let replica = ReplicaId(u16::try_from(self.rng.below(REPLICAS.into())).unwrap_or(0));
            self.schedule_retry(number, TIMEOUT_MS);
            return self.submit(replica, request, Submitter::Client { operation: number });
        }
        if self.machine(id).status().is_none() {
            return self.retry_soon(number);
        }
        let ticket = self.new_ticket();
        self.clients.tickets.insert(ticket, number);
        self.schedule_retry(number, TIMEOUT_MS);
        self.input(id, NodeInput::Request { ticket, request });
    }

    /// Handles the replicas' answer to a forced request. Some clients then ask a sequencer too.
    pub(super) fn on_forced(&mut self, number: usize) {
        let asks_sequencer = self.rng.permille(300);
        let operation = &mut self.clients.operations[number];
        if std::mem::take(&mut operation.is_forced) {
            operation.is_done = !asks_sequencer;
            self.retry_soon(number);
        }
    }

    pub(super) fn on_answer(
        &mut self,
        id: u8,
        ticket: Ticket,
        answer: Result<Box<SoftAnswer>, Refusal>,
    ) {
        let Some(number) = self.clients.tickets.remove(&ticket) else {
            return self.fail(Check::Proofs, format!("s{id} answers ticket {ticket} twice"));
        };
        match answer {
            Ok(answer) => self.on_receipt(id, number, answer),
            Err(refusal) => self.on_refusal(id, number, &refusal),
        }
    }

    fn on_refusal(&mut self, id: u8, number: usize, refusal: &Refusal) {
        self.trace(|| format!("s{id} refuses request {number}: {}", refusal.detail));
        let operation = &mut self.clients.operations[number];
        // The table of signed requests stays full for longer than a run.
        let is_full = operation.request.signature.is_some() && refusal.detail.contains("signed");
        match refusal.code {
            "layer2-answered-before" => operation.is_done = true,
            _ if is_full => operation.is_done = true,
            "copies-silent" => {}
            _ if refusal.status >= 503 => {}
            // A Byzantine sequencer can use a client's key, and claim wrong answers.
            _ if self.plan.byzantine.is_some() => operation.is_done = true,
            code => self.fail(Check::Execution, format!("s{id} refuses request {number}: {code}")),
        }
        self.retry_soon(number);
    }

    fn on_receipt(&mut self, id: u8, number: usize, answer: Box<SoftAnswer>) {
        let (seal, is_pair) = (answer.receipt.seal, answer.receipt.second.is_some());
        let position = answer.receipt.place;
        self.trace(|| format!("s{id} answers request {number} at {position}, pair: {is_pair}"));
        let operation = &mut self.clients.operations[number];
        operation.attempt += 1;
        let sent = answer::sent(&operation.request);
        if let Err(error) = verify_soft(&self.policy, &Strict, &sent, &received(&answer)) {
            return self.fail(Check::Proofs, format!("a receipt of s{id} is invalid: {error}"));
        }
        self.count(if is_pair { "pair_receipts" } else { "alone_receipts" });
        if sent.body.len() > INLINE_BYTES_MAX {
            self.count("large_requests");
        }
        if self.rng.permille(100) {
            // The client has missed the answer.
            self.retry_soon(number);
        }
        let has_correct_signer = is_pair || self.plan.is_correct(id);
        let (receipt, awaited_since) = (Some((number, answer)), Some(self.now_ms()));
        self.add_promise(Promise {
            seal,
            is_binding: is_pair,
            has_correct_signer,
            receipt,
            awaited_since,
        });
    }

    pub(super) fn on_final(&mut self, number: usize, answer: Box<SoftAnswer>) {
        let operation = &mut self.clients.operations[number];
        (operation.is_done, operation.answer) = (true, Some(answer));
    }

    /// Verifies the final receipts that a sequencer still has for the clients' answers.
    pub(super) fn check_final_receipts(&mut self, id: u8) {
        let operations = std::mem::take(&mut self.clients.operations);
        for Operation { request, answer, .. } in &operations {
            let (Some(answer), Some(sequencer)) = (answer, self.machine(id).sequencer()) else {
                continue;
            };
            // A key that has left the window may have been executed again.
            if let RequestStatus::Final(receipt) = sequencer.request_status(&answer.id)
                && receipt.place == answer.receipt.place
            {
                let exchange = (&answer::sent(request), &received(answer));
                match verify_final(&self.policy, &Strict, exchange, &receipt) {
                    Ok(_) => self.count("final_receipts"),
                    Err(error) => {
                        let reason = format!("the final receipt for {}: {error}", receipt.place);
                        self.fail(Check::Proofs, reason);
                    }
                }
            }
        }
        self.clients.operations = operations;
    }
}

/// Returns an answer as its client gets it.
fn received(answer: &SoftAnswer) -> ReceivedResponse {
    let response = answer.response.clone();
    let mut fields = response.fields;
    fields.push(("content-digest".to_owned(), content_digest(&response.body)));
    fields.push(("quorate-soft".to_owned(), answer.receipt.value()));
    ReceivedResponse { status: response.status, fields, body: response.body }
}

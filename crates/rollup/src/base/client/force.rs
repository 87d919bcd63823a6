//! Submits clients' large requests to the replicas, which add them to the forced queue.
//!
//! A request keeps its salt and key, so it is queued at most once.

use super::{
    check::{ProvenExchange, covers_request},
    context::{Context, Heard},
    lookup::QUEUE_BYTES_MAX,
    order::{Order, Outcome, SALT_TIMEOUT_MS},
};
use crate::{
    derive::queued_request,
    port::{Input, Ticket},
};
use quorate_types::{Refusal, Request};

/// The most requests in flight. The forced queue holds no more.
const SUBMISSIONS_MAX: usize = 64;

/// The replicas' codes that a client can act on, with their statuses.
const CODES: &[(u16, &str)] = &[
    (400, "field-uncovered"),
    (401, "client-signature-wrong"),
    (401, "signature-malformed"),
    (401, "signature-outside-window"),
    (409, "answered-before"),
    (410, "answer-pruned"),
    (413, "body-too-large"),
    (422, "idempotency-key-reused"),
    (502, "copies-disagree"),
    (502, "copies-silent"),
    (503, "forced-queue-full"),
    (503, "no-quorum"),
    (503, "overloaded"),
    (503, "replay-table-full"),
    (504, "request-expired"),
];

#[derive(Debug, Default)]
pub(super) struct Submissions(Vec<Submission>);

#[derive(Debug)]
struct Submission {
    ticket: Ticket,
    order: Order,
    deadline: u64,
}

impl Submissions {
    pub(super) fn push(&mut self, cx: &mut Context, ticket: Ticket, request: Request) {
        let bytes: usize = self.0.iter().map(|it| it.order.request().bytes()).sum();
        if self.0.len() >= SUBMISSIONS_MAX || bytes + request.bytes() > QUEUE_BYTES_MAX {
            let detail = "too many large requests are on their way to the replicas";
            return cx.deliver(Input::Forced(ticket, Err(behind(detail.to_owned()))));
        }
        let (order, deadline) = (Order::new(cx, request), cx.now + SALT_TIMEOUT_MS);
        self.0.push(Submission { ticket, order, deadline });
    }

    pub(super) fn restart(&mut self, cx: &mut Context) {
        self.0.iter_mut().for_each(|submission| submission.order.restart(cx));
    }

    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) {
        self.0.retain_mut(|submission| {
            let Some(result) = submission.poll(cx, heard) else { return true };
            cx.deliver(Input::Forced(submission.ticket, result));
            false
        });
    }
}

impl Submission {
    fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) -> Option<Result<(), Refusal>> {
        match self.order.receive(cx, heard) {
            Some(Outcome::Answered(_, answer)) => Some(accept(cx, &answer)),
            Some(Outcome::Refused(status, code)) => {
                let detail = format!("the replicas refused the request with {status} {code}");
                Some(Err(refusal(status, &code, detail)))
            }
            None if cx.now >= self.deadline => {
                let detail = "the replicas did not answer in time, and the request may still take \
                              effect; try again with the same Idempotency-Key";
                Some(Err(behind(detail.to_owned())))
            }
            None => {
                self.order.send(cx);
                None
            }
        }
    }
}

fn accept(cx: &mut Context, answer: &ProvenExchange) -> Result<(), Refusal> {
    let response = &answer.exchange.response;
    if response.status != 202 {
        let problem: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let detail = problem["detail"].as_str().map_or_else(
            || format!("the replicas answered with status {}", response.status),
            str::to_owned,
        );
        return Err(refusal(response.status, problem["code"].as_str().unwrap_or(""), detail));
    }
    // An earlier attempt under the same key may have had other extra headers.
    let queued = queued_request(&answer.exchange).filter(|_| covers_request(&answer.exchange));
    if let Some(request) = queued {
        cx.cache.insert_unconfirmed(answer.entry(), request);
    }
    Ok(())
}

fn refusal(status: u16, code: &str, detail: String) -> Refusal {
    match CODES.iter().find(|(_, known)| *known == code) {
        Some((503, code)) => Refusal::new(503, code, detail).retry_after(1),
        Some((status, code)) => Refusal::new(*status, code, detail),
        None if status >= 500 => behind(detail),
        None => Refusal::new(502, "gateways-refused", detail),
    }
}

fn behind(detail: String) -> Refusal {
    Refusal::new(503, "layer2-behind", detail).retry_after(1)
}

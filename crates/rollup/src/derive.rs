//! Derives the order of layer 2 from the base layer's log.

use crate::{
    message::{BATCH_BYTES_MAX, BaseAnswer, Batch, OVERDUE_HEADER, Overdue, PREFIX},
    port::DerivedRecords,
    record::{Record, RecordRequest},
    units::Position,
};
use quorate_proof::{ChainRules, passing::FIRST_ANSWER, receipt::BatchProof};
use quorate_replica::{deploy, was_called};
use quorate_types::{Exchange, Index, Request, Response, Wire as _};

/// Returns the earlier entries that hold the overdue requests which this exchange executed.
pub fn overdue_entries(exchange: &Exchange) -> Vec<Index> {
    overdue(exchange).map(|(_, overdue)| overdue.entries).unwrap_or_default()
}

/// Returns the request of an exchange if the exchange added it to the forced queue: a client's
/// request, or the acceptance that decided a deployment.
pub fn queued_request(exchange: &Exchange) -> Option<Request> {
    let Exchange { request, response } = exchange;
    let is_first = response.field(FIRST_ANSWER).is_none();
    // An acceptance that is only counted gets a 202 too, but names no answer.
    let is_forced = response.status == 202
        && response.field("location").is_some()
        && !request.path.starts_with(PREFIX);
    let is_queued = is_forced || deploy::decided(ChainRules::NEWEST, exchange).is_some();
    (is_queued && is_first).then(|| Request::clone(request))
}

/// Whether a program's instances executed an entry but agreed on no answer.
pub fn is_disputed(exchange: &Exchange) -> bool {
    let is_query = exchange.request.path.starts_with(&format!("{PREFIX}entry/"));
    exchange.response.status == 502 && !is_query && was_called(ChainRules::NEWEST, exchange)
}

/// Rebuilds a disputed exchange from the replicas' later reply to `entry/N`.
pub fn resolve_dispute(exchange: &Exchange, reply: &str) -> Exchange {
    let mut lines = reply.lines();
    let count = u64::from(lines.next() == Some("executed"));
    let mut response = Response::new(200);
    response.body = BaseAnswer { count, ..BaseAnswer::default() }.text().into();
    if let Some(overdue) = lines.next().filter(|line| !line.is_empty()) {
        response = response.with_field(OVERDUE_HEADER, overdue.to_owned());
    }
    Exchange { request: exchange.request.clone(), response }
}

fn overdue(exchange: &Exchange) -> Option<(u64, Overdue)> {
    Overdue::from_header(exchange.response.field(OVERDUE_HEADER)?)
}

/// Returns the records that an entry executed: overdue requests first, then a batch. `forced` looks
/// up a request by its entry, and `proof` is the proof of this entry.
pub fn derive(
    entry: Index,
    exchange: &Exchange,
    mut forced: impl FnMut(Index) -> Option<Request>,
    proof: Option<BatchProof>,
) -> Vec<DerivedRecords> {
    let mut derived = Vec::new();
    if let Some((first, Overdue { time, clock, entries })) = overdue(exchange) {
        let records = entries.into_iter().map(|source| {
            let record = Record { request: RecordRequest::Forced(source), time, deadline: clock };
            (record.encode(), forced(source).map(|request| (source, request)))
        });
        let first = Position(first);
        derived.push(DerivedRecords { entry, records: records.collect(), first, proof: None });
    }
    if let Some(batch) = executed_batch(exchange) {
        let first = Position(batch.first);
        let records = batch.records.into_iter().map(|bytes| {
            let source = Record::forced_entry(&bytes).filter(|source| *source < entry);
            (bytes, source.and_then(|source| Some((source, forced(source)?))))
        });
        derived.push(DerivedRecords { entry, records: records.collect(), first, proof });
    }
    derived
}

/// Returns the part of an exchange's batch that the replicas executed in that exchange.
pub fn executed_batch(exchange: &Exchange) -> Option<Batch> {
    let Exchange { request, response } = exchange;
    let is_batch = request.method == "POST" && request.path.strip_prefix(PREFIX) == Some("batch");
    let answer = BaseAnswer::from_body(&response.body);
    let is_answered = is_batch && response.status == 200;
    let answer =
        answer.filter(|answer| is_answered && answer.skipped.is_none() && answer.count > 0)?;
    let mut batch = Batch::from_wire(&request.body, BATCH_BYTES_MAX).ok()?;
    batch.skip_to(answer.first);
    Some(batch)
}

//! Sends reads without ordering to random gateways, and checks every proof that a client accepts.
//!
//! A `current` read is linearizable if its index is at least that of everything that finished
//! before it was sent, and if its answer is the model's at that index.

mod invented;

use crate::{
    checks::{
        check::{RunRecord, common_log},
        model::Model,
        violation::{Check, Violation},
    },
    world::{Event, World, answer, machine::Input, machine_id::MachineId},
};
use quorate_proof::{ReadKind, SentRequest, read::READ, verify_read};
use quorate_replica::{Ticket, reads::ReadSubmission};
use quorate_types::{Index, Proven, Request, Response, Salt};
use std::{collections::BTreeMap, time::Duration};

#[derive(Default)]
pub(crate) struct Readers {
    /// The reads without an answer, each with the lowest index that it may have.
    open: BTreeMap<Ticket, (ReadSubmission, u64)>,
    /// The paths and responses of the accepted ones, by their index.
    accepted: BTreeMap<u64, Vec<(String, Response)>>,
    highest_current: u64,
    invented: invented::InventedReads,
}

/// Returns a read whose key and salt are made from `number`.
pub(crate) fn request(path: &str, number: u64) -> Request {
    let fields = vec![("idempotency-key".to_owned(), format!("\"{number:032}\""))];
    Request {
        fields,
        salt: Salt(u128::from(number).to_be_bytes()),
        ..quorate_service::drive::request("GET", path, "")
    }
}

fn sent(read: &ReadSubmission) -> SentRequest {
    let mut sent = answer::sent(&read.request);
    sent.fields.push((READ.to_owned(), read.kind.to_string()));
    sent
}

impl World {
    pub(crate) fn send_read(&mut self) {
        let machines: Vec<_> = self.layout.all().collect();
        let gateway = self.rng.pick(&machines).copied().unwrap_or_default();
        let finished = self.history.iter().filter_map(|it| Some(it.returned.as_ref()?.index.0));
        let newest = finished.fold(self.readers.highest_current, u64::max);
        let (kind, floor) = match self.rng.below(4) {
            0 => (ReadKind::After(Index(0)), 0),
            1 => (ReadKind::After(Index(newest)), newest),
            _ => (ReadKind::Current, newest),
        };
        self.attempts += 1;
        let request = request(&format!("/kv/k{}", self.rng.below(3)), self.attempts).into();
        let read = ReadSubmission { ticket: Ticket(self.attempts), kind, request };
        self.readers.open.insert(read.ticket, (read.clone(), floor));
        self.outcome.count_checked("reads-sent");
        self.submit_input(gateway, Input::Read(read));
        self.invent_read(gateway);
        if self.now < self.plan.healed {
            let pause = Duration::from_millis(self.rng.range(1, 100));
            self.schedule(self.now.plus(pause), Event::Read);
        }
    }

    pub(crate) fn check_read(&mut self, gateway: MachineId, ticket: Ticket, proven: Proven) {
        let Some((read, floor)) = self.readers.open.remove(&ticket) else { return };
        let (index, response) = (proven.facts.index.0, proven.response.clone());
        let received = answer::write(&read.request, proven);
        match verify_read(&self.cluster_of(gateway).policy, &self.verifier, &sent(&read), &received)
        {
            Err(_) if !self.is_correct(gateway) => {}
            Err(error) => {
                self.fail(Check::Proofs.broken(format!("a read does not verify: {error}")))
            }
            Ok(_) if index < floor => {
                let reason = format!("a read ({}) has entry {index}, after {floor}", read.kind);
                self.fail(Check::Linearizability.broken(reason));
            }
            Ok(_) => {
                let is_current = read.kind.is_current();
                self.outcome.count_checked(if is_current {
                    "reads-current"
                } else {
                    "reads-after"
                });
                if is_current {
                    self.readers.highest_current = self.readers.highest_current.max(index);
                }
                self.readers
                    .accepted
                    .entry(index)
                    .or_default()
                    .push((read.request.path.clone(), response));
            }
        }
    }
}

impl Readers {
    /// Compares each accepted read with the log's state at its index.
    pub(crate) fn check(&self, run: &RunRecord) -> Result<(), Violation> {
        let Some((&last, _)) = self.accepted.last_key_value() else { return Ok(()) };
        let (log, mut model) = (common_log(&run.logs)?, Model::new(run.tuning));
        model.set_tolerance(run.tolerance);
        if last >= log.len() as u64 {
            return Err(Check::Durability.broken(format!("entry {last} was read, and is lost")));
        }
        for (index, item) in (0..=last).zip(log) {
            model.next(item)?;
            for (path, response) in self.accepted.get(&index).into_iter().flatten() {
                if model.value(path) != (response.status != 404).then_some(&response.body) {
                    return Err(Check::Execution
                        .broken(format!("{path} was not {response:?} at entry {index}")));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

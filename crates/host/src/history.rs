//! Reads the log as a sequence of calls to an instance.

use super::state_loss::StateLoss;
use quorate_ledger::{Disk, LogReader};
use quorate_proof::Entry;
use quorate_replica::{
    ExecutionRules, differing_answer, entries::lacks_exchange, execute, was_called,
};
use quorate_types::{Call, Exchange, Index, LogItem, Request, Response};
use std::sync::Arc;

/// The calls that the instances have executed, read from the log.
#[derive(Debug)]
pub struct CallHistory<D> {
    /// The log.
    pub reader: LogReader<D>,
    /// The rules by which the replicas turn answers into entries.
    pub rules: ExecutionRules,
}

impl<D: Disk> CallHistory<D> {
    pub(super) fn end(&self) -> Index {
        Index(self.reader.size())
    }

    /// Returns the item at a position before the end of the log.
    pub(super) fn item(&self, index: Index) -> Result<LogItem, StateLoss> {
        let item = self.reader.item(index).map_err(|error| StateLoss::Log(error.to_string()))?;
        let item = item.ok_or_else(|| StateLoss::Log("the entry is missing".to_owned()))?;
        if lacks_exchange(&item) { Err(StateLoss::Pruned(index)) } else { Ok(item) }
    }

    /// Returns the call that the instances executed for an entry, if any, and its logged exchange.
    pub(super) fn call_at(
        &self,
        index: Index,
        item: &LogItem,
    ) -> Result<Option<(Call, Exchange)>, StateLoss> {
        let was_called = |it: &&Exchange| was_called(self.rules.version, it);
        let Some(exchange) = item.exchange.as_ref().filter(was_called).cloned() else {
            return Ok(None);
        };
        let entry = Entry::parse(&item.entry).map_err(|error| StateLoss::Log(error.to_string()))?;
        let time = entry.time;
        let seed = execute::seed(&self.rules.chain, index, &exchange.request);
        let request = Arc::clone(&exchange.request);
        Ok(Some((Call { index, time, seed, request }, exchange)))
    }

    /// Checks that an instance that gave this answer has the state that the log implies.
    pub(super) fn check_answer(
        &self,
        index: Index,
        answer: &Response,
        reads_are_harmless: bool,
    ) -> Result<(), StateLoss> {
        let recorded = self.reader.exchange(index).ok().flatten().flatten();
        let recorded = recorded.ok_or(StateLoss::Differs)?;
        if differing_answer(&self.rules, answer.clone(), &recorded).is_none() {
            Ok(())
        } else if was_called(self.rules.version, &recorded) {
            Err(StateLoss::Differs)
        } else if reads_are_harmless && is_read_only(&recorded.request) {
            Ok(())
        } else {
            Err(StateLoss::ExecutedAlone)
        }
    }

    /// Returns whether enough instances executed the last request of the log.
    pub(super) fn is_last_answered(&self) -> bool {
        let last = self.end().0.checked_sub(1).map(Index);
        let recorded = last.and_then(|last| self.reader.exchange(last).ok().flatten().flatten());
        recorded.is_some_and(|it| was_called(self.rules.version, &it))
    }
}

/// Returns whether a request changes nothing, according to its method (RFC 9110, 9.2.1).
pub(super) fn is_read_only(request: &Request) -> bool {
    matches!(request.method.as_str(), "GET" | "HEAD")
}

//! Reads the log as a sequence of calls to an instance.

use crate::status::state_loss::StateLoss;
use quorate_ledger::{Disk, LogReader};
use quorate_proof::Entry;
use quorate_replica::{
    ExecutionRules, entries::is_stripped, execute, instance::CallLog, was_called,
};
use quorate_types::{Call, Exchange, Index, LogItem, UnixMillis};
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
    /// Returns the item at a position before the end of the log.
    pub(crate) fn item(&self, index: Index) -> Result<LogItem, StateLoss> {
        let item = self.reader.item(index).map_err(|error| StateLoss::Log(error.to_string()))?;
        let item = item.ok_or_else(|| StateLoss::Log("the entry is missing".to_owned()))?;
        if is_stripped(&item) { Err(StateLoss::Pruned(index)) } else { Ok(item) }
    }

    /// Returns the time of the entry before this one.
    pub(crate) fn time_before(&self, end: Index) -> Option<UnixMillis> {
        let item = self.reader.item(Index(end.0.checked_sub(1)?)).ok()??;
        Entry::parse(&item.entry).ok().map(|entry| entry.time)
    }

    /// Returns the call that the instances executed for an entry, if any, and its logged exchange.
    pub(crate) fn call_at(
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
}

impl<D: Disk> CallLog for CallHistory<D> {
    fn rules(&self) -> &ExecutionRules {
        &self.rules
    }

    fn end(&self) -> Index {
        Index(self.reader.size())
    }

    fn exchange(&self, index: Index) -> Option<Exchange> {
        self.reader.exchange(index).ok().flatten().flatten()
    }
}

//! A process's log, as its instance sees it.

use quorate_ledger::{LogReader, MemoryDisk};
use quorate_proof::Entry;
use quorate_replica::{
    ExecutionRules, execute,
    instance::{CallLog, is_read_only},
    was_called,
};
use quorate_service::{Context, Kv, Service, State};
use quorate_types::{Call, Exchange, Index, LogItem, Response};

/// The state of one instance.
#[derive(Clone, Default)]
pub(super) struct ServiceState {
    pub(super) values: State,
    /// No response shows this number, so no comparison of answers can.
    pub(super) reads: u64,
}

/// The calls that the instances have executed.
pub(crate) struct ProcessLog {
    pub(crate) reader: LogReader<MemoryDisk>,
    pub(crate) rules: ExecutionRules,
}

impl ProcessLog {
    /// Replays an entry. Returns whether it has a call, or `None` if it is unreadable.
    pub(super) fn replay(&self, index: Index, state: &mut ServiceState) -> Option<bool> {
        let LogItem { entry, exchange, .. } = self.reader.item(index).ok()??;
        let time = Entry::parse(&entry).ok()?.time;
        let Some(Exchange { request, .. }) =
            exchange.filter(|it| was_called(self.rules.version, it))
        else {
            return Some(false);
        };
        let seed = execute::seed(&self.rules.chain, index, &request);
        self.execute(&Call { index, time, seed, request }, state);
        Some(true)
    }

    pub(super) fn execute(&self, call: &Call, state: &mut ServiceState) -> Response {
        state.reads += u64::from(is_read_only(&call.request));
        let authority = &self.rules.authority;
        Kv.handle(
            &mut Context::new(call.time, call.index, call.seed, authority, &mut state.values),
            &call.request,
        )
    }
}

impl CallLog for ProcessLog {
    fn rules(&self) -> &ExecutionRules {
        &self.rules
    }

    fn end(&self) -> Index {
        Index(self.reader.size())
    }

    fn exchange(&self, index: Index) -> Option<Exchange> {
        self.reader.item(index).ok()??.exchange
    }
}

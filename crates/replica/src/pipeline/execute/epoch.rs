//! Crosses the end of an epoch. Only execution does, because replays and audits must.

use super::{Execution, Fresh, RequestResult};
use crate::epochs::{EpochState, approval};
use quorate_proof::EntryKind;
use quorate_types::Request;
use std::sync::Arc;

impl Execution {
    pub(crate) fn epoch(&self) -> &EpochState {
        &self.epoch
    }

    pub(super) fn enter_epoch(&mut self) {
        if let Some(epoch) = self.epoch.enter() {
            self.record.epoch = epoch;
        }
    }

    pub(super) fn record_decision(
        &mut self,
        request: &Arc<Request>,
        fresh: &mut Vec<Fresh>,
    ) -> RequestResult {
        let index = self.record.next_index;
        let (exchange, digest) = self.exchange(request, approval::decided());
        self.replay.set_decision(&request.body);
        fresh.push(Fresh { kind: EntryKind::Exchange(digest), exchange: Some(exchange) });
        self.record.next_index = index.next();
        RequestResult { request: request.clone(), index, fresh: true }
    }
}

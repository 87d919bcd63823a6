//! Executes reads that are not ordered. They change nothing.
//!
//! # Rule `reads-leave-no-trace`
//!
//! A read never changes the replicated state. If a service inside the replicas writes, the change
//! is dropped and the read is ordered. A program's reads go only to its read instance.

use super::Execution;
use crate::outcomes::answers;
use crate::reads::BODIES_BYTES_MAX;
use quorate_types::{Call, Digest, Response};

impl Execution {
    /// Returns the covered response and the exchange digest of each read, or `None` for one that
    /// wrote (rule `reads-leave-no-trace`). `given` holds the answers of a read instance.
    pub(crate) fn read(
        &mut self,
        calls: &[Call],
        given: Vec<Option<Response>>,
    ) -> Vec<Option<(Response, Digest)>> {
        let before = self.state.clone();
        let mut given = given.into_iter();
        let mut bytes = 0;
        let read = |call: &Call| {
            let response = match self.rules.has_instances {
                _ if bytes >= BODIES_BYTES_MAX => return None,
                true => answers::admit(&self.rules, &call.request, given.next()??),
                false => self.run_service(&call.request, call.index, call.time, call.seed),
            };
            if self.state.root() != self.record.service {
                self.state = before.clone();
                return None;
            }
            bytes += response.body.len();
            let body = quorate_proof::sha256(&call.request.body);
            let (exchange, digest) = self.exchange(&call.request, &body, response);
            Some((exchange.response, digest))
        };
        calls.iter().map(read).collect()
    }
}

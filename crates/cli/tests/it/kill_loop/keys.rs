//! The clients' operations on keys, independent of how they reach the service.

use super::{
    history::{Histories, KeyRequest, KeyResponse},
    random::Random,
};
use quorate_client::Call;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

/// How many keys are in use at a time. The last ones are counters, which only CAS changes.
const SLOTS: usize = 5;
const COUNTERS: usize = 1;

/// The width to which a written number is padded, so that snapshots are frequent.
const PADDING: usize = 1024;

/// The keys that all clients share, with their histories.
pub(crate) struct Keys {
    pub(crate) histories: Histories,
    /// Separates these keys from those of an earlier run on the same data.
    prefix: &'static str,
    /// After this many operations, a new key replaces the one in a slot.
    operations_max: u64,
    calls: [AtomicU64; SLOTS],
    values: AtomicU32,
}

/// The counter that a client used last, and the value that it saw there.
#[derive(Default)]
pub(crate) struct LastCounter(String, Option<u32>);

/// An operation that is in its key's history and has no response yet.
pub(crate) struct PendingOperation {
    key: String,
    request: KeyRequest,
    id: usize,
}

impl Keys {
    pub(crate) fn new(prefix: &'static str, operations_max: u64) -> Self {
        let (histories, calls) = Default::default();
        Self { histories, prefix, operations_max, calls, values: AtomicU32::new(1) }
    }

    /// Draws a client's next operation.
    pub(crate) fn draw(&self, random: &mut Random, last: &mut LastCounter) -> PendingOperation {
        let slot = usize::try_from(random.below(SLOTS as u64)).unwrap();
        let is_counter = slot >= SLOTS - COUNTERS;
        let kind = if is_counter { "counter" } else { "register" };
        let generation = self.calls[slot].fetch_add(1, Relaxed) / self.operations_max;
        let key = format!("{}{kind}-{slot}-{generation}", self.prefix);
        if is_counter && last.0 != key {
            *last = LastCounter(key.clone(), None);
        }
        let request = match random.below(10) {
            _ if is_counter => KeyRequest::Cas { expect: last.1, set: last.1.unwrap_or(0) + 1 },
            0..4 => KeyRequest::Put(self.values.fetch_add(1, Relaxed)),
            4..8 => KeyRequest::Get,
            _ => KeyRequest::Delete,
        };
        self.begin(key, request)
    }

    /// Records that this operation is about to be sent.
    pub(crate) fn begin(&self, key: String, request: KeyRequest) -> PendingOperation {
        PendingOperation { id: self.histories.call(&key, request), key, request }
    }

    /// Records the service's response, and returns the value in it.
    pub(crate) fn record_response(
        &self,
        PendingOperation { key, request, id }: PendingOperation,
        status: u16,
        body: &[u8],
        last: &mut LastCounter,
    ) -> Option<u32> {
        let value = value_in(request, status, body);
        self.histories.record_response(&key, id, KeyResponse { status, value });
        match (request, status) {
            (KeyRequest::Cas { set, .. }, 200) => last.1 = Some(set),
            (KeyRequest::Cas { .. }, 409) => last.1 = value,
            _ => {}
        }
        value
    }

    /// Removes an operation that was not executed and never will be.
    pub(crate) fn withdraw(&self, PendingOperation { key, id, .. }: PendingOperation) {
        self.histories.withdraw(&key, id);
    }

    /// Records a no-agreement error. After `copies-silent` the request counts as not executed.
    /// Otherwise its outcome is unknown, and the operation stays open.
    pub(crate) fn record_no_agreement(&self, pending: PendingOperation, body: &[u8]) {
        if String::from_utf8_lossy(body).contains("copies-silent") {
            self.withdraw(pending);
        }
    }
}

impl PendingOperation {
    /// Returns the operation's request.
    pub(crate) fn call(&self) -> Call {
        let path = format!("/kv/{}", self.key);
        let text = |value: Option<u32>| value.map_or("null".to_owned(), |v| format!("\"{v}\""));
        let (method, path, body) = match self.request {
            KeyRequest::Put(value) => ("PUT", path, format!("{value:<PADDING$}")),
            KeyRequest::Get => ("GET", path, String::new()),
            KeyRequest::Delete => ("DELETE", path, String::new()),
            KeyRequest::Cas { expect, set } => {
                let body = format!(r#"{{"expect":{},"set":{}}}"#, text(expect), text(Some(set)));
                ("POST", path + "/cas", body)
            }
        };
        Call { method: method.to_owned(), body: body.into(), ..Call::get(path, "?") }
    }
}

fn value_in(request: KeyRequest, status: u16, body: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(body).expect("text, as it was written");
    match (request, status) {
        (KeyRequest::Get, 200) => {
            Some(text.trim_end().parse().expect("a number, as it was written"))
        }
        (KeyRequest::Cas { .. }, 409) => {
            let conflict: serde_json::Value = serde_json::from_str(text).expect("JSON");
            let actual = conflict.get("actual").expect("the actual value");
            actual.as_str().map(|value| value.parse().expect("a number"))
        }
        _ => None,
    }
}

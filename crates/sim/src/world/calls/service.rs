//! The key-value service with an outbox: some writes make a call, at once or by a timer.

use quorate_proof::call::{CallName, OUTBOX_PATH};
use quorate_replica::outbox::{Destination, Vouched};
use quorate_service::{Context, Kv, Service};
use quorate_types::{Index, Request, Response};
use serde_json::json;
use std::collections::BTreeMap;

/// It checks no proofs, and one replica calls it.
pub(super) const HOOK: &str = "hook";
/// It gives all replicas the same response.
pub(super) const BANK: &str = "bank";
/// It gives a new response each time.
pub(super) const RATES: &str = "rates";

/// Later entries make no calls, so that Byzantine clients cannot keep a run going.
const CALLING_ENTRIES: u64 = 120;
const TIMER_MS: u64 = 7_000;

pub(super) fn destination(name: &str) -> Destination {
    Destination {
        url: format!("https://{name}.example/v1").parse().expect("the names are plain"),
        vouched: if name == HOOK { Vouched::Single } else { Vouched::Confirmed },
        has_proof: name != HOOK,
    }
}

/// The call that an exchange makes.
pub(super) fn call_of(index: Index, request: &Request, response: &Response) -> Option<CallName> {
    let has_written = request.method == "PUT"
        && request.path.starts_with("/kv/")
        && response.status < 300
        && response.field("first-answer").is_none();
    let destination = match index.0 % 4 {
        0 => HOOK,
        1 => RATES,
        _ => BANK,
    };
    CallName::new(destination, &format!("call-{:020}", index.0))
        .filter(|_| has_written && index.0 < CALLING_ENTRIES)
}

/// Whether the receiver never settles a call, in a run with faults.
pub(super) fn is_stuck(name: &CallName) -> bool {
    name.destination() == BANK && name.id().ends_with("14")
}

/// The call that a request names. Like many frameworks, the service ignores the letter case.
pub(super) fn named_call(request: &Request) -> Option<CallName> {
    CallName::of_path(&request.path.to_ascii_lowercase())
}

/// Stores each call's due time under its path.
pub(super) struct Caller;

impl Service for Caller {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        if request.path == OUTBOX_PATH {
            return list(cx);
        }
        if let Some(name) = named_call(request) {
            return match &*request.method {
                "PUT" if cx.state().delete(name.path()) => Response::new(204),
                "GET" if cx.state().get(name.path()).is_some() => Response::new(200)
                    .with_field("call", "POST /charges")
                    .with_body("text/plain", name.to_string()),
                _ => Response::new(404),
            };
        }
        let response = Kv.handle(cx, request);
        if let Some(name) = call_of(cx.index(), request, &response) {
            let due = cx.now().0 + if cx.index().0.is_multiple_of(3) { TIMER_MS } else { 0 };
            cx.state().put(name.path(), due.to_string());
        }
        response
    }
}

fn list(cx: &mut Context<'_>) -> Response {
    let now = cx.now().0;
    let stored = cx.state().iter().filter_map(|(key, value)| {
        let name = CallName::of_path(str::from_utf8(key).ok()?)?;
        Some((name, str::from_utf8(value).ok()?.parse::<u64>().ok()?))
    });
    let (due, later): (Vec<_>, Vec<_>) = stored.partition(|(_, due)| *due <= now);
    let mut calls = BTreeMap::<_, Vec<_>>::new();
    due.iter().for_each(|(name, _)| calls.entry(name.destination()).or_default().push(name.id()));
    let listing = json!({ "calls": calls, "wake": later.iter().map(|(_, due)| due).min() });
    Response::new(200).with_body("application/json", listing.to_string())
}

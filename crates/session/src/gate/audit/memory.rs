//! What a gate must know of its audit log at a start.
//!
//! Each file but the first begins with a line that holds all of it. So a start reads only the
//! newest file, and the older ones can be archived.

use super::idempotency_keys::IdempotencyKeys;
use quorate_system::clock::wall_clock;
use serde_json::{Map, Value, json};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// After a restart, the gate refuses the requests that ran an operation within this time.
const REMEMBERED_MS: u64 = 600_000;

/// The event of a later file's first line.
pub(super) const CONTINUED: &str = "continued";

/// The state after some lines of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogMemory {
    /// The requests that committed a change under an `Idempotency-Key`. Clones share them.
    pub(crate) keys: Arc<IdempotencyKeys>,
    /// The transactions whose commit has no logged outcome, by request and transaction number.
    pub(crate) unsettled: BTreeMap<(String, u64), TransactionId>,
    /// The requests that executed something recently, and when.
    pub(crate) recent: HashMap<String, u64>,
}

/// The data with which the database can determine whether a transaction committed.
#[derive(Clone, Debug)]
pub(crate) struct TransactionId {
    pub(crate) number: String,
    /// The server's start time.
    pub(crate) server: String,
    /// How many bytes of the server's write-ahead log were on disk when the gate queried the id.
    pub(crate) wal: Option<u64>,
}

impl LogMemory {
    pub(super) fn add(&mut self, line: &Map<String, Value>) {
        let text = |name: &str| line.get(name).and_then(Value::as_str).unwrap_or_default();
        let number = |name: &str| line.get(name).and_then(Value::as_u64);
        let position = || (text("session").to_owned(), number("transaction").unwrap_or(0));
        match text("do") {
            "operation" => self.add_recent(text("session"), number("at")),
            "changes" => {
                let (wal, server) = (number("wal"), text("server").to_owned());
                let id = TransactionId { number: text("xid").to_owned(), server, wal };
                self.unsettled.insert(position(), id);
            }
            "committed" | "forgotten" | "finished" | "unknown" => {
                self.keys.note_effect(text("session"));
                self.unsettled.remove(&position());
            }
            "aborted" => drop(self.unsettled.remove(&position())),
            CONTINUED => {
                self.keys.note_effects(text("keys"));
                let unsettled = line.get("unsettled").and_then(Value::as_array);
                for changes in unsettled.into_iter().flatten().filter_map(Value::as_object) {
                    self.add(changes);
                }
                for (name, at) in
                    line.get("recent").and_then(Value::as_object).into_iter().flatten()
                {
                    self.add_recent(name, at.as_u64());
                }
            }
            _ => {}
        }
    }

    fn add_recent(&mut self, request: &str, at: Option<u64>) {
        if let Some(at) = at.filter(|at| is_recent(*at)) {
            self.recent.insert(request.to_owned(), at);
        }
    }

    /// Returns the first line of the file with this number, and forgets what it need not hold.
    pub(super) fn first_line(&mut self, file: u64) -> Map<String, Value> {
        self.recent.retain(|_, at| is_recent(*at));
        let unsettled = self.unsettled.iter().map(|((session, transaction), id)| {
            json!({
                "do": "changes", "session": session, "transaction": transaction,
                "xid": id.number, "server": id.server, "wal": id.wal,
            })
        });
        let members = [
            ("do", CONTINUED.into()),
            ("file", file.into()),
            ("keys", self.keys.effects().into()),
            ("unsettled", unsettled.collect()),
            ("recent", json!(self.recent)),
        ];
        members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

fn is_recent(at: u64) -> bool {
    at >= wall_clock().0.saturating_sub(REMEMBERED_MS)
}

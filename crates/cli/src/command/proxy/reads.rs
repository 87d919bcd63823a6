//! Chooses the kind of each read that the proxy sends.

use quorate_client::{Call, Client};
use quorate_proof::{GroupId, ReadKind, SentRequest, idempotency};
use quorate_system::locked;
use quorate_types::Index;
use std::{collections::BTreeMap, sync::Mutex};

#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum ReadMode {
    /// As new as an ordered request
    Current,
    /// At least as new as every response that this proxy has verified since its start
    After,
}

pub(super) struct Reads {
    mode: ReadMode,
    /// The highest verified index of each group, since each counts its own.
    highest: Mutex<BTreeMap<GroupId, u64>>,
}

impl Reads {
    pub(super) fn new(mode: ReadMode) -> Self {
        Self { mode, highest: Mutex::default() }
    }

    pub(super) fn kind(&self, client: &Client, call: &Call) -> ReadKind {
        let ReadMode::After = self.mode else { return ReadKind::Current };
        if call.fields.iter().any(|it| it.0 == idempotency::HEADER) {
            // This may be a retry, which gets its first response however old that is.
            return ReadKind::After(Index(0));
        }
        let Call { method, path, query, fields, body } = call.clone();
        let group = owner(client, &SentRequest { method, path, query, fields, body });
        let highest = locked(&self.highest);
        // A half continues the log of the group that has split.
        let of_log = highest.iter().filter(|it| group.is_within(*it.0)).map(|it| *it.1);
        ReadKind::After(Index(of_log.max().unwrap_or(0)))
    }

    pub(super) fn note(&self, client: &Client, sent: &SentRequest, index: Index) {
        let mut highest = locked(&self.highest);
        let highest = highest.entry(owner(client, sent)).or_default();
        *highest = index.0.max(*highest);
    }
}

fn owner(client: &Client, request: &SentRequest) -> GroupId {
    client.policies().map_or(GroupId::ROOT, |it| it.for_request(request).group())
}

//! How the instance stands, for those who ask.

use super::{findings::Findings, lost::REPLAY_DIFFERS};
use prometheus_client::metrics::counter::Counter;
use quorate_client::Endpoint;
use quorate_types::{Digest, Index, Slot};
use std::sync::{Mutex, PoisonError};

/// See the host's module.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum InstanceState {
    /// It executed everything before this place.
    InStep { next: Index },
    /// It is being brought back, and is at this place.
    Restoring { next: Index },
    /// Its replay differs from the log, and it waits for operators.
    Stopped,
    /// It is out for good.
    Fenced,
}

impl InstanceState {
    /// The word for it.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::InStep { .. } => "in-step",
            Self::Restoring { .. } => "restoring",
            Self::Stopped => "stopped",
            Self::Fenced => "fenced",
        }
    }
}

/// Why an instance is out of step.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Trouble {
    /// A stable code that `quorate explain` knows.
    pub(crate) code: &'static str,
    /// What happened, for people.
    pub(crate) reason: String,
}

/// What the host publishes.
#[derive(Debug)]
pub(crate) struct InstanceFigures {
    standing: Mutex<InstanceState>,
    trouble: Mutex<Option<Trouble>>,
    /// How its replay differs from the log.
    findings: Mutex<Option<Findings>>,
    /// The entry whose request the replay needs and the log lacks.
    missing: Mutex<Option<Index>>,
    /// Where the program listens that this replica runs.
    address: Mutex<Option<String>>,
    /// The version of that program.
    version: Mutex<Option<Digest>>,
    /// The last slot with a request that took too long and left the instance at work.
    late: Mutex<Option<Slot>>,
    /// Requests that the instance was to execute.
    pub(crate) calls: Counter,
    /// Those that it gave no answer to.
    pub(crate) failures: Counter,
}

impl Default for InstanceFigures {
    fn default() -> Self {
        let standing = Mutex::new(InstanceState::InStep { next: Index(1) });
        Self {
            standing,
            trouble: Mutex::default(),
            findings: Mutex::default(),
            missing: Mutex::default(),
            address: Mutex::default(),
            version: Mutex::default(),
            late: Mutex::default(),
            calls: Counter::default(),
            failures: Counter::default(),
        }
    }
}

impl InstanceFigures {
    /// How it stands.
    pub(crate) fn standing(&self) -> InstanceState {
        *self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why it is out of step, if it is.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let trouble = self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone();
        // Findings say more than the failed attempt did, and they end with an acceptance.
        trouble.filter(|it| it.code != REPLAY_DIFFERS).or_else(|| {
            self.findings().map(|it| Trouble { code: REPLAY_DIFFERS, reason: it.to_string() })
        })
    }

    /// How its replay differs from the log, until that is accepted or a replay matches.
    pub(super) fn findings(&self) -> Option<Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The entry that the replay cannot get past. A later checkpoint would replace it.
    pub(crate) fn blocked_at(&self) -> Option<Index> {
        let stopped = self.findings().filter(|it| it.is_stopped).map(|it| it.first.entry);
        stopped.max(*self.missing.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn publish_missing(&self, entry: Index) {
        *self.missing.lock().unwrap_or_else(PoisonError::into_inner) = Some(entry);
    }

    pub(super) fn has_findings(&self) -> bool {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Publishes findings. They replace the reason for which the replay began.
    pub(super) fn publish_findings(&self, findings: Option<Findings>) {
        if findings.is_some() {
            *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        *self.findings.lock().unwrap_or_else(PoisonError::into_inner) = findings;
    }

    /// The last slot in which the instance gave no answer in time and went on all the same: the
    /// request was at fault, and no instance.
    pub(crate) fn late(&self) -> Option<Slot> {
        *self.late.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn publish_late(&self, slot: Slot) {
        *self.late.lock().unwrap_or_else(PoisonError::into_inner) = Some(slot);
    }

    /// Where the program listens that this replica runs, once it does.
    pub(crate) fn address(&self) -> Option<String> {
        self.address.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn publish_address(&self, at: &Endpoint) {
        let address = Some(format!("http://{}", at.authority()));
        *self.address.lock().unwrap_or_else(PoisonError::into_inner) = address;
    }

    /// The version of the program that this replica runs, or is to run.
    pub(crate) fn version(&self) -> Option<Digest> {
        *self.version.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes which version is to run. What troubled another one says nothing about it.
    pub(super) fn publish_version(&self, version: Option<Digest>) {
        let mut published = self.version.lock().unwrap_or_else(PoisonError::into_inner);
        if *published != version {
            *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        *published = version;
    }

    /// Publishes why it is out of step. Of one that is out for good the first reason counts: what
    /// comes after it only follows from it.
    pub(super) fn publish_trouble(&self, trouble: Trouble, is_final: bool) {
        let mut published = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_final || published.is_none() {
            *published = Some(trouble);
        }
    }

    /// Publishes how it stands; tells whether the word for it is another one now.
    pub(super) fn publish(&self, standing: InstanceState) -> bool {
        let mut published = self.standing.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = published.word() != standing.word();
        *published = standing;
        if matches!(standing, InstanceState::InStep { .. }) {
            *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        changed
    }
}

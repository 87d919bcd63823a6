//! Describes to operators how a replay differs from the log. This file does no I/O.

use quorate_gateway::DifferenceStatus;
use quorate_replica::difference::{Difference, Parts};
use quorate_types::{Index, ReplicaId};
use std::{collections::BTreeSet, fmt};

/// The file in the data folder that shows the differing answers.
pub(crate) const DETAILS_FILE: &str = "differences.txt";

/// How many later differences that file shows.
const DETAILS_MAX: usize = 100;

/// How many methods of later differences are named.
const METHODS_MAX: usize = 16;

/// After this many failed attempts, a difference is unlikely to come from an unready program.
const PERSISTENT_AFTER: u32 = 2;

/// A replay's first difference that is not accepted, and the progress of resolving it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ReplayFindings {
    pub(crate) first: Difference,
    pub(crate) later: LaterDifferences,
    /// The number of failed attempts, and whether the host has stopped trying.
    pub(crate) attempts: u32,
    pub(crate) is_stopped: bool,
    /// The operators who accept the first difference, according to the log before `checked_before`.
    pub(crate) accepted_by: Vec<ReplicaId>,
    pub(crate) checked_before: Index,
    /// How many operators must accept it.
    pub(crate) quorum: usize,
    /// Whether other instances have answered a request since this replica started.
    pub(crate) others_answer: bool,
    /// Whether the program has checkpoints, so that its peers' files can replace the entry.
    pub(crate) has_checkpoints: bool,
    /// Whether the replica runs the program itself.
    pub(crate) has_program: bool,
    /// The folder in `data/program` with the last files that served.
    pub(crate) served_folder: Option<String>,
}

/// The differences that follow the first one.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct LaterDifferences {
    count: u64,
    lost_writes: u64,
    parts: Parts,
    methods: BTreeSet<String>,
    details: Vec<String>,
}

impl LaterDifferences {
    pub(crate) fn add(&mut self, difference: Difference) {
        self.count = self.count.saturating_add(1);
        self.lost_writes = self.lost_writes.saturating_add(difference.loses_write.into());
        self.parts = self.parts | difference.parts;
        if self.details.len() < DETAILS_MAX {
            self.details.push(detail_line(&difference));
        }
        // Clients choose methods, and the names end up in a command that operators paste.
        let is_plain = difference.method.bytes().all(|it| it.is_ascii_uppercase() || it == b'-');
        if is_plain && self.methods.len() < METHODS_MAX {
            self.methods.insert(difference.method);
        }
    }
}

fn detail_line(difference: &Difference) -> String {
    format!("entry {}: {}\n", difference.entry, difference.detail)
}

impl ReplayFindings {
    pub(crate) fn new(first: Difference, later: LaterDifferences, quorum: usize) -> Self {
        Self {
            checked_before: first.entry,
            first,
            later,
            attempts: 0,
            is_stopped: false,
            accepted_by: Vec::new(),
            quorum,
            others_answer: false,
            has_checkpoints: false,
            has_program: false,
            served_folder: None,
        }
    }

    /// Returns whether the difference has lasted long enough to ask peers for a later checkpoint.
    pub(crate) fn persists(&self) -> bool {
        self.is_stopped || self.attempts >= PERSISTENT_AFTER
    }

    /// Returns the command that accepts all differences found.
    fn accept_command(&self) -> String {
        let entry = self.first.entry;
        let parts = self.first.parts | self.later.parts;
        let methods: Vec<_> = self.later.methods.iter().map(String::as_str).collect();
        let later = match methods.is_empty() {
            true => String::new(),
            false => format!(" --later {}", methods.join(",")),
        };
        format!("quorate accept-difference --entry {entry} --differs {parts}{later}")
    }

    /// Returns the text of [`DETAILS_FILE`].
    pub(crate) fn details(&self) -> String {
        detail_line(&self.first) + &self.later.details.concat()
    }

    pub(crate) fn status(&self) -> DifferenceStatus {
        DifferenceStatus {
            entry: self.first.entry.0,
            method: self.first.method.clone(),
            differs: self.first.parts.names().map(str::to_owned).collect(),
            summary: self.first.summary.clone(),
            later: self.later.count,
            attempts: self.attempts,
            accept: self.accept_command(),
            accepted_by: self.accepted_by.iter().map(|replica| replica.0).collect(),
            needed: self.quorum,
            checked: self.checked_before.0,
        }
    }
}

/// One sentence per line. Gateways publish the text, so it quotes no request and no answer.
impl fmt::Display for ReplayFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = if self.others_answer { "Restart no other replica.\nThe" } else { "the" };
        writeln!(f, "{start} instance's replay differs from the log: it answers {}.", self.first)?;
        match self.later.count {
            0 => {}
            1 => writeln!(f, "1 later entry differs too.")?,
            count => writeln!(f, "{count} later entries differ too.")?,
        }
        let lost = self.later.lost_writes.saturating_add(self.first.loses_write.into());
        if lost > 0 {
            writeln!(f, "Accepting loses the answered writes that now fail: at least {lost}.")?;
        } else if self.later.methods.iter().any(|it| !matches!(it.as_str(), "GET" | "HEAD")) {
            writeln!(f, "Later writes that differ often mean that the instance has lost one.")?;
        }
        match self.is_stopped {
            true => write!(f, "It does not serve, and stopped after {} attempts", self.attempts)?,
            false => write!(f, "It does not serve, and the replica retries")?,
        }
        writeln!(f, "; {DETAILS_FILE} in the replica's data folder has the details.")?;
        if let Some(folder) = &self.served_folder {
            writeln!(f, "The last files that served are in program/{folder} in that folder.")?;
        }
        if !self.others_answer {
            writeln!(f, "If other instances still serve, restart no other replica.")?;
        }
        if self.has_program {
            write!(f, "If other replicas serve, `quorate deploy --again` saves their files, and ")?;
            writeln!(f, "this replica fetches them; state in memory is lost.")?;
        }
        if self.has_checkpoints {
            let fetch = "it fetches its peers' files at their next checkpoint";
            writeln!(f, "Or wait: {fetch}.")?;
        }
        writeln!(
            f,
            "If the program or its environment changed, undo that and restart the replica."
        )?;
        let quorum = self.quorum;
        let accept_command = self.accept_command();
        write!(f, "If the difference is harmless, {quorum} operators run `{accept_command}`")?;
        write!(f, ", each with its --config (under `quorate dev`: once, with a gateway's URL)")?;
        write!(f, "; this cannot be undone")?;
        let names: Vec<_> = self.accepted_by.iter().map(ToString::to_string).collect();
        if names.is_empty() { Ok(()) } else { write!(f, "; accepted by {}", names.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings() -> ReplayFindings {
        let write = |loses_write| Difference {
            entry: Index(3),
            method: "POST".to_owned(),
            parts: Parts::STATUS,
            summary: String::new(),
            detail: String::new(),
            loses_write,
            status: None,
        };
        let mut later = LaterDifferences::default();
        [true, false].into_iter().for_each(|is_lost| later.add(write(is_lost)));
        ReplayFindings::new(write(true), later, 3)
    }

    #[test]
    fn the_findings_count_lost_writes_and_name_the_files_that_have_them() {
        let text =
            ReplayFindings { served_folder: Some("previous".into()), ..findings() }.to_string();
        assert!(text.contains("at least 2.") && text.contains("program/previous "), "{text}");
    }

    #[test]
    fn the_findings_first_protect_the_instances_that_still_serve() {
        let text = ReplayFindings { others_answer: true, ..findings() }.to_string();
        assert!(text.starts_with("Restart no other replica."), "{text}");
    }
}

//! What a rehearsal has found, in the words that operators get.

use super::{
    comparison::Expectations,
    marks::Marks,
    probes::Evidence,
    routes::{parent_of, prefix_of},
    words::Word,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How many marks and probes of a loss are kept, so that later samples have them.
const MARKS_MAX: usize = 64;
const PROBES_MAX: usize = 16;

/// The result of a rehearsal. Only a pass or an exemption earns a vote.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// The program has saved and started, and no probe shows a loss.
    Passed(Pass),
    /// Such a switch is never rehearsed, for this reason.
    Exempt(String),
    /// The rehearsal can tell nothing, for this reason.
    Untested(String),
    /// It has evidence against the switch.
    Failed(Fault),
}

impl From<Fault> for Verdict {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}

/// What a switch has kept.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Pass {
    /// How many probes still show written data.
    pub requests: usize,
    /// What was not checked, or has changed without counting as a loss.
    pub notes: Vec<String>,
    /// Whether the probes of an earlier fault were among them.
    pub(super) covers_evidence: bool,
}

/// The kinds of evidence against a switch.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// The program no longer shows data.
    LostData,
    /// It fails when it is told to save.
    NotSaved,
    /// It does not start from the saved files.
    NotStarting,
    /// Even the running version answers 503 after a restart, as one that must be unlocked does.
    Unavailable,
}

/// Evidence against a switch.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Fault {
    /// Its kind.
    pub kind: FaultKind,
    /// What happens after the switch. It names paths and entries, but no mark or query. It may
    /// quote the program's output, so only operators get it.
    pub text: String,
    /// The routes that operators must discard to get past it.
    pub routes: Vec<String>,
    pub(super) evidence: Evidence,
}

impl Fault {
    /// Creates a fault of the program as a whole.
    #[must_use]
    pub fn of_program(kind: FaultKind, text: String) -> Self {
        Self { kind, text, routes: vec!["/".to_owned()], evidence: Evidence::default() }
    }

    /// Says that the probes at these positions do `what`.
    pub(super) fn of_probes(expected: &Expectations, positions: &[usize], what: &str) -> Self {
        let probes =
            Vec::from_iter(positions.iter().map(|position| &expected.all[*position].probe));
        let named = probes.first().map(|probe| probe.name());
        let sources = probes.iter().take(PROBES_MAX).map(|probe| probe.source).collect();
        Self {
            kind: FaultKind::LostData,
            text: format!("{} {what}", named.unwrap_or_default()),
            routes: routes_of(probes.iter().map(|probe| probe.request.path.as_str())),
            evidence: Evidence { marks: Vec::new(), probes: sources },
        }
    }

    /// Says that these marks are lost.
    pub(super) fn of_marks(expected: &Expectations, marks: &Marks, lost: &BTreeSet<Word>) -> Self {
        let positions = expected.showing(lost);
        let mark_of = |word: &Word| Some((*word, *marks.0.get(word)?));
        let of_first = positions.first().map(|first| lost & &expected.all[*first].answer.marks);
        let entries = of_first.iter().flatten().filter_map(mark_of).map(|(_word, mark)| mark.entry);
        let what = format!("no longer shows what {} wrote", name_entries(&entries.collect()));
        let mut fault = Self::of_probes(expected, &positions, &what);
        let first_then_others = of_first.iter().flatten().chain(lost);
        fault.evidence.marks = first_then_others.filter_map(mark_of).take(MARKS_MAX).collect();
        fault
    }
}

/// Returns few routes that cover these paths. Siblings become their parent, unless that is `/`.
fn routes_of<'a>(paths: impl Iterator<Item = &'a str>) -> Vec<String> {
    let prefixes = BTreeSet::from_iter(paths.map(prefix_of));
    let widen = |prefix: &String| {
        let parent = parent_of(prefix);
        let siblings = prefixes.iter().filter(|other| parent_of(other) == parent).count();
        let is_shared = siblings > 2 || prefixes.contains(parent);
        if is_shared && !parent.is_empty() { parent.to_owned() } else { prefix.clone() }
    };
    BTreeSet::from_iter(prefixes.iter().map(widen)).into_iter().collect()
}

fn name_entries(entries: &BTreeSet<u64>) -> String {
    match Vec::from_iter(entries)[..] {
        [] => "clients".to_owned(),
        [only] => format!("entry {only}"),
        [first, second] => format!("entries {first} and {second}"),
        [first, second, ref rest @ ..] => {
            format!("entries {first}, {second} and {} more", rest.len())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_routes_of_a_loss_are_few_and_never_wider_than_needed() {
        let routes = |paths: &str| routes_of(paths.split(' ')).join(" ");
        assert_eq!(routes("/orders/1 /orders/2 /orders /orders/new"), "/orders");
        assert_eq!(routes("/kv/a /kv/b /kv/c /api/cart"), "/api/cart /kv");
        assert_eq!(routes("/a /b /c"), "/a /b /c");
    }
}

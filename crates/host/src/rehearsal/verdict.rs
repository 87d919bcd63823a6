//! What a rehearsal has found, in the words that operators get.

use super::{
    comparison::Expectations,
    kinds::Kind,
    marks::Marks,
    probes::{Evidence, Probe},
    routes::{parent_of, prefix_of},
    words::Word,
};
use quorate_version::quote_for_shell;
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

impl From<Box<Fault>> for Verdict {
    fn from(fault: Box<Fault>) -> Self {
        Self::Failed(*fault)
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
    /// The kinds that it has covered.
    pub(super) kinds: Vec<Kind>,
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

/// What shows that data would be lost. Each sign has its own remedy.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Sign {
    /// A probe lacks it.
    #[default]
    Probe,
    /// A repeat is no longer refused.
    Refusal,
    /// A write has left no trace.
    Write,
    /// It lies outside the volumes, in the folders of these images.
    Files(Vec<(String, String)>),
}

/// Evidence against a switch.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Fault {
    /// Its kind.
    pub kind: FaultKind,
    /// What happens after the switch. It names paths and entries, but no mark or query. It may
    /// quote the program's output, so only operators get it.
    pub text: String,
    /// The routes and folders that operators must discard to get past it.
    pub routes: Vec<String>,
    #[serde(default)]
    pub(super) sign: Sign,
    pub(super) evidence: Evidence,
}

impl Fault {
    /// Creates a fault of the program as a whole.
    #[must_use]
    pub fn of_program(kind: FaultKind, text: String) -> Self {
        let routes = vec!["/".to_owned()];
        Self { kind, text, routes, sign: Sign::default(), evidence: Evidence::default() }
    }

    /// Says what is lost `after` a switch, such as "after a restart".
    #[must_use]
    pub fn describe_loss(&self, after: &str) -> String {
        let text = &self.text;
        match self.sign {
            Sign::Probe | Sign::Refusal => format!("{after}, {text}"),
            Sign::Write => format!("{text}, so that may be lost {after}"),
            Sign::Files(_) => format!("{text}, and that is lost {after}"),
        }
    }

    /// Says how to keep the data, unless it takes a program that saves it.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        let option = |(image, folder): &(String, String)| {
            format!(" --volume {}", quote_for_shell(&format!("{image}/{folder}")))
        };
        match &self.sign {
            Sign::Probe => None,
            Sign::Refusal => Some(
                "Wait until the lock has expired. Then deploy a version that saves it".to_owned(),
            ),
            Sign::Write => Some(
                "Read that data through the service, so that the next rehearsal can check it"
                    .to_owned(),
            ),
            Sign::Files(folders) => Some(format!(
                "Deploy the running version with `--edition {}{}`, which keeps those files. If that \
                 is no folder, or has code, let the program write to a volume instead",
                quorate_version::Profile::NEWEST.edition,
                String::from_iter(folders.iter().map(option))
            )),
        }
    }

    /// Returns the options with which `quorate deploy` gets past it, each after a space.
    #[must_use]
    pub fn discard_options(&self) -> String {
        self.routes.iter().map(|route| format!(" --discard {}", quote_for_shell(route))).collect()
    }

    /// Says that these requests do `what`.
    fn of_requests(probes: &[&Probe], what: &str) -> Self {
        let named = probes.first().map(|probe| probe.name()).unwrap_or_default();
        let routes = routes_of(probes.iter().map(|probe| probe.request.path.as_str()));
        Self { routes, ..Self::of_program(FaultKind::LostData, format!("{named} {what}")) }
    }

    pub(super) fn of_refusals(repeats: &[Probe]) -> Self {
        let mut fault = Self::of_requests(&Vec::from_iter(repeats), "is no longer refused");
        fault.evidence.repeats = repeats.iter().take(PROBES_MAX).map(|it| it.source).collect();
        Self { sign: Sign::Refusal, ..fault }
    }

    pub(super) fn of_unsaved(writes: &[Probe]) -> Self {
        let what = "changes no file, and nothing shows its data";
        let mut fault = Self::of_requests(&Vec::from_iter(writes), what);
        fault.evidence.writes = writes.iter().take(PROBES_MAX).map(|it| it.source.entry).collect();
        Self { sign: Sign::Write, ..fault }
    }

    /// Takes the prefix of an image, and a folder without its first slash.
    pub(super) fn of_folders(folders: BTreeSet<(String, String)>) -> Self {
        let is_inner = |(image, folder): &(String, String)| {
            let mut outer = folder.match_indices('/').map(|(end, _slash)| &folder[..end]);
            outer.any(|outer| folders.contains(&(image.clone(), outer.to_owned())))
        };
        let outermost = folders.iter().filter(|folder| !is_inner(folder)).take(PROBES_MAX);
        let folders = Vec::from_iter(outermost.cloned());
        let name =
            |(image, folder): &(String, String)| format!("{image}/{}", folder.escape_debug());
        let names = Vec::from_iter(folders.iter().map(name)).join(", ");
        let text = format!("requests have changed {names}, outside the volumes");
        Self {
            routes: folders.iter().map(|(image, folder)| format!("{image}{folder}")).collect(),
            sign: Sign::Files(folders),
            ..Self::of_program(FaultKind::LostData, text)
        }
    }

    /// Says that the probes at these positions do `what`.
    pub(super) fn of_probes(expected: &Expectations, positions: &[usize], what: &str) -> Self {
        let probes =
            Vec::from_iter(positions.iter().map(|position| &expected.all[*position].probe));
        let mut fault = Self::of_requests(&probes, what);
        fault.evidence.probes = probes.iter().take(PROBES_MAX).map(|it| it.source).collect();
        fault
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

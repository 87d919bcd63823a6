//! Stores why a replica withholds its vote for a checkpoint.
//!
//! A hold must outlast a restart. Otherwise the growing log would push the lost marks out of the
//! sample, and the loss would follow. A doubt stays in memory, because a restart finds it again.

use super::{
    routes::DiscardedRoutes,
    scratch::NO_ROOM,
    verdict::{Fault, FaultKind, Verdict},
};
use crate::CheckpointKind;
use quorate_system::files::{ignore_not_found, write};
use quorate_types::Index;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// How many rehearsals in a row must show the data again. One may be luck.
const PASSES_NEEDED: u8 = 2;

/// The most routes, marks and probes that a hold collects from several faults.
const ROUTES_MAX: usize = 64;
const MARKS_MAX: usize = 256;
const PROBES_MAX: usize = 32;

/// A fault that a rehearsal has found, and that has not been seen to end.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Hold {
    /// The first entry after the last switch, or dump. The next one ends the hold.
    since: u64,
    /// The fault.
    pub fault: Fault,
    /// The rehearsals since then that have shown its data.
    #[serde(skip)]
    passes: u8,
}

/// Why the last rehearsal could tell nothing. The replica then only follows f + 1 other votes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Doubt(String);

impl Doubt {
    /// Returns the doubt that a verdict leaves.
    #[must_use]
    pub fn after(verdict: &Verdict) -> Option<Self> {
        let Verdict::Untested(reason) = verdict else { return None };
        Some(Self(reason.clone()))
    }

    /// Whether the replica has no room for a dump either, whatever the others have found.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.0 == NO_ROOM
    }

    /// Says what is at stake, and how to go on. It may end with the program's output.
    #[must_use]
    pub fn reason(&self) -> String {
        format!(
            "it cannot be tested, and might lose any data that the program has not saved. Fix the \
             cause, and the replica tries again by itself. Or go without rehearsals: set discard = \
             [\"/\"] in [copy]. The cause: {}",
            self.0
        )
    }
}

fn path_in(data: &Path, kind: CheckpointKind) -> PathBuf {
    data.join(match kind {
        CheckpointKind::Plain => "checkpoint-hold",
        CheckpointKind::Dump => "dump-hold",
    })
}

impl Hold {
    /// Reads the hold in a data folder, unless the switch before `since` has ended it. A damaged
    /// file still holds.
    #[must_use]
    pub fn read(data: &Path, kind: CheckpointKind, since: Index) -> Option<Self> {
        let bytes = match fs::read(path_in(data, kind)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            read => read.unwrap_or_default(),
        };
        let hold = serde_json::from_slice(&bytes).unwrap_or_else(|_| {
            let text = "the program has lost data, but the record of that is damaged".to_owned();
            Self { since: since.0, fault: Fault::of_program(FaultKind::LostData, text), passes: 0 }
        });
        hold.applies_after(since).then_some(hold)
    }

    /// Whether it concerns the checkpoint after the switch before this entry.
    #[must_use]
    pub fn applies_after(&self, since: Index) -> bool {
        self.since >= since.0
    }

    /// Stores a hold durably, or removes the stored one.
    pub fn store(hold: Option<&Self>, data: &Path, kind: CheckpointKind) -> io::Result<()> {
        match hold {
            Some(hold) => write(&path_in(data, kind), serde_json::to_vec(hold)?),
            None => ignore_not_found(fs::remove_file(path_in(data, kind))),
        }
    }

    /// Returns the hold after a rehearsal. Without one, the replica votes.
    #[must_use]
    pub fn after(earlier: Option<Self>, verdict: Verdict, since: Index) -> Option<Self> {
        match (earlier, verdict) {
            (None, Verdict::Failed(fault)) => Some(Self { since: since.0, fault, passes: 0 }),
            (Some(hold), Verdict::Failed(fault)) => {
                Some(Self { fault: merge(hold.fault, fault), passes: 0, ..hold })
            }
            (Some(hold), Verdict::Passed(pass)) if pass.covers_evidence => {
                let passes = hold.passes + 1;
                (passes < PASSES_NEEDED).then_some(Self { passes, ..hold })
            }
            (earlier, Verdict::Passed(_) | Verdict::Exempt(_) | Verdict::Untested(_)) => {
                earlier.map(|hold| Self { passes: 0, ..hold })
            }
        }
    }

    /// Whether the last rehearsal has shown the data, so that the next one may end the hold.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.passes > 0
    }

    /// Whether the operator has given up all that is lost.
    #[must_use]
    pub fn is_discarded(&self, discarded: &DiscardedRoutes) -> bool {
        self.fault.routes.iter().all(|route| discarded.covers(route))
    }

    /// Like [`Self::reason`], for a hold of dumps.
    #[must_use]
    pub fn reason_against_dump(&self) -> String {
        let Fault { kind, text, routes, .. } = &self.fault;
        if *kind != FaultKind::LostData {
            return format!("the dump does not work: {text}");
        }
        format!(
            "{}. {}. Or give it up: set discard = {} in [copy]",
            self.fault.describe_loss("after a dump"),
            self.fault.remedy().as_deref().unwrap_or("Deploy a script that saves that"),
            serde_json::json!(routes)
        )
    }

    /// Says what happens, and how to go on. It may end with the program's output.
    #[must_use]
    pub fn reason(&self) -> String {
        let Fault { kind, text, routes, .. } = &self.fault;
        match kind {
            FaultKind::LostData => format!(
                "{}. {}. Or give it up: set discard = {} in [copy], or run `quorate deploy \
                 --again{}`",
                self.fault.describe_loss("after a restart"),
                self.fault.remedy().unwrap_or_else(|| format!(
                    "Make the program save that: read it out, deploy such a version with `{}`, and \
                     write it back",
                    self.fault.discard_options().trim_start()
                )),
                serde_json::json!(routes),
                self.fault.discard_options()
            ),
            FaultKind::NotSaved => text.clone(),
            FaultKind::NotStarting => format!("the program does not start from its files: {text}"),
            FaultKind::Unavailable => format!(
                "after a restart, {text}. If it needs an operator's request then, take checkpoints \
                 with `quorate deploy --again`"
            ),
        }
    }
}

/// Keeps the evidence of lost data, so that a later, harmless fault cannot displace it.
fn merge(mut earlier: Fault, later: Fault) -> Fault {
    fn append<T: PartialEq>(all: &mut Vec<T>, more: Vec<T>, length_max: usize) {
        for item in more {
            if all.len() < length_max && !all.contains(&item) {
                all.push(item);
            }
        }
    }
    if earlier.kind != FaultKind::LostData {
        return later;
    }
    if later.kind == FaultKind::LostData {
        earlier.text = later.text;
        earlier.sign = later.sign;
        append(&mut earlier.routes, later.routes, ROUTES_MAX);
        append(&mut earlier.evidence.marks, later.evidence.marks, MARKS_MAX);
        append(&mut earlier.evidence.probes, later.evidence.probes, PROBES_MAX);
        append(&mut earlier.evidence.repeats, later.evidence.repeats, PROBES_MAX);
        append(&mut earlier.evidence.writes, later.evidence.writes, PROBES_MAX);
    }
    earlier
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CheckpointKind::Plain, rehearsal::Pass};

    const SINCE: Index = Index(40);

    fn lost(route: &str) -> Verdict {
        let fault = Fault::of_program(FaultKind::LostData, format!("GET {route} is empty"));
        Verdict::Failed(Fault { routes: vec![route.to_owned()], ..fault })
    }

    fn after(verdicts: impl IntoIterator<Item = Verdict>) -> Option<Hold> {
        verdicts.into_iter().fold(None, |hold, verdict| Hold::after(hold, verdict, SINCE))
    }

    #[test]
    fn only_two_passes_that_show_the_lost_data_end_a_hold() {
        let pass = |covers_evidence| Verdict::Passed(Pass { covers_evidence, ..Pass::default() });
        let untested = || Verdict::Untested("too long".into());
        assert_eq!(after([untested(), pass(false)]), None);
        assert!(after([lost("/a"), untested(), pass(false), pass(false), pass(true)]).is_some());
        assert!(after([lost("/a"), pass(true), lost("/a"), pass(true)]).is_some());
        assert_eq!(after([lost("/a"), pass(true), pass(true)]), None);
        // Otherwise the replica would rehearse without a pause.
        assert!(!after([lost("/a"), pass(true), untested()]).unwrap().is_ending());
    }

    #[test]
    fn every_route_that_was_lost_must_be_discarded() {
        let not_saved = Verdict::Failed(Fault::of_program(FaultKind::NotSaved, String::new()));
        let hold = after([lost("/orders"), not_saved, lost("/recent")]).unwrap();
        assert!(hold.reason().contains(r#"discard = ["/orders","/recent"]"#), "{hold:?}");
        for (routes, is_discarded) in [("/recent", false), ("/recent /orders", true), ("/", true)] {
            let routes = Vec::from_iter(routes.split(' ').map(str::to_owned));
            assert_eq!(hold.is_discarded(&DiscardedRoutes::among(&routes)), is_discarded);
        }
    }

    #[test]
    fn a_hold_outlasts_a_restart_and_damage_but_not_a_switch() {
        let data = tempfile::tempdir().unwrap();
        let hold = after([lost("/cart")]);
        Hold::store(hold.as_ref(), data.path(), Plain).unwrap();
        assert_eq!(Hold::read(data.path(), Plain, SINCE), hold);
        // A replica whose instance does not start knows no switch.
        assert!(Hold::read(data.path(), Plain, Index(1)).unwrap().applies_after(SINCE));
        assert_eq!(Hold::read(data.path(), Plain, SINCE.next()), None);
        fs::write(path_in(data.path(), Plain), "{").unwrap();
        assert!(Hold::read(data.path(), Plain, SINCE).is_some());
        Hold::store(None, data.path(), Plain).unwrap();
        assert_eq!(Hold::read(data.path(), Plain, SINCE), None);
    }
}

//! Tells operators under which rules a version runs, and what its checkpoints may lose.

use quorate_gateway::{Audience, ProgramRules, ProgramWarning};
use quorate_sandbox::Notices;
use quorate_store::{
    states::KeptStates,
    versions::{NOTICES_FILE, ProgramVersions},
};
use quorate_types::Digest;
use quorate_version::Profile;
use std::fs;
use tracing::warn;

/// The file that says why the last switch may have lost writes.
const NOT_SAVED_FILE: &str = "not-saved";
const NOT_SAVED: &str = "program-not-saved";

/// The file that marks a version that has saved without an error.
const CLEAN_STOP_FILE: &str = "stopped-cleanly";

const OLD_RULES: &str = "program-old-folder-rules";
const OLD_RULES_REASON: &str =
    "checkpoints and deployments revive deleted files and reset file times";

const OLD_EDITION: &str = "program-old-edition";
/// The worst fault of each older edition.
const OLD_EDITION_REASONS: [&str; quorate_version::edition::NEWEST as usize] = [
    "Python and Node scripts that the program starts can repeat their random values",
    "one GET that times out can keep the program from ever restarting",
    "checkpoints lose files named *.pid, and can keep a failed save",
    "checkpoints can keep a save that was cut short",
    "users of this machine can reach the program, each instance repeats its outside calls, and \
     clients can compute Quorate-Seed",
    "no service can restart after an exit, owners and the keys that protect a service have no \
     effect, and an image's visitors come from a private address",
];

/// Logs a warning if a version that starts has outdated rules.
pub(crate) fn warn_of_old_rules(versions: &ProgramVersions, version: &Digest) {
    for ProgramWarning { code, reason } in versions.rules_of(version).iter().flat_map(outdated) {
        warn!(code, "{reason}");
    }
}

/// Records and logs why the program has not saved at the last switch. Gateways publish the
/// reason, so it must not quote the program.
pub(crate) fn note_not_saved(versions: &ProgramVersions, reason: &str) {
    warn!(code = NOT_SAVED, "{reason}");
    // The file only feeds the status, so its errors must not fail the switch.
    let _ = fs::write(versions.path().join(NOT_SAVED_FILE), reason);
}

/// Records that the last switch has lost no write. The next one repeats this.
pub(crate) fn forget_not_saved(versions: &ProgramVersions) {
    let _ = fs::remove_file(versions.path().join(NOT_SAVED_FILE));
}

/// Records that a version has saved without an error. The next switch repeats this.
pub(crate) fn note_clean_stop(versions: &ProgramVersions, version: &Digest) {
    forget_not_saved(versions);
    let _ = fs::File::create_new(versions.folder(version).join(CLEAN_STOP_FILE));
}

/// Whether a version has ever done so here.
pub(crate) fn has_stopped_cleanly(versions: &ProgramVersions, version: &Digest) -> bool {
    versions.folder(version).join(CLEAN_STOP_FILE).exists()
}

fn has_files(versions: &ProgramVersions, version: &Digest) -> bool {
    fs::read_dir(versions.folder(version).join("files"))
        .is_ok_and(|mut files| files.next().is_some())
}

/// Returns what a status page says about the running version.
pub fn status(
    versions: &ProgramVersions,
    version: Option<Digest>,
    audience: Audience,
) -> ProgramRules {
    let rules = version.and_then(|it| versions.rules_of(&it));
    let not_saved = fs::read_to_string(versions.path().join(NOT_SAVED_FILE)).ok();
    let not_saved = not_saved.map(|reason| match reason.split_once(": set keep_killed") {
        // The rest has the version's hash.
        Some((start, _setting)) if audience == Audience::Public => warning(NOT_SAVED, start),
        _ => warning(NOT_SAVED, &reason),
    });
    let notices =
        version.iter().flat_map(|it| Notices::read(&versions.folder(it).join(NOTICES_FILE)).0);
    let mut warnings: Vec<_> = rules.iter().flat_map(outdated).chain(not_saved).collect();
    warnings.extend(notices.filter_map(|notice| notice.warning(audience)));
    warnings.dedup();
    let states = KeptStates::of(versions.clone());
    warnings.extend(states.damage_warning());
    warnings.extend(versions.damage_warning());
    warnings.extend(states.repair_warning());
    let rules = rules.unwrap_or_default();
    let dropped = rules.volatile.iter().map(|name| format!("--volatile-field {name}"));
    let replace = rules.replace.iter().map(ToString::to_string).chain(dropped).collect();
    let first = versions.first_hashes();
    ProgramRules {
        first_version: first.map(|first| first.version.to_string()),
        first_files: first.map(|first| first.files.to_string()),
        agree: rules.names(),
        checkpoint_entries: None,
        last_checkpoint: None,
        has_files: version.is_some_and(|version| has_files(versions, &version)),
        shares_versions: false,
        edition_max: Profile::NEWEST.edition,
        replace,
        warnings,
    }
}

/// Returns a warning for each fix that these rules lack.
fn outdated(rules: &Profile) -> impl Iterator<Item = ProgramWarning> {
    let folder = (!rules.folder).then_some((OLD_RULES, OLD_RULES_REASON));
    let edition = OLD_EDITION_REASONS.get(usize::from(rules.edition));
    let newest = Profile::NEWEST.edition;
    let remedy = format!(
        "upgrade all members, and then deploy the running version with `--edition {newest}`"
    );
    let faults = folder.into_iter().chain(edition.map(|reason| (OLD_EDITION, *reason)));
    faults.map(move |(code, reason)| warning(code, &format!("{reason}; {remedy}")))
}

fn warning(code: &str, reason: &str) -> ProgramWarning {
    ProgramWarning { code: code.to_owned(), reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::Store;

    #[test]
    fn the_status_names_a_versions_rules_and_warns_of_old_ones() {
        let home = tempfile::tempdir().unwrap();
        let versions = Store::at(home.path()).versions();
        let of = |rules: Profile| {
            let (version, _is_new) = versions.add(&rules.join("run"), None).unwrap();
            status(&versions, Some(version), Audience::Public)
        };
        let oldest = of(Profile::default());
        assert!(oldest.warnings[0].code == "program-old-folder-rules" && oldest.lacks_trace());
        let old = of(Profile { edition: 0, ..Profile::NEWEST });
        assert_eq!(old.warnings[0].code, "program-old-edition");
        let newest = of(Profile::NEWEST);
        assert_eq!((newest.agree, newest.warnings), (Profile::NEWEST.names(), Vec::new()));
        assert!(!status(&versions, None, Audience::Public).lacks_trace(), "they may have it");
    }

    #[test]
    fn the_public_learns_of_a_failed_save_but_not_the_versions_hash() {
        let home = tempfile::tempdir().unwrap();
        let versions = Store::at(home.path()).versions();
        fs::create_dir_all(versions.path()).unwrap();
        note_not_saved(&versions, "it was killed; accept the loss: set keep_killed = \"HASH\"");
        let reason = |audience| status(&versions, None, audience).warnings.remove(0).reason;
        assert_eq!(reason(Audience::Public), "it was killed; accept the loss");
        assert!(reason(Audience::Operators).contains("HASH"));
    }
}

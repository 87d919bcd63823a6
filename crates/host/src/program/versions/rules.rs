//! Decides which rules a deployed version gets, and tells operators what a checkpoint may lose.

use super::{NOTICES_FILE, ProgramVersions, Unhashed, again::AGAIN, hash_files, hash_version};
use crate::program::{FilesError, ImageRules, Mechanism, Preamble, notices::Notices};
use quorate_gateway::{Audience, ProgramRules, ProgramWarning};
use quorate_types::Digest;
use std::{fs, io, path::Path};
use tracing::warn;

/// The file that says why the last switch may have lost writes.
const NOT_SAVED_FILE: &str = "not-saved";
const NOT_SAVED: &str = "program-not-saved";

/// The file that marks a version that has saved without an error.
const CLEAN_STOP_FILE: &str = "stopped-cleanly";

const OLD_RULES: &str = "program-old-folder-rules";
const OLD_RULES_REASON: &str = "checkpoints and deployments revive deleted files and reset file \
    times; upgrade all members, and then run `quorate deploy --agree folder --run .. --files ..`";

const OLD_EDITION: &str = "program-old-edition";
const OLD_EDITION_REASON: &str = "Python and Node scripts that the program starts can repeat their \
    random values; upgrade all members, and then run \
    `quorate deploy --edition 3 --run .. --files ..`";
const EDITION_1_REASON: &str = "one GET that times out can keep the program from ever restarting; \
    upgrade all members, and then run `quorate deploy --edition 3 --run .. --files ..`";
const EDITION_2_REASON: &str = "checkpoints lose files named *.pid, and can keep a failed save; \
    upgrade all members, and then run `quorate deploy --edition 3 --run .. --files ..`";

impl ProgramVersions {
    /// Returns the rules of a version, or `None` if it is missing.
    pub fn rules_of(&self, version: &Digest) -> Option<Preamble> {
        fs::read_to_string(self.folder(version).join("line")).ok().map(|it| Preamble::of(&it))
    }

    /// Returns a version's entries between checkpoints: 0 for none, or `None` if it is missing.
    pub fn interval_of(&self, version: &Digest, configured: Option<u64>) -> Option<u64> {
        Some(self.rules_of(version)?.checkpoint_entries.or(configured).unwrap_or(0))
    }

    /// Returns the running version's interval, if it or the configuration has one, even 0.
    pub fn stated_interval(&self, configured: Option<u64>) -> Option<u64> {
        let rules = self.newest().and_then(|(manifest, _)| self.rules_of(&manifest.version));
        rules.and_then(|rules| rules.checkpoint_entries).or(configured)
    }

    /// Whether all peers understand messages about states.
    pub fn announces_states(&self, configured: Option<u64>) -> bool {
        let running = self.newest().map(|(manifest, _)| manifest.version).or(self.stored_first());
        let rules = running.and_then(|version| self.rules_of(&version)).unwrap_or_default();
        rules.checkpoint_entries.or(configured).is_some()
            || rules.again.is_some()
            || rules.edition >= 2
    }

    /// Whether the newest kept state belongs to a version that is missing here.
    pub fn lacks_running_version(&self) -> bool {
        self.newest().is_some_and(|(manifest, _)| !self.contains(&manifest.version))
    }

    /// Like [`Self::add`], but the version inherits the rules of the first one and of those that
    /// the log has `decided`, oldest first. If it is one of the latter and is missing, it gets its
    /// own rules.
    pub fn add_deployed(
        &self,
        command: &str,
        files: Option<&Path>,
        decided: &[Digest],
    ) -> Result<(Digest, bool), FilesError> {
        let derive = || decided.iter().try_for_each(|version| self.derive(version).map(drop));
        derive()?;
        // Requests would wait for this at the switch.
        let unpack = |command: String| {
            self.prepare_inputs(&command).and(Ok(command)).map_err(io::Error::other)
        };
        let (version, is_new) = self.add_as(files, Unhashed::Keep, |copy| {
            let (asked, line) = Preamble::split(command).map_err(std::io::Error::other)?;
            let earlier = self.stored_first().into_iter().chain(decided.iter().copied());
            let earlier: Vec<_> = earlier.filter_map(|it| self.rules_of(&it)).collect();
            let missing: Vec<_> = decided.iter().filter(|it| !self.contains(it)).collect();
            let known = || earlier.iter().chain([&asked]);
            // A missing version may have inherited its rules from any stored one.
            let stored: Vec<_> =
                self.all().iter().filter_map(|other| self.rules_of(other)).collect();
            if let Some(command) = find_missing(&missing, (&asked, &stored), line, copy, files)? {
                return unpack(command);
            }
            // Every release that knows `folder` knows `contained` too.
            let has_folder = known().any(|it| it.folder);
            // The edition must not depend on the build, or one deployment would get two hashes.
            let edition = known().map(|it| it.edition).max().unwrap_or_default();
            let base = match has_folder {
                true => Preamble { edition, ..Preamble::NEWEST },
                false => Preamble::default(),
            };
            let last = earlier.last().cloned().unwrap_or_default();
            let image = next_image(&asked, &last).map_err(io::Error::other)?;
            let mechanisms = asked.mechanisms.or(last.mechanisms).unwrap_or_default();
            let inherited_ports = last.own_ports.filter(|_| mechanisms.contains(&Mechanism::Trace));
            let checkpoint_entries = asked.checkpoint_entries.or(last.checkpoint_entries);
            let volatile = asked.volatile.or(last.volatile).filter(|names| !names.is_empty());
            let root = asked.root.or(last.root).filter(|root| root != Preamble::NONE);
            let env_file = asked.env_file.or(last.env_file).filter(|hash| hash != Preamble::NONE);
            let again = last.again;
            let rules =
                Preamble { checkpoint_entries, root, image, env_file, volatile, again, ..base }
                    .with(mechanisms, asked.replace.or(last.replace).unwrap_or_default())
                    .with_own_ports(asked.own_ports.or(inherited_ports).unwrap_or_default());
            rules.check().map_err(io::Error::other)?;
            let command = unpack(rules.join(line))?;
            // A root that was decided must stay available, whatever it holds.
            if let Some(root) = rules.root_id()
                && earlier.iter().all(|other| other.root != rules.root)
            {
                self.root_archive(root).check_processor().map_err(io::Error::other)?;
            }
            Ok(command)
        })?;
        derive().and(Ok((version, is_new)))
    }

    /// Logs a warning if a version that starts has outdated rules.
    pub(crate) fn warn_of_old_rules(&self, version: &Digest) {
        for ProgramWarning { code, reason } in self.rules_of(version).iter().flat_map(outdated) {
            warn!(code, "{reason}");
        }
    }

    /// Records and logs why the program has not saved at the last switch. Gateways publish the
    /// reason, so it must not quote the program.
    pub(crate) fn note_not_saved(&self, reason: &str) {
        warn!(code = NOT_SAVED, "{reason}");
        // The file only feeds the status, so its errors must not fail the switch.
        let _ = fs::write(self.0.join(NOT_SAVED_FILE), reason);
    }

    /// Records that a version has saved without an error.
    pub(crate) fn note_clean_stop(&self, version: &Digest) {
        // The next switch repeats both.
        let _ = fs::remove_file(self.0.join(NOT_SAVED_FILE));
        let _ = fs::File::create_new(self.folder(version).join(CLEAN_STOP_FILE));
    }

    /// Whether a version has ever done so here.
    pub(crate) fn has_stopped_cleanly(&self, version: &Digest) -> bool {
        self.folder(version).join(CLEAN_STOP_FILE).exists()
    }

    fn has_files(&self, version: &Digest) -> bool {
        fs::read_dir(self.folder(version).join("files"))
            .is_ok_and(|mut files| files.next().is_some())
    }

    /// Returns what a status page says about the running version.
    pub fn status(&self, version: Option<Digest>, audience: Audience) -> ProgramRules {
        let rules = version.and_then(|it| self.rules_of(&it));
        let not_saved = fs::read_to_string(self.0.join(NOT_SAVED_FILE)).ok();
        let not_saved = not_saved.map(|reason| warning(NOT_SAVED, &reason));
        let notices =
            version.iter().flat_map(|it| Notices::read(&self.folder(it).join(NOTICES_FILE)).0);
        let mut warnings: Vec<_> = rules.iter().flat_map(outdated).chain(not_saved).collect();
        warnings.extend(notices.filter_map(|notice| notice.warning(audience)));
        warnings.dedup();
        warnings.extend(self.damage_warnings().chain(self.repair_warning()));
        let rules = rules.unwrap_or_default();
        let dropped =
            rules.volatile.iter().flatten().map(|name| format!("--volatile-field {name}"));
        let replace =
            rules.replace.iter().flatten().map(ToString::to_string).chain(dropped).collect();
        let first = self.first_hashes();
        ProgramRules {
            first_version: first.map(|first| first.version.to_string()),
            first_files: first.map(|first| first.files.to_string()),
            agree: rules.names(),
            checkpoint_entries: None,
            has_files: version.is_some_and(|version| self.has_files(&version)),
            edition_max: Preamble::NEWEST.edition,
            replace,
            warnings,
        }
    }
}

/// Returns what a deployment adds to its image, if it has one.
fn next_image(asked: &Preamble, last: &Preamble) -> Result<Option<ImageRules>, FilesError> {
    let rules = match asked.image.clone() {
        Some(rules) => rules.inheriting(last.image.as_ref()).map(Some),
        None if last.image.is_some() && asked.root.is_none() => {
            Err("an image runs; pass --image again, or end it with --root FILE or --root none"
                .into())
        }
        None => Ok(None),
    };
    rules.map_err(FilesError::Options)
}

/// Returns a warning for each fix that these rules lack.
fn outdated(rules: &Preamble) -> impl Iterator<Item = ProgramWarning> {
    let folder = (!rules.folder).then(|| warning(OLD_RULES, OLD_RULES_REASON));
    let edition = match rules.edition {
        0 => Some(warning(OLD_EDITION, OLD_EDITION_REASON)),
        1 => Some(warning(OLD_EDITION, EDITION_1_REASON)),
        2 => Some(warning(OLD_EDITION, EDITION_2_REASON)),
        _ => None,
    };
    folder.into_iter().chain(edition)
}

fn warning(code: &str, reason: &str) -> ProgramWarning {
    ProgramWarning { code: code.to_owned(), reason: reason.to_owned() }
}

/// Returns the command line with the rules under which these files are a missing version.
fn find_missing(
    missing: &[&Digest],
    (asked, stored): (&Preamble, &[Preamble]),
    line: &str,
    copy: &Path,
    from: Option<&Path>,
) -> io::Result<Option<String>> {
    if missing.is_empty() {
        return Ok(None);
    }
    let none = Preamble::default();
    let mut known = [stored, &[asked.clone(), none.clone()]].concat();
    // An image is never inherited, but its volumes and its port are.
    for rules in &mut known {
        rules.image = next_image(asked, rules).unwrap_or_default();
        if asked.image.is_some() {
            rules.root.clone_from(&asked.root);
        }
    }
    let oldest = [none.clone(), Preamble { folder: true, ..none }];
    let editions =
        (0..=Preamble::NEWEST.edition).map(|edition| Preamble { edition, ..Preamble::NEWEST });
    for base in editions.rev().chain(oldest) {
        let files = hash_files(&base, copy, from.unwrap_or(copy))?;
        let mut all: Vec<_> = Mechanism::combinations()
            .map(|mechanisms| base.clone().with(mechanisms, Vec::new()))
            .collect();
        all = vary(&all, &known, |rules| &mut rules.replace);
        all = vary(&all, &known, |rules| &mut rules.own_ports);
        all = vary(&all, &known, |rules| &mut rules.checkpoint_entries);
        all = vary(&all, &known, |rules| &mut rules.volatile);
        all = vary(&all, &known, |rules| &mut rules.root);
        all = vary(&all, &known, |rules| &mut rules.image);
        all = vary(&all, &known, |rules| &mut rules.env_file);
        all.retain(|rules| rules.check().is_ok());
        for again in AGAIN {
            for command in all.iter().map(|rules| Preamble { again, ..rules.clone() }.join(line)) {
                if missing.contains(&&hash_version(&command, &files)?) {
                    return Ok(Some(command));
                }
            }
        }
    }
    Ok(None)
}

/// Combines each of these rules with each value that one key has in the `known` ones.
fn vary<T: Clone + Eq>(
    all: &[Preamble],
    known: &[Preamble],
    key: fn(&mut Preamble) -> &mut T,
) -> Vec<Preamble> {
    let (mut values, mut varied) = (Vec::new(), Vec::new());
    for value in known.iter().map(|rules| key(&mut rules.clone()).clone()) {
        if !values.contains(&value) {
            for mut rules in all.iter().cloned() {
                *key(&mut rules) = value.clone();
                varied.push(rules);
            }
            values.push(value);
        }
    }
    varied
}

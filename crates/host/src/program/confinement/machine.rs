//! Checks that this machine offers what a version needs.

use crate::program::ProgramError;
use quorate_sandbox::{KernelFeatures, Probe, threads};
use quorate_store::{files::file_times, versions::ProgramVersions};
use quorate_system::{entries, locked};
use quorate_version::{FilesError, Mechanism, Profile};
use rustix::process::{Resource, getrlimit};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// A probe needs processes, which a version that must be replaced may have used up.
static HAS_NETWORKS: AtomicBool = AtomicBool::new(false);

/// Checks that this machine offers the mechanism. The first call takes a few milliseconds.
pub fn check_mechanism(mechanism: Mechanism) -> Result<(), ProgramError> {
    check_mechanism_for(mechanism, &Profile::NEWEST)
}

/// Like [`check_mechanism`], for a version with these rules.
pub fn check_mechanism_for(mechanism: Mechanism, rules: &Profile) -> Result<(), ProgramError> {
    static REFUSALS: Mutex<BTreeMap<(Mechanism, bool), Option<String>>> =
        Mutex::new(BTreeMap::new());
    if mechanism == Mechanism::Offline && rules.has_own_network() {
        return Ok(());
    }
    let maps_user = mechanism == Mechanism::Namespaces && rules.behaviour().maps_user;
    let mut refusals = locked(&REFUSALS);
    let refusal = match refusals.get(&(mechanism, maps_user)) {
        Some(known) => known.clone(),
        None => probe_mechanism(mechanism, maps_user).map_err(|error| ProgramError::Start {
            command: format!("a probe of {}", mechanism.name()),
            reason: error.to_string(),
        })?,
    };
    refusals.insert((mechanism, maps_user), refusal.clone());
    refusal.map_or(Ok(()), |reason| Err(ProgramError::Missing { mechanism, reason }))
}

/// Returns why the system refuses the mechanism, if it does.
fn probe_mechanism(mechanism: Mechanism, maps_user: bool) -> io::Result<Option<String>> {
    let probe = match (mechanism, KernelFeatures::get()?.why_no_mounts()) {
        (Mechanism::Trace | Mechanism::Java | Mechanism::Go, _) => Probe::Trace,
        (Mechanism::Namespaces, Some(reason)) => return Ok(Some(reason.to_owned())),
        (Mechanism::Namespaces, None) => Probe::EqualNamespaces { maps_user },
        (Mechanism::FixedAddresses, _) => Probe::FixedAddresses,
        (Mechanism::Settle, _) => return Ok(threads::why_unseen().map(str::to_owned)),
        (Mechanism::Timers, _) if fs::exists("/proc/self/timers")? => return Ok(None),
        (Mechanism::Timers, _) => return Ok(Some("the kernel does not list timers".to_owned())),
        (Mechanism::Turns, _) => return Ok(quorate_sandbox::why_no_machine().map(str::to_owned)),
        (Mechanism::Offline, _) if KernelFeatures::get()?.limits_ports() => return Ok(None),
        (Mechanism::Offline, _) => return Ok(Some("Landlock cannot limit ports".to_owned())),
    };
    Ok(probe.run_in_child()?.err())
}

/// Returns why this machine cannot rehearse such a program, if it cannot.
pub(crate) fn why_not_sealed(rules: &Profile) -> Option<String> {
    if rules.has_own_network() {
        return check_own_network(rules).err().map(|error| error.to_string());
    }
    let outcome = Probe::Seal { maps_user: rules.behaviour().maps_user }.run_in_child();
    let refusal = outcome.unwrap_or_else(|error| Err(error.to_string())).err()?;
    Some(format!(
        "this machine forbids a sealed instance ({refusal}); in a unit, add `net` to \
         RestrictNamespaces="
    ))
}

/// Checks that this machine offers all that the version needs.
pub fn check(rules: &Profile) -> Result<(), ProgramError> {
    check_mechanisms(rules).and_then(|()| check_own_network(rules))
}

/// Returns an error for each mechanism that this machine lacks, or else one for the network.
#[must_use]
pub fn find_missing(rules: &Profile) -> Vec<ProgramError> {
    let missing = Vec::from_iter(
        rules.mechanisms.iter().flat_map(|it| check_mechanism_for(*it, rules).err()),
    );
    if missing.is_empty() { Vec::from_iter(check_own_network(rules).err()) } else { missing }
}

/// Checks that this machine can make the version's network, if it has one of its own.
pub fn check_own_network(rules: &Profile) -> Result<(), ProgramError> {
    if !rules.has_own_network() || HAS_NETWORKS.load(Relaxed) {
        return Ok(());
    }
    let outcome = Probe::Network.run_in_child().map_err(|error| ProgramError::Start {
        command: "a probe of the network".to_owned(),
        reason: error.to_string(),
    })?;
    outcome.map(|_answer| note_own_network()).map_err(ProgramError::NoNetwork)
}

/// Spares that probe, because such a network has started here.
pub(in crate::program) fn note_own_network() {
    HAS_NETWORKS.store(true, Relaxed);
}

/// Checks that this machine offers all mechanisms, and enough descriptors.
pub(crate) fn check_mechanisms(rules: &Profile) -> Result<(), ProgramError> {
    check_descriptors(rules)?;
    rules.mechanisms.iter().try_for_each(|mechanism| check_mechanism_for(*mechanism, rules))
}

/// Checks that this process could give a program its limit.
pub(crate) fn check_descriptors(rules: &Profile) -> Result<(), ProgramError> {
    check_hard_limit(rules, getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX))
}

fn check_hard_limit(rules: &Profile, limit: u64) -> Result<(), ProgramError> {
    if rules.descriptors() > Some(limit) {
        Err(ProgramError::FewDescriptors(limit))
    } else {
        Ok(())
    }
}

/// The stores on whose file system an image can write.
static OVERLAY_STORES: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Checks that an image could write to this store's file system.
pub fn check_overlay(versions: &ProgramVersions) -> Result<(), FilesError> {
    let probe = || {
        let folder = versions.scratch_folder()?;
        fs::create_dir(&folder)?;
        let outcome = Probe::Image.run_in_child_at(Some(&folder));
        entries::remove_written(&folder).and(outcome)?.map(drop).map_err(io::Error::other)
    };
    if !locked(&OVERLAY_STORES).contains(versions.path()) {
        probe().map_err(FilesError::at(versions.path()))?;
        note_overlay(versions);
    }
    Ok(())
}

/// Spares that probe, because an image has started here.
pub(in crate::program) fn note_overlay(versions: &ProgramVersions) {
    locked(&OVERLAY_STORES).insert(versions.path().to_owned());
}

/// Checks that the program could use a folder. As the agreed user, a superuser loses its rights
/// over other users' folders.
pub fn check_folder(rules: &Profile, folder: &Path) -> Result<(), FilesError> {
    if rules.behaviour().keeps_set_times {
        file_times::check_precision(folder)?;
    }
    if !rules.behaviour().maps_user
        || !rules.has(Mechanism::Namespaces)
        || !rustix::process::geteuid().is_root()
    {
        return Ok(());
    }
    let is_closed = |path: &&Path| {
        path.metadata().is_ok_and(|found| !admits_root(found.uid(), found.gid(), found.mode()))
    };
    let folder = folder.canonicalize().unwrap_or_default();
    let Some(closed) = folder.ancestors().find(is_closed) else { return Ok(()) };
    let reason = "from edition 2 on, a program of root cannot enter another user's private \
                  folder; run the replica as that user, or move its data";
    Err(FilesError::at(closed)(io::Error::other(reason)))
}

fn admits_root(user: u32, group: u32, mode: u32) -> bool {
    user == 0 || mode & if group == 0 { 0o010 } else { 0o001 } != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_version::rules::profile::AGREED_DESCRIPTORS;

    #[test]
    fn only_edition_3_refuses_a_machine_with_a_lower_limit() {
        let check =
            |edition, limit| check_hard_limit(&Profile { edition, ..Profile::NEWEST }, limit);
        assert_eq!(check(3, 4_096).unwrap_err().code(), "descriptors-few");
        assert!(check(3, AGREED_DESCRIPTORS).is_ok() && check(2, 4_096).is_ok());
    }

    #[test]
    fn only_another_users_private_folder_is_closed() {
        let folders = [(0, 0, 0o700), (7, 0, 0o750), (7, 7, 0o751), (7, 7, 0o750)];
        assert_eq!(
            folders.map(|(user, group, mode)| admits_root(user, group, mode)),
            [true, true, true, false]
        );
    }
}

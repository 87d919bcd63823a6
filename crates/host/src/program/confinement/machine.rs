//! Checks that this machine offers what a version needs.

use crate::program::{
    FilesError, KernelFeatures, Mechanism, Profile, ProgramError, files,
    rules::profile::AGREED_DESCRIPTORS, sandbox::Probe, threads, versions::ProgramVersions,
};
use quorate_system::locked;
use rustix::process::{Resource, getrlimit};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// A probe needs processes, which a version that must be replaced may have used up.
static HAS_NETWORKS: AtomicBool = AtomicBool::new(false);

impl Mechanism {
    /// Checks that this machine offers the mechanism. The first call takes a few milliseconds.
    pub fn check(self) -> Result<(), ProgramError> {
        self.check_for(&Profile::NEWEST)
    }

    /// Like [`Self::check`], for a version with these rules.
    pub fn check_for(self, rules: &Profile) -> Result<(), ProgramError> {
        static REFUSALS: Mutex<BTreeMap<(Mechanism, bool), Option<String>>> =
            Mutex::new(BTreeMap::new());
        if self == Self::Offline && rules.has_own_network() {
            return Ok(());
        }
        let maps_user = self == Self::Namespaces && rules.behaviour().maps_user;
        let mut refusals = locked(&REFUSALS);
        let refusal = match refusals.get(&(self, maps_user)) {
            Some(known) => known.clone(),
            None => self.probe(maps_user).map_err(|error| ProgramError::Start {
                command: format!("a probe of {}", self.name()),
                reason: error.to_string(),
            })?,
        };
        refusals.insert((self, maps_user), refusal.clone());
        refusal.map_or(Ok(()), |reason| Err(ProgramError::Missing { mechanism: self, reason }))
    }

    /// Returns why the system refuses the mechanism, if it does.
    fn probe(self, maps_user: bool) -> io::Result<Option<String>> {
        let probe = match (self, KernelFeatures::get()?.why_no_mounts()) {
            (Self::Trace | Self::Java | Self::Go, _) => Probe::Trace,
            (Self::Namespaces, Some(reason)) => return Ok(Some(reason.to_owned())),
            (Self::Namespaces, None) => Probe::EqualNamespaces { maps_user },
            (Self::FixedAddresses, _) => Probe::FixedAddresses,
            (Self::Settle, _) => return Ok(threads::why_unseen().map(str::to_owned)),
            (Self::Timers, _) if fs::exists("/proc/self/timers")? => return Ok(None),
            (Self::Timers, _) => return Ok(Some("the kernel does not list timers".to_owned())),
            (Self::Offline, _) if KernelFeatures::get()?.limits_ports() => return Ok(None),
            (Self::Offline, _) => return Ok(Some("Landlock cannot limit ports".to_owned())),
        };
        Ok(probe.run_in_child()?.err())
    }
}

impl Profile {
    /// Whether a program with these rules has the mechanisms that a rehearsal needs.
    #[must_use]
    pub fn can_be_sealed(&self) -> bool {
        self.has(Mechanism::Trace) && self.has(Mechanism::Namespaces)
    }

    /// Returns why this machine cannot rehearse such a program, if it cannot.
    pub(crate) fn why_not_sealed(&self) -> Option<String> {
        if self.has_own_network() {
            return self.check_own_network().err().map(|error| error.to_string());
        }
        let outcome = Probe::Seal { maps_user: self.behaviour().maps_user }.run_in_child();
        let refusal = outcome.unwrap_or_else(|error| Err(error.to_string())).err()?;
        Some(format!(
            "this machine forbids a sealed instance ({refusal}); in a unit, add `net` to \
             RestrictNamespaces="
        ))
    }

    /// Checks that this machine offers all that the version needs.
    pub fn check_machine(&self) -> Result<(), ProgramError> {
        self.check_mechanisms().and_then(|()| self.check_own_network())
    }

    /// Returns an error for each mechanism that this machine lacks, or else one for the network.
    #[must_use]
    pub fn find_missing(&self) -> Vec<ProgramError> {
        let missing =
            Vec::from_iter(self.mechanisms.iter().flat_map(|it| it.check_for(self).err()));
        if missing.is_empty() { Vec::from_iter(self.check_own_network().err()) } else { missing }
    }

    /// Checks that this machine can make the version's network, if it has one of its own.
    pub fn check_own_network(&self) -> Result<(), ProgramError> {
        if !self.has_own_network() || HAS_NETWORKS.load(Relaxed) {
            return Ok(());
        }
        let outcome = Probe::Network.run_in_child().map_err(|error| ProgramError::Start {
            command: "a probe of the network".to_owned(),
            reason: error.to_string(),
        })?;
        outcome.map(|_answer| Self::note_own_network()).map_err(ProgramError::NoNetwork)
    }

    /// Spares that probe, because such a network has started here.
    pub(in crate::program) fn note_own_network() {
        HAS_NETWORKS.store(true, Relaxed);
    }

    /// Checks that this machine offers all mechanisms, and enough descriptors.
    pub(crate) fn check_mechanisms(&self) -> Result<(), ProgramError> {
        self.check_descriptors()?;
        self.mechanisms.iter().try_for_each(|mechanism| mechanism.check_for(self))
    }

    /// Returns the program's limit, unless it inherits one.
    pub(crate) fn descriptors(&self) -> Option<u64> {
        self.behaviour().limits_descriptors.then_some(AGREED_DESCRIPTORS)
    }

    /// Checks that this process could give a program its limit.
    pub(crate) fn check_descriptors(&self) -> Result<(), ProgramError> {
        self.check_hard_limit(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX))
    }

    fn check_hard_limit(&self, limit: u64) -> Result<(), ProgramError> {
        if self.descriptors() > Some(limit) {
            Err(ProgramError::FewDescriptors(limit))
        } else {
            Ok(())
        }
    }
}

/// The stores on whose file system an image can write.
static OVERLAY_STORES: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

impl ProgramVersions {
    /// Checks that an image could write to this store's file system.
    pub fn check_overlay(&self) -> Result<(), FilesError> {
        let probe = || {
            let folder = self.store.unfinished_folder()?;
            fs::create_dir(&folder)?;
            let outcome = Probe::Image.run_in_child_at(Some(&folder));
            files::remove_written(&folder).and(outcome)?.map(drop).map_err(io::Error::other)
        };
        if !locked(&OVERLAY_STORES).contains(self.path()) {
            probe().map_err(FilesError::at(self.path()))?;
            self.note_overlay();
        }
        Ok(())
    }

    /// Spares that probe, because an image has started here.
    pub(in crate::program) fn note_overlay(&self) {
        locked(&OVERLAY_STORES).insert(self.path().to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_edition_3_refuses_a_machine_with_a_lower_limit() {
        let check = |edition, limit| Profile { edition, ..Profile::NEWEST }.check_hard_limit(limit);
        assert_eq!(check(3, 4_096).unwrap_err().code(), "descriptors-few");
        assert!(check(3, AGREED_DESCRIPTORS).is_ok() && check(2, 4_096).is_ok());
    }
}

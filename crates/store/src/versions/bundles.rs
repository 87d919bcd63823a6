//! Stores the bundles of versions, and says what a version changes.
//!
//! ```text
//! DATA/versions/roots/HASH.bundle   a bundle's text, with mode 0600
//! ```

use crate::versions::{ProgramVersions, damage::VERSION_DAMAGED};
use quorate_proof::sha256;
use quorate_types::Digest;
use quorate_version::{
    Bundle, FilesError, Profile, ProfileChange, UserRules, VersionChanges,
    bundle::{
        FIRST_EDITION,
        changes::{Side, differing, is_database_password},
        refusal,
    },
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

impl ProgramVersions {
    pub(crate) fn bundle_path(&self, hash: &Digest) -> PathBuf {
        self.roots().folder(hash).with_extension("bundle")
    }

    /// Stores a copy of the bundle in a file, which must have this hash, unless it is stored.
    pub fn add_bundle(&self, hash: &Digest, source: &Path) -> Result<(), FilesError> {
        self.store.create_once(&self.bundle_path(hash), |copy| {
            Bundle::read_with(hash, source)?.write(copy).map_err(FilesError::at(copy))
        })
    }

    /// Returns a deployment as it is in an edition, and stores the bundle that it has there.
    pub(crate) fn in_edition(
        &self,
        asked: &ProfileChange,
        edition: u8,
    ) -> Result<ProfileChange, FilesError> {
        let hash = asked.named().bundle_hash().filter(|hash| self.bundle_path(hash).exists());
        let Some(hash) = hash else { return Ok(asked.clone()) };
        let source = self.bundle_path(&hash);
        let hash = Bundle::read_with(&hash, &source)?.in_edition(edition).hash;
        self.add_bundle(&hash, &source)?;
        Ok(ProfileChange { bundle: Some(hash.to_string()), ..asked.clone() })
    }

    /// Returns a deployment as it is in each edition with bundles, unless that changes nothing.
    pub(crate) fn in_all_editions(
        &self,
        asked: &ProfileChange,
    ) -> Result<Vec<ProfileChange>, FilesError> {
        let editions = (FIRST_EDITION..=Profile::NEWEST.edition).rev();
        let mut all =
            editions.map(|it| self.in_edition(asked, it)).collect::<Result<Vec<_>, _>>()?;
        all.dedup_by(|one, other| one.bundle == other.bundle);
        Ok(all)
    }

    /// Returns the bundle that these rules name, if they name one.
    pub fn bundle_of(&self, rules: &Profile) -> Result<Option<Bundle>, FilesError> {
        let Some(hash) = rules.bundle_hash() else { return Ok(None) };
        let path = self.bundle_path(&hash);
        if !path.exists() {
            return Err(refusal(&path, "it is missing; deploy the version's Compose file again"));
        }
        let bundle = Bundle::read_with(&hash, &path)?;
        bundle.check_names(rules).map_err(|reason| refusal(&path, reason))?;
        Ok(Some(bundle))
    }

    /// Sets a version's bundle aside if it is damaged, so that the replica fetches it again.
    pub fn drop_damaged_bundle(&self, rules: &Profile) -> Result<(), FilesError> {
        let Some(hash) = rules.bundle_hash() else { return Ok(()) };
        let path = self.bundle_path(&hash);
        let is_damaged = std::fs::read(&path).is_ok_and(|text| sha256(&text) != hash);
        if is_damaged { self.store.set_aside(&path, VERSION_DAMAGED) } else { Ok(()) }
    }
}

impl ProgramVersions {
    /// Whether two versions differ in their variables or in their mounted files.
    pub fn may_have_other_keys(&self, rules: [&Profile; 2]) -> bool {
        let [old, new] = rules.map(|rules| {
            let contents = self.bundle_of(rules).ok()??.contents().clone();
            let variables = contents.services.into_iter().flat_map(|service| service.variables);
            Some((BTreeSet::from_iter(variables), contents.files))
        });
        rules[0].env_file != rules[1].env_file || old != new
    }

    /// Returns what a stored version changes in its users and its bundle. `configured` is the
    /// interval of checkpoints for a version that names none.
    pub fn changes(
        &self,
        [running, new]: [&Digest; 2],
        configured: Option<u64>,
    ) -> Result<VersionChanges, FilesError> {
        let [old_rules, rules] = [running, new].map(|version| Profile {
            checkpoint_entries: self.interval_of(version, configured),
            ..self.rules_of(version).unwrap_or_default()
        });
        let of_users = UserRules::changes(old_rules.users.as_ref(), rules.users.as_ref());
        let Some(bundle) = self.bundle_of(&rules)? else {
            return Ok(VersionChanges { lines: of_users, ..VersionChanges::default() });
        };
        // A deployment may have to replace a version whose bundle is lost.
        let old_bundle = self.bundle_of(&old_rules).unwrap_or_default();
        let mut changes = VersionChanges::between(
            &Side { rules: &old_rules, bundle: old_bundle.as_ref() },
            &Side { rules: &rules, bundle: Some(&bundle) },
        );
        changes.lines.extend(of_users);
        // Without a bundle, all images had the same variables.
        if let Some(Ok(old)) = old_rules.env_file_hash().map(|hash| self.read_env_file(&hash)) {
            for service in old_rules.with.iter().filter_map(|image| bundle.service(&image.name)) {
                let mut names = differing(&old.variables, &service.variables);
                names.retain(|name| {
                    is_database_password(name) && service.variables.contains_key(*name)
                });
                changes
                    .kept_passwords
                    .extend(names.iter().map(|it| format!("{}: {it}", service.name)));
            }
        }
        Ok(changes)
    }
}

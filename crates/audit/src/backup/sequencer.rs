//! The manifest of a sequencer's backup.
//!
//! No quorum certifies the state in a sequencer's snapshot. A sequencer that restored a
//! false one would sign false responses, and be banned. So it signs the manifest with its seal key,
//! and restores only what it has signed.

use super::{BackupKind, ManifestFile, check_files, list_files, read_manifest, write_manifest};
use crate::Error;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_config::SequencerConfig;
use quorate_crypto::{Domain, SecretKey};
use quorate_node::sequencer_backup::Copied;
use quorate_proof::{SignatureCheck as _, Strict};
use quorate_types::Signature;
use serde::{Deserialize, Serialize};
use std::{fmt, path::Path};

/// The contents of `manifest.json`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SequencerManifest {
    format: String,
    origin: String,
    /// The sequencer's position in the policy.
    sequencer: u8,
    /// The position of the snapshot, if there is one.
    snapshot: Option<u64>,
    /// The number of the program's versions.
    versions: usize,
    /// The position at which the program's kept files end, if there are any.
    kept: Option<u64>,
    /// The version of Quorate that wrote the backup.
    version: String,
    files: Vec<ManifestFile>,
    /// The seal key's signature over the other members, in base64.
    signature: String,
}

impl fmt::Display for SequencerManifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sequencer s{} of {}", self.sequencer, self.origin)?;
        match self.snapshot {
            Some(position) => write!(f, ", the snapshot at position {position}")?,
            None => write!(f, ", no snapshot yet")?,
        }
        if self.versions > 0 {
            write!(f, ", program versions: {}", self.versions)?;
        }
        if let Some(position) = self.kept {
            write!(f, ", the program's files at position {position}")?;
        }
        write!(f, ", {} bytes", self.files.iter().map(|file| file.bytes).sum::<u64>())
    }
}

impl SequencerManifest {
    /// Lists the files in `dir`, signs the list, and writes it as the backup's last file.
    pub fn write(
        dir: &Path,
        config: &SequencerConfig,
        seal: &SecretKey,
        copied: Copied,
    ) -> Result<Self, Error> {
        let mut manifest = Self {
            format: BackupKind::Sequencer.format().to_owned(),
            origin: config.policy.origin_text().to_owned(),
            sequencer: config.me,
            snapshot: copied.snapshot.map(|position| position.0),
            versions: copied.program.versions,
            kept: copied.program.kept.map(|position| position.0),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            files: list_files(dir)?,
            signature: String::new(),
        };
        manifest.signature = STANDARD.encode(seal.sign(&manifest.statement()).0);
        write_manifest(dir, &manifest).map(|()| manifest)
    }

    /// Reads the manifest, and checks that this sequencer wrote exactly these files.
    pub fn read_and_check(dir: &Path, config: &SequencerConfig) -> Result<Self, Error> {
        let manifest: Self = read_manifest(dir, BackupKind::Sequencer)?;
        super::check_origin(&manifest.origin, &config.policy)?;
        if manifest.sequencer != config.me {
            let message =
                format!("the backup belongs to s{}, not to s{}", manifest.sequencer, config.me);
            return Err(Error::usage("backup-other-member", message)
                .hint("without a backup, the sequencer fetches the state from the replicas"));
        }
        let key = config.sequencers.all[usize::from(config.me)].key;
        let signature = STANDARD.decode(&manifest.signature).ok().and_then(|it| it.try_into().ok());
        if !signature.is_some_and(|it| Strict.check(&key, &manifest.statement(), &Signature(it))) {
            let message = "the manifest was changed: it lacks this sequencer's signature";
            return Err(Error::not_verified("backup-damaged", message));
        }
        check_files(&manifest.files, &list_files(dir)?)?;
        Ok(manifest)
    }

    fn statement(&self) -> Vec<u8> {
        let files: Vec<_> = self.files.iter().map(|it| (&it.path, it.bytes, &it.sha256)).collect();
        let counts = (self.snapshot, self.versions as u64, self.kept);
        let members = (self.sequencer, counts, &self.version, files);
        Domain::new(&self.origin).statement(&self.format, &members)
    }
}

#[cfg(test)]
mod tests {
    use crate::backup::hash_tree;
    use std::os::unix::fs::symlink;
    use std::{fs, io, os::unix::fs::PermissionsExt as _};

    #[test]
    fn every_change_below_a_folder_changes_its_hash() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let link = path("a/files/link");
        let changes: [&dyn Fn() -> io::Result<()>; 7] = [
            &|| fs::create_dir(path("a")),
            &|| fs::write(path("a/run"), "tea"),
            &|| fs::write(path("a/run"), "rum"),
            &|| fs::set_permissions(path("a/run"), fs::Permissions::from_mode(0o755)),
            &|| fs::rename(path("a/run"), path("run")),
            &|| fs::create_dir(path("a/files")).and_then(|()| symlink("/missing", &link)),
            &|| fs::remove_file(&link).and_then(|()| symlink("run", &link)),
        ];
        let hash = || hash_tree(folder.path(), String::new()).unwrap();
        let mut seen = vec![hash()];
        for (number, change) in changes.iter().enumerate() {
            change().unwrap();
            assert!(!seen.contains(&hash()), "change {number}");
            seen.push(hash());
        }
        assert_eq!((seen.last(), hash().bytes), (Some(&hash()), 3));
    }
}

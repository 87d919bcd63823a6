//! Opens the log that `quorate log` reads.

use crate::{Failure, files, groups::GroupChoice, own_member, trust::PolicyFile};
use quorate_audit::{
    archive::ArchiveFiles,
    backup::{Manifest, encryption::secret_files},
    finding::AuditError,
    folder::DataFolder,
    search::Source,
};
use quorate_config::Config;
use quorate_node::record::{Organisations, RowMaker};
use quorate_proof::PolicyChain;
use quorate_store::{Store, versions::ProgramVersions};
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(super) struct SourceArguments {
    /// A data folder, a backup, or files from `quorate archive` [default: that of --config]
    #[arg(value_name = "PATH")]
    source: Option<PathBuf>,
    /// A replica's quorate.toml, for its log, its policy, and the secret of a backup [default:
    /// $QUORATE_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    policy: PolicyFile,
    #[command(flatten)]
    group: GroupChoice,
    /// A member's common.key, for an encrypted backup
    #[arg(long, value_name = "FILE")]
    secret: Option<PathBuf>,
    /// Show passwords, cookies and tokens too
    #[arg(long)]
    pub(super) reveal: bool,
}

/// What explains a log's entries.
pub(super) struct Known {
    pub(super) policies: PolicyChain,
    pub(super) organisations: Organisations,
    versions: Option<ProgramVersions>,
}

impl Known {
    pub(super) fn maker(&self, reveals: bool) -> RowMaker<'_> {
        RowMaker::new(&self.policies, &self.organisations, self.versions.as_ref(), reveals)
    }
}

impl SourceArguments {
    pub(super) fn open(&self) -> Result<(Source, Known), Failure> {
        let config = self.config.clone().or_else(own_member::config);
        let config = config.as_deref().map(files::load_config_for_log).transpose()?;
        let path = self.source.clone().or(config.as_ref().map(Config::data)).ok_or_else(|| {
            Failure::usage("arguments", "no log was named")
                .hint("pass --config, or a data folder, a backup or an archive")
        })?;
        files::check_exists(&path).map_err(|it| Failure::usage("audit-folder", it.message))?;
        let manifest = Manifest::exists_in(&path).then(|| Manifest::read(&path)).transpose()?;
        let origin = manifest.as_ref().map(|manifest| manifest.origin.clone());
        let mut policies = self.trusted(config.as_ref(), &path, origin)?;
        if manifest.is_none()
            && let Some(files) = ArchiveFiles::find(&path)?
        {
            files.add_policies(&mut policies)?;
            let known = Known { policies, organisations: files.organisations(), versions: None };
            return Ok((Source::Archive(files), known));
        }
        let secrets = self.secret.iter().cloned().chain(config.iter().flat_map(secret_files));
        let key = manifest.map(|it| it.key(&Vec::from_iter(secrets))).transpose()?.flatten();
        let folder = DataFolder::of_running(&path, policies.first(), key);
        let folder = folder.map_err(AuditError::failure)?;
        folder.add_policies(&mut policies)?;
        let versions = Store::at(folder.path()).versions();
        let organisations = Organisations::in_folder(folder.path());
        let known = Known { policies, organisations, versions: Some(versions) };
        Ok((Source::Folder(Box::new(folder)), known))
    }

    /// An option wins over the configuration, and that over `$QUORATE_POLICY`.
    fn trusted(
        &self,
        config: Option<&Config>,
        path: &Path,
        origin: Option<String>,
    ) -> Result<PolicyChain, Failure> {
        match config {
            Some(config) if self.policy.policy.is_none() && self.group.group.is_none() => {
                Ok(PolicyChain::clone(config.policies()))
            }
            _ => {
                let origin = origin.or(config.map(|it| it.policy().origin_text().to_owned()));
                self.group.select_for_files(self.policy.read_chain()?, path, origin)
            }
        }
    }
}

//! Refuses edited settings under which a replay would give old requests another effect.
//!
//! A replay compares only responses. So if all operators made the same edit, stored data would
//! change, and get valid proofs. `DATA/replay.toml` has the values of the last start or epoch.
//! Folders of earlier releases lack it, and adopt the current values.

#[cfg(test)]
mod tests;

use crate::error::RunError;
use quorate_config::Config;
use quorate_crypto::CommonSecret;
use quorate_ledger::{Disk, LogReader};
use quorate_proof::{ChainRules, PublicUrl};
use quorate_rollup::{
    message::{BATCH_BYTES_MAX, Batch, PREFIX},
    record::{Record, RecordRequest},
};
use quorate_types::{Index, Request, Wire as _};
use quorate_version::Profile;
use serde::{Deserialize, Serialize};
use std::{fs, path::Path};

const FILE: &str = "replay.toml";

/// The settings that a replay applies to old requests, and that no policy fixes.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ReplaySettings {
    /// The interval of checkpoints, unless a version has its own.
    pub checkpoint_entries: Option<u64>,
    /// Whether the program gets agreed time and randomness.
    pub has_shares: bool,
    /// The runtime profile of the first version, if the replica runs the program.
    profile: Option<Profile>,
    /// Each public URL, with the first entry in which it counts.
    urls: Vec<(String, u64)>,
    /// In a backup: the hash of the program's first common secret.
    pub secret: Option<String>,
    /// In a backup: how its replica waited for the program.
    pub waits: Option<ProgramWaits>,
}

/// The settings of `[copy]` with these names. An auditor needs them to start the program.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the configuration's reference describes them")]
pub struct ProgramWaits {
    pub ready_output: Option<String>,
    pub start_wait_ms: Option<u64>,
    pub start_timeout_ms: u64,
    pub save_timeout_ms: Option<u64>,
    pub call_timeout_ms: u64,
}

impl ReplaySettings {
    fn of(config: &Config) -> Self {
        let describe = |url: &PublicUrl| {
            let first = config.later_epochs().first_use(url).unwrap_or_default();
            (format!("{}://{}", url.scheme(), url.authority), first.0)
        };
        let urls = if config.rules() == ChainRules::V1 { &[] } else { config.public_urls() };
        Self {
            checkpoint_entries: config.file().instance.checkpoint_entries,
            has_shares: config.members().iter().all(|member| member.share.is_some()),
            urls: urls.iter().map(describe).collect(),
            profile: config.program().map(|plan| plan.rules().clone()),
            secret: None,
            waits: None,
        }
    }

    /// Reads the note in a data folder or a backup.
    pub fn read(folder: &Path) -> Result<Option<Self>, RunError> {
        let path = folder.join(FILE);
        if !path.exists() {
            return Ok(None);
        }
        let noted = fs::read_to_string(&path).ok().and_then(|text| toml::from_str(&text).ok());
        let message =
            format!("{} cannot be read; delete it only if no setting was edited", path.display());
        noted.map(Some).ok_or_else(|| RunError::new("config-data-differs", message))
    }

    fn write(&self, folder: &Path) {
        super::notes::write(&folder.join(FILE), &toml::to_string(self).unwrap_or_default());
    }

    /// Copies a replica's note into its backup.
    pub fn back_up(config: &Config, backup: &Path) {
        if config.instance().is_some() {
            let noted =
                Self::read(&config.data()).ok().flatten().unwrap_or_else(|| Self::of(config));
            let secret = config.program().and_then(|_| CommonSecret::read(&config.keys()).ok());
            let (secret, table) =
                (secret.map(|secret| secret.hash().to_string()), &config.file().instance);
            let waits = ProgramWaits {
                ready_output: table.ready_output.clone(),
                start_wait_ms: table.start_wait_ms,
                start_timeout_ms: table.start_timeout_ms,
                save_timeout_ms: table.save_timeout_ms,
                call_timeout_ms: table.call_timeout_ms,
            };
            Self { secret, waits: Some(waits), ..noted }.write(backup);
        }
    }

    /// Gives a restored replica its backup's note, so that its first start is checked too.
    pub fn restore(backup: &Path, config: &Config) {
        if let Ok(Some(noted)) = Self::read(backup) {
            noted.write(&config.data());
        }
    }

    /// Records the settings under which a replica executes from now on.
    pub(crate) fn note(config: &Config) {
        if config.instance().is_some() {
            Self::of(config).write(&config.data());
        }
    }

    /// Checks that a configuration replays a log as these settings do.
    pub fn check<D: Disk>(&self, config: &Config, log: &LogReader<D>) -> Result<(), RunError> {
        let now =
            Self { secret: self.secret.clone(), waits: self.waits.clone(), ..Self::of(config) };
        if config.instance().is_none() || now == *self {
            return Ok(());
        }
        let refuse = |reason| {
            Err(RunError::new(
                "config-data-differs",
                format!("{reason}. {FILE} has the old values"),
            ))
        };
        let old = self.url_chooser();
        let new = now.url_chooser();
        let edit = self.edit_of_program(&now);
        let first = log.pruned_below();
        let has_layer2 = !config.layer2().is_empty();
        for (index, item) in (first..).map(Index).zip(log.items(Index(first))?) {
            let exchange = item?.exchange;
            if let Some(edit) = &edit
                && (exchange.is_some() || first > 0)
            {
                return refuse(edit.clone());
            }
            let differs = |request: &Request| old(request, index) != new(request, index);
            if exchange.is_some_and(|exchange| any_call(&exchange.request, has_layer2, differs)) {
                let urls: Vec<_> = self.urls.iter().map(|(url, _)| url).collect();
                return refuse(format!(
                    "`public_urls`, or a `gateway` from which it follows, would give entry {index} \
                     another URL. The list was {urls:?}. Undo the edit. Add a URL with `quorate \
                     propose renew --public-url URL`, or with groups or layer 2 at that list's end"
                ));
            }
        }
        Ok(())
    }

    /// Describes an edit that may affect every request.
    fn edit_of_program(&self, now: &Self) -> Option<String> {
        if self.has_shares != now.has_shares {
            return Some("a `share` in `members` was added or removed; undo the edit".to_owned());
        }
        if let (Some(old), Some(new)) = (&self.profile, &now.profile)
            && old != new
        {
            let advice = "Undo the edit, and change them with `quorate deploy`";
            return Some(format!("`copy.agree` or `copy.replace` has changed. {advice}"));
        }
        let [old, new] = [self, now].map(|settings| {
            settings.checkpoint_entries.map_or("not set".to_owned(), |entries| entries.to_string())
        });
        (old != new).then(|| {
            format!(
                "`copy.checkpoint_entries` is {new}, but was {old} when the log was written. Undo \
                 the edit, and use `quorate deploy --checkpoint-entries N`"
            )
        })
    }

    /// Returns each public URL, with the first entry in which it counts.
    pub fn urls(&self) -> impl Iterator<Item = (PublicUrl, Index)> {
        self.urls.iter().filter_map(|(url, first)| Some((PublicUrl::parse(url)?, Index(*first))))
    }

    fn url_chooser(&self) -> impl Fn(&Request, Index) -> Option<PublicUrl> {
        let (urls, firsts): (Vec<_>, Vec<_>) = self.urls().unzip();
        move |request, index| {
            let first_use =
                |url: &PublicUrl| firsts.get(urls.iter().position(|other| other == url)?).copied();
            quorate_host::client_url(request, index, &urls, first_use)
        }
    }
}

/// Tests a logged request, or the clients' requests in a batch of layer 2.
fn any_call(request: &Request, has_layer2: bool, test: impl Fn(&Request) -> bool) -> bool {
    if !has_layer2 || !request.path.starts_with(PREFIX) {
        return test(request);
    }
    let Ok(batch) = Batch::from_wire(&request.body, BATCH_BYTES_MAX) else { return false };
    let mut records = batch.records.iter().filter_map(|bytes| Record::decode_claimed(bytes));
    records.any(|(record, _)| matches!(&record.request, RecordRequest::Inline(own) if test(own)))
}

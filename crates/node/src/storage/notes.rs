//! Two files by which a replica distinguishes a changed setting from a lost disk or a damaged log.
//!
//! ```text
//! KEYS/data.txt       the `data` setting of the last start
//! DATA/settings.txt   the shared settings under which the log was begun
//! ```
//!
//! Both are written on a best-effort basis, and folders of earlier releases have neither.

use crate::error::RunError;
use quorate_config::{
    Config,
    settings::{SettingDifference, SharedSettings},
};
use quorate_system::files;
use std::{
    fs,
    path::{Path, PathBuf},
};
use tracing::debug;

const LOCATION: &str = "data.txt";
const SETTINGS: &str = "settings.txt";

/// The `data` setting that `init` writes.
const DEFAULT_LOCATION: &str = "data";

/// Refuses a `data` setting that leads to no vote log because it was changed. With an unchanged
/// setting, a folder that is empty or missing is a lost disk.
pub(crate) fn check_location(config: &Config) -> Result<(), RunError> {
    check_not_left_behind(config)?;
    let (setting, data) = (&config.file().data, config.data());
    match noted_location(config) {
        Some(previous) if previous != *setting && !data.exists() => {
            let message = format!(
                "data = {setting:?} names no folder, and the last start had data = {previous:?}; \
                 correct the setting or, if the disk was lost, create {}",
                data.display()
            );
            Err(RunError::new("config-data-moved", message))
        }
        _ => Ok(()),
    }
}

/// Refuses a `data` setting without a vote log while the folder that it named before has one.
pub(crate) fn check_not_left_behind(config: &Config) -> Result<(), RunError> {
    let previous = noted_location(config).unwrap_or_else(|| DEFAULT_LOCATION.into());
    let previous = config.folder().join(previous);
    if has_vote_log(&config.data()) || !has_vote_log(&previous) {
        return Ok(());
    }
    let message = format!(
        "data = {:?} names no data of this replica, which is in {}; correct the setting or move \
         that folder (to give it up as a lost disk, rename it)",
        config.file().data,
        previous.display()
    );
    Err(RunError::new("config-data-moved", message))
}

/// Records the `data` setting of a replica that has opened its folder.
pub(crate) fn note_location(config: &Config) {
    write(&config.keys().join(LOCATION), &format!("{}\n", config.file().data.display()));
}

/// Records the settings of a replica whose log has only its first entry.
pub(crate) fn note_settings(config: &Config) {
    write(&config.data().join(SETTINGS), &SharedSettings::from_config(config.local_file()).text());
}

/// Refuses another engine than the one whose votes the folder holds.
pub(crate) fn check_engine(config: &Config) -> Result<(), RunError> {
    let engine = differences(config).into_iter().find(|difference| difference.field == "engine");
    engine.map_or(Ok(()), |it| Err(RunError::new("config-data-differs", describe(&it))))
}

/// Describes the settings that have changed since the replica's log was begun. A change may be
/// deliberate, so this only explains why a log does not replay.
#[must_use]
pub fn changed_settings(config: &Config) -> Option<String> {
    let changed: Vec<_> = differences(config).iter().map(describe).collect();
    (!changed.is_empty()).then(|| changed.join("; "))
}

fn differences(config: &Config) -> Vec<SettingDifference> {
    let text = fs::read_to_string(config.data().join(SETTINGS)).ok();
    let noted = text.and_then(|text| SharedSettings::parse(&text));
    let all =
        noted.map(|noted| SharedSettings::from_config(config.local_file()).differences(&noted));
    all.into_iter().flatten().filter(|difference| !difference.is_tuning()).collect()
}

fn describe(SettingDifference { field, ours, theirs }: &SettingDifference) -> String {
    let [now, then] = [ours, theirs].map(|value| value.as_deref().unwrap_or("not set"));
    format!("`{field}` is {now} in the configuration, and was {then} when the log was begun")
}

fn noted_location(config: &Config) -> Option<PathBuf> {
    let text = fs::read_to_string(config.keys().join(LOCATION)).ok()?;
    text.strip_suffix('\n').map(PathBuf::from)
}

fn has_vote_log(data: &Path) -> bool {
    fs::read_dir(data.join("wal")).is_ok_and(|mut entries| entries.next().is_some())
}

pub(super) fn write(path: &Path, text: &str) {
    if fs::read_to_string(path).is_ok_and(|noted| noted == text) {
        return;
    }
    if let Err((path, error)) = files::replace(&[(path, text.as_bytes())]) {
        debug!(path = %path.display(), %error, "a note was not written");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::recovery;
    use quorate_config::{ClusterPlan, ConfigFile, init};
    use quorate_protocol::wire;
    use quorate_types::Batch;

    fn replica(home: &Path) -> Config {
        Config::load(&init(&ClusterPlan::example(home)).unwrap().configs[0]).unwrap()
    }

    fn with(config: &Config, change: impl FnOnce(&mut ConfigFile)) -> Config {
        let mut file = config.file().clone();
        change(&mut file);
        Config::check(file, config.folder().to_owned()).unwrap()
    }

    /// Returns whether the replica starts as after a lost disk, or the code of its refusal.
    fn is_lost(config: &Config) -> Result<bool, &'static str> {
        let opened = recovery::open::<wire::Record<Batch>>(config);
        opened.map(|opened| opened.recovered.lost).map_err(|error| error.code)
    }

    #[test]
    fn a_mistyped_data_folder_is_no_lost_disk_and_is_not_created() {
        let home = tempfile::tempdir().unwrap();
        let config = replica(home.path());
        let at = |path: &str| with(&config, |file| file.data = path.into());
        assert_eq!(is_lost(&at("dta")), Err("config-data-moved"));
        assert_eq!(is_lost(&at("keys")), Err("config-data-moved"));
        assert_eq!(is_lost(&config), Ok(false));
        fs::rename(config.data(), at("moved").data()).unwrap();
        assert_eq!(is_lost(&at("mvoed")), Err("config-data-moved"));
        assert_eq!(is_lost(&at("moved")), Ok(false));
        assert_eq!(is_lost(&config), Err("config-data-moved"));
        assert!(["dta", "mvoed", "data"].iter().all(|path| !at(path).data().exists()));
    }

    #[test]
    fn a_folder_that_is_gone_is_a_lost_disk_under_the_old_setting_or_in_a_new_empty_folder() {
        let home = tempfile::tempdir().unwrap();
        let config = replica(home.path());
        assert_eq!(is_lost(&config), Ok(false));
        fs::rename(config.data(), config.folder().join("data.damaged")).unwrap();
        assert_eq!(is_lost(&config), Ok(true));
        fs::remove_dir_all(config.data()).unwrap();
        let elsewhere = with(&config, |file| file.data = "disk/data".into());
        fs::create_dir_all(elsewhere.data()).unwrap();
        assert_eq!(is_lost(&elsewhere), Ok(true));
        fs::remove_dir_all(config.folder().join("disk")).unwrap();
        assert_eq!(is_lost(&elsewhere), Ok(true));
    }

    #[test]
    fn a_changed_setting_is_named_with_both_values() {
        let home = tempfile::tempdir().unwrap();
        let config = replica(home.path());
        let cart = with(&config, |file| file.service = "cart".to_owned());
        assert_eq!(changed_settings(&cart), None);
        note_settings(&config);
        let message = changed_settings(&cart).unwrap();
        assert!(
            message.starts_with("`service` is \"cart\"") && message.contains("was \"kv\""),
            "{message}"
        );
        assert_eq!(changed_settings(&with(&config, |file| file.ordering.pipeline = 1)), None);
        assert_eq!(check_engine(&cart), Ok(()));
        let lanes = with(&config, |file| file.engine = "dqpbft".to_owned());
        assert_eq!(check_engine(&lanes).unwrap_err().code, "config-data-differs");
    }
}

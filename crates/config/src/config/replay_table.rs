//! Checks `ordering.key_window` and `ordering.replay_table_max`, which are part of the policy.

use super::{ConfigError, ConfigFile, check_range, invalid};
use quorate_proof::{ChainRules, Policy};
use quorate_replica::{Limits, replay::StatedBounds};

/// Returns the policy's line for these bounds, or an empty string if neither is set.
pub(super) fn policy_line(file: &ConfigFile, rules: ChainRules) -> Result<String, ConfigError> {
    let Limits { replay_window, replay_signed_max, .. } = Limits::of(rules);
    let bounds = [
        ("ordering.key_window", file.ordering.key_window, replay_window),
        ("ordering.replay_table_max", file.ordering.replay_table_max, replay_signed_max as u64),
    ];
    for (field, given, max) in bounds {
        let Some(given) = given else { continue };
        if !file.development {
            return Err(invalid(field, given.to_string(), "allowed only in development clusters"));
        }
        check_range(field, given, 1..=max)?;
    }
    if bounds.iter().all(|(_, given, _)| given.is_none()) {
        return Ok(String::new());
    }
    let [window, signed_max] = bounds.map(|(_, given, max)| given.unwrap_or(max));
    Ok(StatedBounds { window, signed_max: signed_max.try_into().unwrap_or(usize::MAX) }.line())
}

/// Returns the limits of a chain with this policy and these rules.
pub fn chain_limits(policy: &Policy, rules: ChainRules) -> Limits {
    let mut limits = Limits::of(rules);
    if let Some(stated) = StatedBounds::parse(policy.text()) {
        limits.replay_window = stated.window;
        limits.replay_signed_max = stated.signed_max;
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    fn example_config() -> (tempfile::TempDir, Config) {
        let folder = tempfile::tempdir().unwrap();
        let created = crate::init(&crate::ClusterPlan::example(folder.path())).unwrap();
        (folder, Config::load(&created.configs[0]).unwrap())
    }

    fn with_bounds(config: &Config, bounds: [Option<u64>; 2]) -> Result<Config, ConfigError> {
        let mut file = config.file().clone();
        [file.ordering.key_window, file.ordering.replay_table_max] = bounds;
        Config::check(file, config.folder.clone())
    }

    #[test]
    fn bounds_are_read_back_from_the_policy() {
        let (_folder, config) = example_config();
        let numbers = || (0..20).step_by(4).map(|bits| Some(1 << bits)).chain([None]);
        for (window, signed_max) in numbers().flat_map(|one| numbers().map(move |two| (one, two))) {
            let config = with_bounds(&config, [window, signed_max]).unwrap();
            let limits = chain_limits(config.policy(), config.rules());
            assert_eq!(limits.replay_window, window.unwrap_or(600_000));
            assert_eq!(limits.replay_signed_max as u64, signed_max.unwrap_or(1 << 20));
        }
    }

    #[test]
    fn an_existing_chain_refuses_other_bounds() {
        let (_folder, config) = example_config();
        assert_eq!(StatedBounds::parse(config.policy().text()), None);
        let mut smaller = with_bounds(&config, [Some(64), None]).unwrap();
        assert!(smaller.check_policy().is_err());
        assert!(smaller.check_genesis(&config.policy().digest()).is_err());
        assert!(config.check_genesis(&smaller.policy().digest()).is_err());
    }

    #[test]
    fn bounds_can_only_shrink_and_only_in_development() {
        let (_folder, config) = example_config();
        for bounds in [[Some(0), None], [Some(600_001), None], [None, Some((1 << 20) + 1)]] {
            assert!(matches!(with_bounds(&config, bounds), Err(ConfigError::OutOfBounds { .. })));
        }
        let mut file = config.file().clone();
        (file.development, file.ordering.key_window) = (false, Some(64));
        let error = Config::check(file, config.folder.clone()).unwrap_err();
        assert!(error.to_string().contains("ordering.key_window"), "{error}");
    }
}

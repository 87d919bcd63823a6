//! Finds the operator's own member, which `$QUORATE_CONFIG` names. Arguments take precedence.
//!
//! `recover`, `audit`, `verify` and `doctor` ignore the variable, because their `--config` changes
//! what they trust or execute.

use crate::{Failure, arguments::parse_url, files, operations::listener};
use quorate_client::Endpoint;
use std::path::{Path, PathBuf};

pub(crate) const VARIABLE: &str = "QUORATE_CONFIG";

/// The first gateway of `quorate dev`.
pub(crate) const LOCAL_GATEWAY: &str = "http://127.0.0.1:7400";

/// Returns the configuration that the variable names.
pub(crate) fn config() -> Option<PathBuf> {
    std::env::var_os(VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Returns whom to ask: a URL, or else the member's operations listener, or else a local gateway.
pub(crate) fn endpoint(url: Option<&str>, config: Option<&Path>) -> Result<Endpoint, Failure> {
    match (url, config) {
        (None, Some(config)) => listener_of(config).map_err(|failure| {
            failure.hint(format!("correct --config or ${VARIABLE}, or pass a URL"))
        }),
        _ => Ok(parse_url(url.unwrap_or(LOCAL_GATEWAY))?.endpoint),
    }
}

fn listener_of(path: &Path) -> Result<Endpoint, Failure> {
    match files::load_sequencer(path)? {
        Some(sequencer) => listener(sequencer.operations.unwrap_or(sequencer.gateway)),
        None => listener(files::load_config(path)?.file().listen.operations),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::init::{ClusterPlan, init};

    #[test]
    fn a_url_comes_before_the_configuration_and_that_before_the_local_gateway() {
        let home = tempfile::tempdir().unwrap();
        let config = init(&ClusterPlan::example(home.path())).unwrap().configs.remove(2);
        let port = |url, config| endpoint(url, config).unwrap().to_string();
        assert!(port(None, None).ends_with(":7400"));
        assert!(port(None, Some(&config)).ends_with(":7502"));
        assert!(port(Some("http://127.0.0.1:9"), Some(&config)).ends_with(":9"));
        let missing = endpoint(None, Some(Path::new("no/quorate.toml"))).unwrap_err();
        assert!(missing.hint.unwrap().contains(VARIABLE));
    }

    #[test]
    fn only_commands_that_act_for_one_member_take_their_config_from_the_variable() {
        let (mut pending, mut ignoring) = (vec![crate::Program::new().arguments()], Vec::new());
        while let Some(command) = pending.pop() {
            let option = command.get_arguments().find(|option| option.get_long() == Some("config"));
            let names_variable = |option: &clap::Arg| {
                option.get_env().is_some()
                    || option.get_help().unwrap().to_string().contains(VARIABLE)
            };
            if option.is_some_and(|option| !names_variable(option)) {
                ignoring.push(command.get_name().to_owned());
            }
            pending.extend(command.get_subcommands().cloned());
        }
        ignoring.sort();
        assert_eq!(ignoring, ["audit", "determinism", "recover", "verify"]);
    }
}

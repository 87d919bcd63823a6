//! Changes of the destinations that the service may call.

use crate::{
    config::{Config, ConfigError, DestinationKind, DestinationTable, epochs::refused},
    joint::fingerprint,
};

/// Without an outbox, nothing would keep clients from the program's routes for it.
pub(super) fn check(config: &Config, after: &Config) -> Result<(), ConfigError> {
    match config.destinations().is_some() && after.destinations().is_none() {
        true => Err(refused("it drops the outbox")),
        false => Ok(()),
    }
}

pub(super) fn describe(config: &Config, after: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    if config.destinations().is_none() && after.destinations().is_some() {
        lines.push("poll the service's outbox; the group can then never split".to_owned());
        if config.policies().split_index().is_some() {
            lines.push(
                "  warning: since its split, this group's program also holds other groups' \
                        tenants, and must not run their jobs or calls"
                    .to_owned(),
            );
        }
    }
    let [old, new] =
        [config, after].map(|it| it.file().outbox.destinations.clone().unwrap_or_default());
    for (name, table) in old.iter().filter(|(name, it)| new.get(*name) != Some(it)) {
        lines.push(format!("stop calling {name} at {}", summary(table)));
    }
    for (name, table) in new.iter().filter(|(name, it)| old.get(*name) != Some(it)) {
        lines.push(format!("call {name} at {}", summary(table)));
        let credentials = config.file().outbox.headers.get(name);
        lines.push(match credentials {
            Some(path) => format!("  with your credentials in {}", path.display()),
            None => {
                "  without credentials; any in [outbox.headers] need a restart first".to_owned()
            }
        });
    }
    lines
}

fn summary(table: &DestinationTable) -> String {
    let urls = [std::slice::from_ref(&table.url), &table.gateways].concat().join(", ");
    let kind = match (table.receiver(), table.kind) {
        (Some(policy), _) => {
            format!("proven under the policy {}", fingerprint(&policy.root().digest()))
        }
        (_, DestinationKind::Single) => "single".to_owned(),
        (_, DestinationKind::Confirmed) => "confirmed".to_owned(),
        _ => "own".to_owned(),
    };
    format!("{urls} ({kind}{})", if table.proof { "" } else { ", no proof" })
}

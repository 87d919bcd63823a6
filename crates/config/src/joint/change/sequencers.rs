//! Builds, checks and describes the part of a proposal that concerns layer 2.

use super::{Change, Config, ConfigError, InitError, refused};
use crate::{
    config::{Layer2Membership, SequencerTable},
    joint::roster::Roster,
    member::named_keys,
};

/// A new sequencer always gets a new id, so that bans and old seals keep their meaning.
pub(super) fn apply(
    config: &Config,
    change: &Change,
) -> Result<Option<Layer2Membership>, InitError> {
    let current = Layer2Membership::of(config);
    let required = || current.clone().ok_or_else(|| refused("this chain has no layer 2"));
    let (leaves, member) = match change {
        Change::Sequencer { leaves, member } => (leaves, member),
        Change::LayerVersion(version) => {
            return Ok(Some(Layer2Membership { rules: Some(*version), ..required()? }));
        }
        _ => return Ok(current),
    };
    let (mut next, seats) = (required()?, config.layer2_seats());
    if next.tables.is_empty() {
        return Err(refused("the sequencers of `quorate dev` cannot change").into());
    }
    if let Some(name) = leaves {
        let found = seats.current().find(|(_, it)| it.name.eq_ignore_ascii_case(name));
        next.remove(found.ok_or_else(|| refused(format!("there is no sequencer {name}")))?.0);
        if member.is_none() && seats.current().count() == 2 {
            return Err(refused("layer 2 needs two sequencers; use replace-sequencer").into());
        }
    }
    if let Some(path) = member {
        let new = Roster::read_sequencer(path)?;
        next.keys.push(format!("s{} {}", next.keys.len(), new.seal));
        next.tables.push(new.to_table());
    }
    Ok(Some(next))
}

pub(super) fn check(config: &Config, after: &Config) -> Result<(), ConfigError> {
    let [old, new] = [config, after].map(Config::layer2_seats);
    if Layer2Membership::of(after).is_none() != old.all.is_empty() {
        return Err(refused("layer 2 can be neither added nor dropped"));
    }
    if old.all.is_empty() {
        return Ok(());
    }
    let [old_tables, new_tables] = [config, after].map(|it| &it.file().layer2_sequencers);
    let [old_rules, new_rules] =
        [config, after].map(|it| it.file().layer2_rules.unwrap_or(u32::MAX));
    let keeps_seats = new.all.starts_with(&old.all)
        && new.removed.is_superset(&old.removed)
        && new.removed.iter().all(|it| usize::from(*it) < old.all.len())
        && after.sequencer_keys().starts_with(&config.sequencer_keys())
        && new_tables.is_empty() == old_tables.is_empty()
        && old_tables.iter().zip(new_tables).all(|(old, new)| old.name == new.name);
    let keys: Vec<_> = new.all.iter().map(|it| it.key).chain(after.sequencer_keys()).collect();
    let reason = if !keeps_seats {
        "it lists other current or removed sequencers"
    } else if old != new && old_tables.is_empty() {
        "the sequencers of `quorate dev` cannot change"
    } else if new.removed.len() > old.removed.len() + 1 {
        "only one sequencer can leave at a time, so that the other posts the tail"
    } else if named_keys(&config.earlier_members()?).any(|(_, key)| keys.contains(&key)) {
        "a sequencer has a key that a member once had"
    } else if new_rules < old_rules {
        "the chain allows a higher version of layer 2 already"
    } else if (old, old_rules) != (new, new_rules)
        && config.policy().witnesses() != after.policy().witnesses()
    {
        "replicas and layer 2 cannot change at once"
    } else if config.public_urls() != after.public_urls() {
        "the public URLs cannot change with layer 2"
    } else {
        return Ok(());
    };
    Err(refused(reason))
}

pub(super) fn describe(config: &Config, after: &Config) -> Vec<String> {
    let [Some(old), Some(new)] = [config, after].map(Layer2Membership::of) else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    for (id, (seat, table)) in after.layer2().iter().zip(&new.tables).enumerate() {
        let SequencerTable { name, address, gateway, tls } = table;
        if after.layer2_seats().is_removed(&seat.name)
            && !config.layer2_seats().is_removed(&seat.name)
        {
            lines.push(format!("remove {} {name}", seat.name));
        }
        if old.tables.get(id) != Some(table) {
            lines.push(format!(
                "{} {} {name}",
                old.tables.get(id).map_or("add", |_| "change"),
                seat.name
            ));
            let fields = [
                ("address", address),
                ("gateway", gateway),
                ("seal", &seat.key.to_string()),
                ("tls", tls),
            ];
            lines.extend(fields.map(|(field, value)| format!("  {field:<11}{value}")));
        }
    }
    if new.rules != old.rules {
        let version = new.rules.map_or("every version".to_owned(), |it| format!("version {it}"));
        lines.push(format!("allow {version} of layer 2"));
    }
    lines
}

//! Reads the keys that protect a service, and those that give a mount its owner and its size.

use crate::item::Item;
use quorate_version::protection::{MountSettings, Network, Networks, Protection};
use std::collections::BTreeSet;

const ALL: &str = "ALL";
const LOOSER: &str = "the sandbox stays as it is, in spite of these";
const BEYOND_DOCKER: &str = "these capabilities give no right over the machine or the network";

const NETWORK_KEYS: &str =
    "name internal driver driver_opts external attachable ipam labels enable_ipv4 enable_ipv6";

/// The options of a `tmpfs` that hold, and those that protect nothing.
const TMPFS_OPTIONS: &str = "size uid gid mode exec noexec ro rw suid nosuid dev nodev defaults \
    atime noatime relatime norelatime strictatime diratime nodiratime sync async private rprivate";

pub(crate) fn read([top, service]: [&Item<'_>; 2]) -> Protection {
    let limits = service.get("deploy").and_then(|deploy| deploy.get("resources")?.get("limits"));
    limits.iter().for_each(|limits| limits.check_keys("cpus memory pids"));
    let given = |key| service.get(key).filter(|item| !item.is_empty());
    let limit = |own, of_deploy| {
        given(own).or_else(|| limits.as_ref()?.get(of_deploy).filter(|item| !item.is_empty()))
    };
    let options = Vec::from_iter(service.items_of("security_opt").iter().filter_map(read_option));
    Protection {
        capabilities: read_capabilities(service),
        groups: service
            .items_of("group_add")
            .iter()
            .flat_map(Item::text)
            .map(str::to_owned)
            .collect(),
        no_new_privileges: options.last() == Some(&true),
        networks: read_networks(top, service),
        processes: limit("pids_limit", "pids").and_then(|item| read_count(&item)),
        memory_bytes: limit("mem_limit", "memory").and_then(|item| read_size(&item, item.text()?)),
        shared_bytes: given("shm_size").and_then(|item| read_size(&item, item.text()?)),
        mounts: Default::default(),
    }
}

/// Follows Docker, where `ALL` in `cap_add` wins over that in `cap_drop`.
fn read_capabilities(service: &Item<'_>) -> Option<BTreeSet<String>> {
    let read_name = |item: &Item<'_>| {
        let text = item.text()?.to_ascii_uppercase();
        let name = text.strip_prefix("CAP_").unwrap_or(&text);
        let mut known =
            Protection::known_capabilities().map(|(known, _is_usual)| known).chain([ALL]);
        item.accept(known.find(|known| *known == name).ok_or("Linux has no such capability"))
    };
    let [added, dropped] = ["cap_add", "cap_drop"]
        .map(|key| Vec::from_iter(service.items_of(key).iter().filter_map(read_name)));
    let mut own = BTreeSet::new();
    let mut is_changed = false;
    for (name, is_usual) in Protection::known_capabilities() {
        let is_held = if added.contains(&ALL) {
            !dropped.contains(&name)
        } else {
            added.contains(&name) || is_usual && !dropped.contains(&name) && !dropped.contains(&ALL)
        };
        is_changed |= is_held != is_usual;
        own.extend(is_held.then(|| name.to_owned()));
        if added.contains(&name) && !is_usual {
            service.report.note(BEYOND_DOCKER, name);
        }
    }
    if added.contains(&ALL) {
        service.report.note(BEYOND_DOCKER, ALL);
    }
    is_changed.then_some(own)
}

/// Returns the value of `no-new-privileges`, if this is that option.
fn read_option(item: &Item<'_>) -> Option<bool> {
    let text = item.text()?.to_ascii_lowercase();
    match text.split_once([':', '=']).map_or((&*text, "true"), |(name, value)| (name, value.trim()))
    {
        ("no-new-privileges", "true" | "t" | "1") => Some(true),
        ("no-new-privileges", "false" | "f" | "0") => Some(false),
        ("no-new-privileges", _) => item.accept(Err("expected true or false")),
        (name, "unconfined" | "disable" | "builtin" | "docker-default") => {
            item.report.note(LOOSER, format!("security_opt {name}"));
            None
        }
        _ => item.accept(Err(
            "no profile or label applies, because each service has a sandbox of its own; remove it",
        )),
    }
}

fn read_networks(top: &Item<'_>, service: &Item<'_>) -> Networks {
    let mut networks = Networks::new();
    for (name, item) in service.entries_of("networks") {
        let aliases = item.items_of("aliases");
        let aliases = aliases.iter().flat_map(Item::text).map(str::to_ascii_lowercase);
        networks.entry(real_name(top, name)).or_default().aliases.extend(aliases);
    }
    if networks.is_empty() {
        networks.insert(real_name(top, Network::DEFAULT), Network::default());
    }
    for (name, declared) in top.entries_of("networks") {
        if let Some(network) = networks.get_mut(&real_name(top, name)) {
            check_network(&declared);
            network.internal |= declared.flag_of("internal") == Some(true);
        }
    }
    let is_usual =
        |(name, network): (&String, &Network)| name == Network::DEFAULT && !network.internal;
    if networks.iter().all(is_usual) { Networks::new() } else { networks }
}

fn check_network(declared: &Item<'_>) {
    declared.check_keys(NETWORK_KEYS);
    if let Some(options) = declared.get("driver_opts") {
        let reason = "services in one network always reach each other; give them separate ones";
        options.allow_only("com.docker.network.bridge.enable_icc", "true 1", reason);
    }
}

/// Returns the first key of all that stand for the same network as this one.
fn real_name(top: &Item<'_>, key: &str) -> String {
    let declared = top.entries_of("networks");
    let name =
        declared.iter().find(|(own, _item)| *own == key).and_then(|(_, it)| it.text_of("name"));
    let twins = declared.iter().filter(|(_, item)| name.is_some() && item.text_of("name") == name);
    twins.map(|(own, _item)| *own).min().unwrap_or(key).to_owned()
}

/// As in Docker, 0 and -1 lift the limit.
fn read_count(item: &Item<'_>) -> Option<u32> {
    let count: i64 = item.accept(item.text()?.parse().or(Err("expected a whole number")))?;
    Some(count.try_into().ok().filter(|count| *count > 0).unwrap_or(u32::MAX))
}

/// Returns `None` for 0 and -1, which set no limit.
fn read_size(item: &Item<'_>, text: &str) -> Option<u64> {
    let bytes = item.accept(parse_size(text).ok_or("expected a size, such as 512m or 2g"))?;
    (bytes > 0).then_some(bytes)
}

fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = text[number.len()..].trim_end_matches('b').trim_end_matches('i');
    let power = ["", "k", "m", "g", "t"].iter().position(|known| *known == unit)?;
    let bytes = number.trim_end().parse::<f64>().ok()? * 1_024_f64.powi(power as i32);
    (text == "-1" || (0.0..1e18).contains(&bytes)).then_some(bytes as u64)
}

/// A number without a leading 0 is decimal in YAML, unless it is too large for that, as 755 is.
/// 1023 is the usual mode of a temporary folder.
fn parse_mode(text: &str) -> Option<u32> {
    let is_usual = |mode: &u32| matches!(mode, 0..=0o777 | 0o1770..=0o1777);
    let decimal = text.parse().ok().filter(|mode| !text.starts_with('0') && is_usual(mode));
    decimal.or_else(|| parse_octal(text))
}

fn parse_octal(text: &str) -> Option<u32> {
    u32::from_str_radix(text.trim_start_matches("0o"), 8).ok()
}

fn read_settings<'a>(
    item: &Item<'_>,
    value_of: impl Fn(&str) -> Option<&'a str>,
    parse_mode: impl Fn(&str) -> Option<u32>,
) -> MountSettings {
    let id = |key| item.accept(value_of(key)?.parse().or(Err("`uid` and `gid` take a number")));
    let mode = value_of("mode").map(|text| parse_mode(text).filter(|mode| *mode <= 0o3777));
    MountSettings {
        user: id("uid"),
        group: id("gid"),
        mode: mode.and_then(|mode| item.accept(mode.ok_or("expected a mode, such as 0440"))),
        bytes: value_of("size").and_then(|text| read_size(item, text)),
        ..MountSettings::default()
    }
}

/// Reads the keys of a secret, of a config, or below a mount's `tmpfs`.
pub(crate) fn of_mount(item: &Item<'_>) -> MountSettings {
    let is_number = item.get("mode").is_some_and(|mode| mode.node.is_plain);
    let parse = |text: &str| if is_number { parse_mode(text) } else { parse_octal(text) };
    read_settings(item, |key| item.text_of(key), parse)
}

/// Reads the options in `PATH:FLAG,KEY=VALUE,..`. A later one wins.
pub(crate) fn of_tmpfs(item: &Item<'_>) -> MountSettings {
    let options = item.text().and_then(|text| text.split_once(':')).unwrap_or_default().1;
    let value_of = |key: &str| {
        options.rsplit(',').find_map(|option| option.trim().strip_prefix(key)?.strip_prefix('='))
    };
    for name in options.split(',').filter_map(|option| option.trim().split('=').next()) {
        if !name.is_empty() && !TMPFS_OPTIONS.split(' ').any(|known| known == name) {
            item.refuse(format!("the option {name:?} of a tmpfs cannot be honoured; remove it"));
        }
    }
    let is_on = |on: &str, off: &str| {
        options.rsplit(',').map(str::trim).find(|option| [on, off].contains(option)) == Some(on)
    };
    MountSettings {
        executes: is_on("exec", "noexec"),
        read_only: is_on("ro", "rw"),
        ..read_settings(item, value_of, parse_octal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn sizes_and_modes_are_read_as_docker_does() {
        let sizes = ["100", "1k", "1.5 GB", "64MiB", "-1", "50%", "1x", "", "-5m"].map(parse_size);
        let expected = [100, 1 << 10, 3 << 29, 64 << 20, 0].map(Some);
        assert_eq!(sizes[..], [&expected[..], &[None; 4]].concat());
        let modes = ["0440", "0o400", "288", "755", "1777", "0999"].map(parse_mode);
        assert_eq!(modes[..5], [0o440, 0o400, 0o440, 0o755, 0o1777].map(Some));
        assert_eq!(modes[5], None);
        assert_eq!(parse_mode("1023"), Some(0o1777));
    }

    proptest! {
        #[test]
        fn a_size_has_its_unit_and_no_text_panics(count in 0..1_000_000_u64, text: String) {
            prop_assert_eq!(parse_size(&format!("{count}M")), Some(count << 20));
            let _ = (parse_size(&text), parse_mode(&text));
        }
    }
}

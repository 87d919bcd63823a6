//! Says which keys are known. Any other is refused, at any depth.
//!
//! Each list has names between spaces, and a name may end with `*`.

use crate::item::Item;
use quorate_image::Image;

/// The key for Quorate's own settings.
pub(crate) const OWN: &str = "x-quorate";

pub(crate) const HONOURED: &str = "image pull_policy command entrypoint environment env_file user \
    working_dir stop_signal ports expose depends_on links hostname container_name networks volumes \
    tmpfs configs secrets profiles restart extends read_only cap_drop cap_add group_add \
    security_opt pids_limit mem_limit shm_size";

pub(crate) const IGNORED: &str = "logging label* annotations attach develop tty stdin_open \
    init stop_grace_period dns*";

pub(crate) const NOTED: &str = "healthcheck build extra_hosts sysctls cpu* mem_reservation \
    mem_swappiness memswap_limit oom_* blkio_config ulimits storage_opt deploy";

/// The keys that are refused, unless they have one of these values.
pub(crate) const CONDITIONAL: [(&str, &str); 9] = [
    ("privileged", "false no off"),
    ("network_mode", "bridge default"),
    ("pid", "private"),
    ("ipc", "private shareable"),
    ("uts", "private"),
    ("userns_mode", ""),
    ("cgroup*", "private"),
    ("platform", "linux"),
    ("scale", "1"),
];

const OF_DEPLOY: &str = "replicas mode resources endpoint_mode labels placement restart_policy \
    rollback_config update_config";

const REMOVE: &str = "remove it, or set it to `!reset null` in a further file";
const ONE_EACH: &str = "each instance runs a service once; set it to 1, or give the service a \
    profile to leave it out";

pub(crate) fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| match listed.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => listed == name,
    })
}

fn is_similar(known: &str, name: &str) -> bool {
    let most = 1 + known.len() / 6;
    known.len().abs_diff(name.len()) <= most
        && strsim::damerau_levenshtein(known, &name.to_ascii_lowercase()) <= most
}

fn reason_for(name: &str, known: &str) -> String {
    if let Some(meant) = known.split(' ').find(|known| is_similar(known, name)) {
        return format!("no such key is known; did you mean `{meant}`?");
    }
    match name {
        "volumes_from" => "it is not supported; mount a named volume in both services".to_owned(),
        "ipv4_address" | "ipv6_address" => {
            format!("addresses are assigned, so use the service's name; {REMOVE}")
        }
        "devices" | "gpus" => format!("no service gets a device of the machine; {REMOVE}"),
        "driver_opts" => format!("a volume is a folder of each member's state; {REMOVE}"),
        _ => format!("it is unknown, or not supported; {REMOVE}"),
    }
}

impl Item<'_> {
    /// Refuses each key of a mapping that is not in this list, unless it is empty or an extension.
    pub(crate) fn check_keys(&self, known: &str) {
        for (name, child) in self.entries() {
            // A misspelt `x-quorate` would lose its settings.
            let is_extension = name.starts_with("x-") && !is_similar(OWN, name);
            if !is_listed(known, name)
                && !is_extension
                && !child.is_empty()
                && !self.report.is_full()
            {
                child.refuse(reason_for(name, known));
            }
        }
    }

    /// Refuses a key, unless it has one of these values.
    pub(crate) fn allow_only(&self, name: &str, values: &str, reason: &str) {
        let Some(child) = self.get(name).filter(|child| !child.is_empty()) else { return };
        if !child.node.text().is_some_and(|text| is_listed(values, &text.to_ascii_lowercase())) {
            child.refuse(reason);
        }
    }
}

/// Checks a service's own keys, and all below those that have no effect.
pub(crate) fn check_service(name: &str, service: &Item<'_>) {
    let conditional = CONDITIONAL.map(|(key, _values)| key).join(" ");
    service.check_keys(&[HONOURED, IGNORED, NOTED, &conditional, OWN].join(" "));
    for (key, child) in service.entries().into_iter().filter(|(_key, child)| !child.is_empty()) {
        match key {
            "deploy"
                if is_honoured(
                    &child,
                    &["restart_policy", "resources", "limits", "memory", "pids"],
                ) => {}
            "healthcheck" => service
                .report
                .note("no healthcheck runs, and a service is healthy once it has started", name),
            _ if is_listed(NOTED, key) => service.report.note("these keys have no effect", key),
            _ => check_conditional(service, key),
        }
    }
    if let Some(deploy) = service.get("deploy") {
        deploy.check_keys(OF_DEPLOY);
        deploy.allow_only("replicas", "1", ONE_EACH);
        deploy.allow_only("mode", "replicated global", ONE_EACH);
        if let Some(reserved) = deploy.get("resources").and_then(|all| all.get("reservations")) {
            reserved.check_keys("cpus memory");
        }
    }
}

/// Whether `deploy`, or a mapping in it, has only these keys.
fn is_honoured(item: &Item<'_>, keys: &[&str]) -> bool {
    item.entries().iter().all(|(key, child)| {
        keys.contains(key) && (!["resources", "limits"].contains(key) || is_honoured(child, keys))
    })
}

fn check_conditional(service: &Item<'_>, key: &str) {
    let Some((_key, values)) = CONDITIONAL.iter().find(|(it, _values)| is_listed(it, key)) else {
        return;
    };
    match key {
        "scale" => service.allow_only(key, values, ONE_EACH),
        "platform" => {
            let own = format!("linux/{}", Image::own_architecture());
            let values = format!("{values} {own}* linux/{}", std::env::consts::ARCH);
            service.allow_only(key, &values, &format!("this machine runs only {own}; {REMOVE}"));
        }
        _ => {
            let reason = format!("each service has a sandbox and a network of its own; {REMOVE}");
            service.allow_only(key, values, &reason);
        }
    }
}

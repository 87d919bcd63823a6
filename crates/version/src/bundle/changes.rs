//! Tells an operator what a version with a bundle changes, without any value that may be secret.

use super::{Bundle, FileTree, Mount, Service};
use crate::rules::profile::Profile;
use std::collections::{BTreeMap, BTreeSet};

/// The official images of these databases read their passwords only at their first start.
const DATABASES: [&str; 4] = ["POSTGRES_", "MARIADB_", "MYSQL_", "MONGO_INITDB_"];

/// How many changed files of one mount are named.
const FILES_NAMED_MAX: usize = 5;

/// What a version changes.
#[derive(Debug, Default, Eq, PartialEq)]
pub struct VersionChanges {
    /// One line for each change.
    pub lines: Vec<String>,
    /// The changed variables whose old password stays valid, each after its service.
    pub kept_passwords: Vec<String>,
}

/// One of the two versions.
pub struct Side<'a> {
    /// The version's rules.
    pub rules: &'a Profile,
    /// Its bundle, if it has one.
    pub bundle: Option<&'a Bundle>,
}

impl Side<'_> {
    fn services(&self) -> impl Iterator<Item = &Service> {
        self.bundle.iter().flat_map(|bundle| &bundle.contents().services)
    }

    fn program(&self) -> Option<&String> {
        self.rules.image.as_ref()?.name.as_ref()
    }

    fn image_of(&self, name: &String) -> String {
        let further = self.rules.with.iter().find(|image| image.name == *name);
        let id = further.map(|image| &image.id).or(self.rules.root.as_ref());
        format!("sha256:{}", id.map_or("", String::as_str))
    }

    fn files_of(&self, mount: &Mount) -> Option<&FileTree> {
        let Mount::Files(position) = mount else { return None };
        self.bundle?.contents().files.get(*position)
    }

    /// Returns the options that no service has.
    fn options(&self) -> [(&'static str, String); 10] {
        // No field is left out, so that a new option cannot be missed.
        let Profile {
            edition,
            mechanisms,
            replace,
            own_ports,
            checkpoint_entries,
            volatile,
            image,
            dump,
            mail,
            // The lines of the services have these.
            root: _,
            env_file: _,
            bundle: _,
            with: _,
            // It has lines of its own.
            users: _,
            // No option sets these.
            folder: _,
            contained: _,
            again: _,
            once: _,
        } = self.rules;
        let list =
            |items: Vec<String>| if items.is_empty() { "none".into() } else { items.join(",") };
        let number = |value: Option<u64>| value.map_or("the default".into(), |it| it.to_string());
        let mechanisms = mechanisms.iter().map(|mechanism| mechanism.name().to_owned());
        let port = image.as_ref().and_then(|image| image.port);
        let scripts = dump.iter().flat_map(|dump| &dump.scripts);
        let scripts = scripts.map(|(name, hash)| format!("{name}={hash:.12}"));
        [
            ("edition", edition.to_string()),
            ("agree", list(mechanisms.collect())),
            ("service-port", number(port.map(u64::from))),
            ("own-port", list(own_ports.iter().map(ToString::to_string).collect())),
            ("checkpoint-entries", number(*checkpoint_entries)),
            ("dump-entries", number(dump.as_ref().and_then(|dump| dump.entries))),
            ("dump", list(scripts.collect())),
            ("mail", list(mail.iter().cloned().collect())),
            ("volatile-field", list(volatile.iter().cloned().collect())),
            ("the body rules", list(replace.iter().map(ToString::to_string).collect())),
        ]
    }
}

/// Returns the keys whose values differ, or that only one map has.
pub fn differing<'a, T: PartialEq>(
    old: &'a BTreeMap<String, T>,
    new: &'a BTreeMap<String, T>,
) -> Vec<&'a str> {
    let keys = BTreeSet::from_iter(old.keys().chain(new.keys())).into_iter();
    keys.filter(|key| old.get(*key) != new.get(*key)).map(String::as_str).collect()
}

fn list_changed(path: &str, trees: [Option<&FileTree>; 2], changed: &mut Vec<String>) {
    match trees {
        [Some(FileTree::Folder(old)), Some(FileTree::Folder(new))] => {
            for name in differing(old, new) {
                list_changed(&format!("{path}/{name}"), [old.get(name), new.get(name)], changed);
            }
        }
        [old, new] if old != new => changed.push(path.to_owned()),
        _equal => {}
    }
}

fn describe_mount(mount: &Mount, target: &str) -> String {
    match mount {
        Mount::Volume { name, writable: true, .. } => format!("mounts {name} at {target}"),
        Mount::Volume { name, .. } => format!("mounts {name} at {target}, read-only"),
        Mount::Files(_) => format!("mounts files at {target}"),
        Mount::Temporary => format!("mounts an empty folder at {target}"),
    }
}

fn compare_mounts(sides: [&Side<'_>; 2], [old, new]: [&Service; 2]) -> Vec<String> {
    let gone = old.mounts.keys().filter(|target| !new.mounts.contains_key(*target));
    let mut lines = Vec::from_iter(gone.map(|target| format!("mounts nothing at {target}")));
    for (target, mount) in &new.mounts {
        let before = old.mounts.get(target);
        let trees = [before.and_then(|it| sides[0].files_of(it)), sides[1].files_of(mount)];
        if trees.iter().all(Option::is_some) {
            let mut changed = Vec::new();
            list_changed(target, trees, &mut changed);
            if changed.len() > FILES_NAMED_MAX {
                changed.splice(FILES_NAMED_MAX.., ["..".to_owned()]);
            }
            lines.extend((!changed.is_empty()).then(|| format!("files {}", changed.join(", "))));
        } else if before != Some(mount) {
            lines.push(describe_mount(mount, target));
        }
    }
    lines
}

fn compare_services(sides: [&Side<'_>; 2], [old, new]: [&Service; 2]) -> Vec<String> {
    let ports = |side: &Side<'_>| {
        let further = side.rules.with.iter().find(|image| image.name == new.name);
        further.map(|image| image.ports.clone()).unwrap_or_default()
    };
    let settings = [
        ("job", old.job != new.job),
        ("entrypoint", old.entrypoint != new.entrypoint),
        ("command", old.command != new.command),
        ("user", old.user != new.user),
        ("working folder", old.working_folder != new.working_folder),
        ("stop signal", old.stop_signal != new.stop_signal),
        ("restart", old.restart != new.restart),
        ("read_only", old.read_only != new.read_only),
        ("ports", old.exposed != new.exposed || ports(sides[0]) != ports(sides[1])),
        ("names", old.host_name != new.host_name || old.aliases != new.aliases),
    ];
    let settings = settings.into_iter().chain(old.protection.differences(&new.protection));
    let changed = settings.filter(|(_name, differs)| *differs);
    let settings = Vec::from_iter(changed.map(|(name, _differs)| name));
    let variables = differing(&old.variables, &new.variables);
    let mut lines = Vec::from_iter((!settings.is_empty()).then(|| settings.join(", ")));
    lines.extend((!variables.is_empty()).then(|| format!("variables {}", variables.join(", "))));
    lines.extend(compare_mounts(sides, [old, new]));
    lines
}

/// Whether a variable is the password of a database's image.
pub fn is_database_password(name: &&str) -> bool {
    DATABASES.iter().any(|prefix| name.starts_with(prefix)) && name.contains("PASSWORD")
}

impl VersionChanges {
    /// Compares two versions.
    pub fn between(old: &Side<'_>, new: &Side<'_>) -> Self {
        let mut changes = Self::default();
        let nothing = Service::default();
        for service in new.services() {
            let name = &service.name;
            let before = old.services().find(|other| other.name == *name);
            let image = new.image_of(name);
            let mut lines = compare_services([old, new], [before.unwrap_or(&nothing), service]);
            match before {
                None => lines.insert(0, format!("new, with the image {image}")),
                Some(_) if old.image_of(name) != image => lines.insert(0, format!("image {image}")),
                Some(_) => {}
            }
            changes.lines.extend(lines.into_iter().map(|line| format!("{name}: {line}")));
            let variables = before.map(|before| differing(&before.variables, &service.variables));
            let passwords = variables.into_iter().flatten().filter(is_database_password);
            changes.kept_passwords.extend(passwords.map(|it| format!("{name}: {it}")));
        }
        let [old_names, mut names] =
            [old, new].map(|side| Vec::from_iter(side.services().map(|it| it.name.as_str())));
        let (kept, removed): (Vec<_>, Vec<_>) =
            old_names.into_iter().partition(|name| names.contains(name));
        changes.lines.extend(removed.iter().map(|name| format!("{name}: removed")));
        names.retain(|name| kept.contains(name));
        if names != kept {
            changes.lines.push(format!("the order of the start: {}", names.join(", ")));
        }
        if let Some(program) = new.program().filter(|program| old.program() != Some(program)) {
            changes.lines.push(format!("{program}: gets the requests"));
        }
        for ((name, before), (_name, value)) in old.options().into_iter().zip(new.options()) {
            changes.lines.extend((before != value).then(|| format!("{name}: {value}")));
        }
        changes
    }
}

//! Decides what each of the services' volumes, mounts, configs and secrets becomes.

use crate::{
    budget::Size,
    item::Item,
    keys::{OWN, is_listed},
    protection,
    service::DraftService,
    sources::{Content, MountedFiles, ProjectFolder, shown},
    variables::Variables,
};
use quorate_version::{FileTree, ImageRules, Mount, ProfileChange, protection::MountSettings};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

/// A writable folder that is mounted there holds settings.
const SETTINGS: &str = "/etc /etc/* /usr/local/etc /usr/local/etc/* /docker-entrypoint*";

const MAY_BE_DATA: &str = "the files of these folders enter the version, which is never erased, \
    and no service can change them; if one holds data, use a named volume in its place";

/// These paths of a machine lead to its devices, its kernel and its servers.
const OF_MACHINE: &str = "/ /dev /dev/* /proc /proc/* /sys /sys/* /run /run/* /var/run /var/run/*";

/// Of each kind. A version takes fewer, and says so.
pub(crate) const MOUNTS_MAX: usize = 100;

const SHARED_MEMORY: &str = "/dev/shm";

const TIME_ZONE: &str = "/etc/localtime /etc/timezone";

/// What a service asks for at one path.
enum Asked {
    Ready(Mount),
    Path { path: PathBuf, writable: bool },
    Text(String),
}

/// One service's mounts, by their targets.
pub(crate) struct AskedMounts<'a> {
    all: BTreeMap<String, (Item<'a>, Asked)>,
    settings: BTreeMap<String, MountSettings>,
    /// The size of a `tmpfs` at `/dev/shm`.
    shared_bytes: Option<u64>,
    /// The paths of `x-quorate.volume`.
    own_volumes: BTreeSet<String>,
    /// Whether it has `volume: none`.
    pub(crate) needs_no_volume: bool,
}

impl<'a> AskedMounts<'a> {
    pub(crate) fn read(
        name: &str,
        [top, service]: [&Item<'a>; 2],
        folder: &ProjectFolder,
        variables: &mut Variables,
    ) -> Self {
        let mut mounts = Self {
            all: BTreeMap::new(),
            settings: BTreeMap::new(),
            shared_bytes: None,
            own_volumes: BTreeSet::new(),
            needs_no_volume: false,
        };
        let items_of = |kind| {
            let mut items = service.items_of(kind);
            if let Some(surplus) = items.get(MOUNTS_MAX) {
                surplus.refuse("it has too many mounts");
            }
            items.truncate(MOUNTS_MAX);
            items
        };
        for item in items_of("volumes") {
            let Some(path) = item.required("target") else { continue };
            if item.text_of("type") == Some("tmpfs") {
                let own = item.get("tmpfs").map(|options| protection::of_mount(&options));
                let read_only = item.flag_of("read_only") == Some(true);
                let settings = MountSettings { read_only, ..own.unwrap_or_default() };
                mounts.set_temporary(&item, path, settings);
            }
            if let Some(target) = plain(&item, path)
                && let Some(asked) = read_mount(name, &target, [top, &item], folder)
            {
                mounts.add(item, target, asked);
            }
        }
        for item in items_of("tmpfs") {
            let Some(path) = item.text().and_then(|text| text.split(':').next()) else { continue };
            mounts.set_temporary(&item, path, protection::of_tmpfs(&item));
            if let Some(target) = plain(&item, path) {
                mounts.add(item, target, Asked::Ready(Mount::Temporary));
            }
        }
        for (kind, default_folder) in [("configs", "/"), ("secrets", "/run/secrets")] {
            for item in items_of(kind) {
                item.check_keys("source target uid gid mode");
                let Some(source) = item.required("source") else { continue };
                let path = Path::new(default_folder).join(item.text_of("target").unwrap_or(source));
                if let Some(declared) = declaration(top, kind, source, &item)
                    && let Some(asked) = read_declared_file(&declared, folder, variables)
                    && let Some(target) = plain(&item, &path.to_string_lossy())
                {
                    mounts.settings.insert(target.clone(), protection::of_mount(&item));
                    mounts.add(item, target, asked);
                }
            }
        }
        if let Some(item) = service.get(OWN).and_then(|own| own.get("volume")) {
            for path in item.texts() {
                if path.eq_ignore_ascii_case(ProfileChange::NONE) {
                    mounts.needs_no_volume = true;
                } else {
                    mounts.own_volumes.extend(plain(&item, &path));
                }
            }
        }
        mounts
    }

    /// Notes the settings of a `tmpfs`. The sandbox has its own at `/dev/shm`.
    fn set_temporary(&mut self, item: &Item<'_>, path: &str, settings: MountSettings) {
        let Ok(target) = ImageRules::plain_volume(path) else { return };
        if target != SHARED_MEMORY {
            self.settings.insert(target, settings);
            return;
        }
        self.shared_bytes = settings.bytes;
        let mode = settings.mode.filter(|mode| *mode != 0o1777);
        if (MountSettings { bytes: None, mode, ..settings }) != MountSettings::default() {
            item.refuse("/dev/shm takes only a size; use another folder for other options");
        }
    }

    fn add(&mut self, item: Item<'a>, target: String, asked: Asked) {
        if item.accept(Mount::Temporary.check(&target)).is_some()
            && let Some((other, _asked)) = self.all.insert(target.clone(), (item, asked))
        {
            other.refuse(format!("{target:?} is the target of two mounts; remove one"));
        }
    }

    /// Returns the machine's paths that it mounts, and whether each is writable.
    fn paths(&self) -> impl Iterator<Item = (&PathBuf, bool)> {
        self.all.values().filter_map(|(_item, asked)| match asked {
            Asked::Path { path, writable } => Some((path, *writable)),
            _ => None,
        })
    }
}

/// Returns a target in its plain form, unless the sandbox has its own there.
fn plain(item: &Item<'_>, path: &str) -> Option<String> {
    let target = ImageRules::plain_volume(path).or(Err("expected an absolute path in the image"));
    item.accept(target).filter(|target| target != SHARED_MEMORY)
}

fn declaration<'a>(top: &Item<'a>, kind: &str, name: &str, user: &Item<'_>) -> Option<Item<'a>> {
    let found = top.get(kind).and_then(|all| all.child_of(name));
    let found =
        user.accept(found.ok_or(format!("{name:?} is not declared in `{kind}` at the top")))?;
    let reason = "only a Docker host has external ones; declare it in this file";
    found.allow_only("external", "false no off", reason);
    let is_external = found.get("external").is_some_and(|it| it.node.text() == Some("true"));
    (!is_external).then_some(found)
}

fn read_declared_file(
    declared: &Item<'_>,
    folder: &ProjectFolder,
    variables: &mut Variables,
) -> Option<Asked> {
    declared.check_keys("file environment content name labels external");
    if let Some(file) = declared.text_of("file") {
        return Some(Asked::Path { path: folder.normalise(file), writable: false });
    }
    if let Some(name) = declared.text_of("environment") {
        let value = declared.accept(variables.get(name))?;
        let value = value.ok_or_else(|| format!("set the variable {name}"));
        return declared.accept(value).map(Asked::Text);
    }
    let content = declared.get("content").ok_or("it needs `file`, `environment` or `content`");
    let text = declared.accept(content)?.text()?;
    declared.accept(variables.budget.spend(Size::of_text(text)))?;
    Some(Asked::Text(text.to_owned()))
}

fn read_mount(
    service: &str,
    target: &str,
    [top, item]: [&Item<'_>; 2],
    folder: &ProjectFolder,
) -> Option<Asked> {
    item.check_keys("type source target read_only consistency bind volume tmpfs");
    for (key, known) in [
        ("bind", "propagation create_host_path selinux recursive"),
        ("volume", "nocopy labels"),
        ("tmpfs", "size mode"),
    ] {
        item.get(key).iter().for_each(|options| options.check_keys(known));
    }
    let writable = item.flag_of("read_only") != Some(true);
    let fills = item.get("volume").and_then(|options| options.flag_of("nocopy")) != Some(true);
    let name = match (item.required("type")?, item.text_of("source")) {
        ("tmpfs", _) => return Some(Asked::Ready(Mount::Temporary)),
        ("bind", _) => {
            let path = folder.normalise(item.required("source")?);
            if is_listed(TIME_ZONE, target)
                && !folder.check_inside(&path).is_ok_and(|it| it.is_file())
            {
                let sentence =
                    "no service gets its machine's time zone, so set TZ, or mount a copy";
                item.report.note(sentence, service);
                return None;
            }
            return Some(Asked::Path { path, writable });
        }
        ("volume", None) => Mount::name_of_path(service, target),
        ("volume", Some(name)) => read_volume_name(name, [top, item])?,
        _ => item.accept(Err("a mount's type is volume, bind or tmpfs"))?,
    };
    Some(Asked::Ready(Mount::Volume { name, writable, fills }))
}

fn read_volume_name(name: &str, [top, item]: [&Item<'_>; 2]) -> Option<String> {
    let declared = declaration(top, "volumes", name, item)?;
    declared.check_keys("name labels driver external");
    declared.allow_only(
        "driver",
        "local",
        "a volume is a folder of each member's state; remove it",
    );
    let is_twin = |(other, volume): &(&str, Item<'_>)| {
        *other != name && volume.text_of("name") == declared.text_of("name")
    };
    if declared.text_of("name").is_some() && top.entries_of("volumes").iter().any(is_twin) {
        declared.refuse("another volume has the same `name`; use one key for both");
    }
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let reason = "a volume's name has letters, digits, `-`, `_` and `.`";
    declared.accept(is_plain.then(|| name.to_owned()).ok_or(reason))
}

/// Turns the machine's paths into volumes and bundled files, equally for all services.
pub(crate) struct Resolver<'a> {
    folder: &'a ProjectFolder,
    paths: BTreeSet<PathBuf>,
    /// Those that some service may write, and that hold nothing.
    volumes: BTreeSet<PathBuf>,
    pub(crate) files: MountedFiles<'a>,
}

impl<'a> Resolver<'a> {
    pub(crate) fn new(folder: &'a ProjectFolder, services: &[AskedMounts<'_>]) -> Self {
        let all = || services.iter().flat_map(AskedMounts::paths);
        let is_vacant = |path: &Path| match folder.content(path) {
            // Docker would create a folder, but the user has most likely forgotten a file.
            Content::Nothing => path.extension().is_none_or(|ending| ending == "d"),
            content => content == Content::Empty,
        };
        let volumes = all().filter(|(path, writable)| *writable && is_vacant(path));
        Self {
            folder,
            paths: all().map(|(path, _writable)| path.clone()).collect(),
            volumes: volumes.map(|(path, _writable)| path.clone()).collect(),
            files: MountedFiles::new(folder),
        }
    }

    pub(crate) fn resolve(&mut self, asked: AskedMounts<'_>, service: &mut DraftService) {
        for (target, (item, asked)) in asked.all {
            let mount = match asked {
                Asked::Ready(mount) => Ok(mount),
                Asked::Text(text) => Ok(Mount::Files(self.files.add(FileTree::File(text.into())))),
                Asked::Path { path, writable } => {
                    if writable
                        && self.folder.content(&path) == Content::Folder
                        && !is_listed(SETTINGS, &target)
                    {
                        let name = shown(&path);
                        item.report.note(MAY_BE_DATA, &name);
                        let reason = format!(
                            "the folder {name} has files, and its image keeps data there; add \
                             `:ro` if it holds settings, or use a named volume for data"
                        );
                        let problem = item.node.place.problem(&item.key, reason);
                        service.doubtful_folders.push((target.clone(), problem));
                    }
                    self.of_path(&item, &path, writable)
                }
            };
            service.settings.mounts.extend(item.accept(mount).map(|mount| (target, mount)));
        }
        let mut settings = asked.settings;
        settings.retain(|target, own| {
            *own != MountSettings::default()
                && service.settings.mounts.get(target).is_some_and(|it| it.volume().is_none())
        });
        let protection = &mut service.settings.protection;
        protection.mounts = settings;
        protection.shared_bytes = asked.shared_bytes.or(protection.shared_bytes);
        for path in &asked.own_volumes {
            service.settings.add_volume(path);
        }
    }

    fn of_path(&mut self, item: &Item<'_>, path: &Path, writable: bool) -> Result<Mount, String> {
        let name = shown(path);
        if is_listed(OF_MACHINE, &name) || name.ends_with(".sock") {
            return Err(format!(
                "no service gets {name} of its machine; remove this mount, or give the service a \
                 profile to leave it out"
            ));
        }
        if self.volumes.contains(path) {
            let is_nested = |it: &&PathBuf| {
                *it != path
                    && it.is_absolute() == path.is_absolute()
                    && it.starts_with("..") == path.starts_with("..")
                    && (it.starts_with(path) || path.starts_with(it))
            };
            if let Some(other) = self.paths.iter().find(is_nested) {
                return Err(format!(
                    "{name} would become a volume, but it overlaps with the mounted {}; use a \
                     named volume",
                    shown(other)
                ));
            }
            item.report.note("these folders become volumes, and stay empty on this machine", &name);
            let name = Mount::name_of_path("", &path.to_string_lossy());
            return Ok(Mount::Volume { name, writable, fills: false });
        }
        if self.folder.content(path) == Content::Nothing {
            return Err(format!("{name} is missing; create it, as a file or an empty folder"));
        }
        let position = self.files.add_path(path)?;
        if writable {
            item.report.note("these are part of the version, so they are read-only", name);
        }
        Ok(Mount::Files(position))
    }
}

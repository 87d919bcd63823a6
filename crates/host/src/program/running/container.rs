//! Tells the sandbox how an image runs as a container.

use quorate_inodes::Table;
use quorate_sandbox::{ContainerPlan, MountClaim};
use quorate_store::versions::ImageStart;
use quorate_system::files::ignore_not_found;
use quorate_version::{
    Bundle, layout,
    protection::{MountSettings, Protection},
    rules::user::Owner,
};
use std::{
    fs, io,
    path::{Path, PathBuf, absolute},
};

/// Returns `None` under an older edition. Otherwise it also lets the image with the private folder
/// `home` see when rows change.
pub(super) fn prepare(
    image: &ImageStart,
    [program_home, home]: [&Path; 2],
    name: &str,
) -> io::Result<Option<ContainerPlan>> {
    let Some(listed) = &image.listed else { return Ok(None) };
    let changes = layout::agreed(home).join("changes");
    fs::create_dir_all(layout::agreed(home)).and(ignore_not_found(fs::remove_file(&changes)))?;
    fs::hard_link(Table::changes_in(program_home), changes)?;

    let service = image.service.as_ref();
    let protection = service.map(|service| service.protection.clone()).unwrap_or_default();
    let mounts = || service.into_iter().flat_map(|service| service.mount_settings());
    Ok(Some(ContainerPlan {
        name: name.to_owned(),
        program_home: absolute(program_home)?,
        listed: absolute(listed)?,
        changes: absolute(layout::changes(home))?,
        user: image.user.clone(),
        capabilities: protection.capability_bits(),
        gains_no_privileges: protection.no_new_privileges,
        is_read_only: image.folders.is_read_only,
        claims: mounts().filter_map(|mount| claim(mount, image.user.ids)).collect(),
        powerless: mounts().filter_map(|(target, own)| own.executes.then_some(target)).collect(),
        processes_max: protection.processes.unwrap_or(Protection::PROCESSES_MAX),
        memory_bytes_max: protection.memory_bytes,
    }))
}

/// An id that is not given is the `first` user's, so that a mode alone locks nobody out.
fn claim((target, settings): (PathBuf, MountSettings), first: Owner) -> Option<MountClaim> {
    let MountSettings { user, group, mode, .. } = settings;
    let owner = Owner { user: user.unwrap_or(first.user), group: group.unwrap_or(first.group) };
    user.or(group).or(mode).and(Some(MountClaim { target, owner, mode }))
}

/// Whether this machine has room for two instances whose services all reach their limits.
pub(super) fn has_enough_memory(bundle: &Bundle) -> bool {
    let limits = bundle.contents().services.iter().filter_map(|it| it.protection.memory_bytes);
    let machine = rustix::system::sysinfo();
    limits.fold(0, u64::saturating_add) <= machine.totalram * u64::from(machine.mem_unit) / 2
}

//! Judges a project, as far as that needs no image.

use crate::{
    Caller, Error,
    item::{Item, Report},
    keys::OWN,
    mounts::{AskedMounts, Resolver},
    project::Project,
    service::{DraftService, host_name},
    sources::ProjectFolder,
    users,
    variables::{PROJECT_NAME, Variables},
};
use quorate_version::{FileTree, FurtherImage};
use std::collections::{BTreeMap, BTreeSet};

const SERVICES_MAX: usize = FurtherImage::COUNT_MAX + 1;

/// The active services of a project without problems.
pub(crate) struct Draft {
    /// By their names in lower case.
    pub(crate) services: BTreeMap<String, DraftService>,
    /// The one that gets the requests.
    pub(crate) program: String,
    pub(crate) files: Vec<FileTree>,
    pub(crate) options: BTreeMap<String, Vec<String>>,
    pub(crate) needs_no_volume: bool,
}

impl Draft {
    pub(crate) fn of(project: &mut Project, caller: &dyn Caller) -> Result<Self, Error> {
        let report = Report::default();
        let top = report.item(&project.root);
        let draft = Self::read(&top, &project.folder, &mut project.variables, caller);
        if project.variables.lacks_name {
            top.refuse(format!(
                "{PROJECT_NAME} would be the name of each operator's folder; add `name` at the top"
            ));
        }
        for name in &project.variables.taken_from_shell {
            report.note("these variables of the shell enter the version", name);
        }
        for name in &project.variables.unset {
            report.note("these variables are not set, and count as empty", name);
        }
        if let Some(path) = &project.unread_override {
            report.note("only named files are read, so this one is not", path.display());
        }
        if project.findings.earlier.is_some() {
            report.note("the doctor's findings apply", project.findings.path.display());
        }
        report.finish(caller).and(Ok(draft))
    }

    fn read(
        top: &Item<'_>,
        folder: &ProjectFolder,
        variables: &mut Variables,
        caller: &dyn Caller,
    ) -> Self {
        top.check_keys("services volumes configs secrets networks name version x-quorate");
        let active = find_active(top, variables);
        let mut services = BTreeMap::new();
        let mut asked = Vec::new();
        for (name, item) in &active {
            services.insert(name.clone(), DraftService::read(name, [top, item], folder, variables));
            asked.push(AskedMounts::read(name, [top, item], folder, variables));
        }
        for (name, item) in &active {
            add_dependencies(name, item, &mut services);
        }
        check_aliases(&services, top.report);
        let needs_no_volume = asked.iter().any(|mounts| mounts.needs_no_volume);
        let mut resolver = Resolver::new(folder, &asked);
        for ((service, item), asked) in services.values_mut().zip(active.values()).zip(asked) {
            resolver.resolve(asked, service);
            item.accept(service.settings.check());
        }
        if let Err(cycle) = order(&services, |_service| ()) {
            let reason =
                format!("these wait for each other: {}; remove a `depends_on`", cycle.join(", "));
            top.get("services").as_ref().unwrap_or(top).refuse(reason);
        }
        Self {
            program: choose_program(top, &services).unwrap_or_default(),
            services,
            files: resolver.files.trees,
            options: read_options(top, caller),
            needs_no_volume,
        }
    }
}

/// Returns the services without `profiles`, and those that `COMPOSE_PROFILES` activates.
fn find_active<'a>(top: &Item<'a>, variables: &mut Variables) -> BTreeMap<String, Item<'a>> {
    let chosen = top.accept(variables.get("COMPOSE_PROFILES")).flatten().unwrap_or_default();
    let chosen = BTreeSet::from_iter(chosen.split(',').map(str::trim));
    let is_chosen = |profile: &Item<'_>| {
        chosen.contains("*") || profile.text().is_some_and(|name| chosen.contains(name))
    };
    let mut active = BTreeMap::new();
    for (name, item) in top.entries_of("services") {
        let profiles = item.items_of("profiles");
        if (profiles.is_empty() || profiles.iter().any(is_chosen))
            && let Some(name) = host_name(&item, name)
            && let Some(other) = active.insert(name, item)
        {
            other.refuse("another service has this name in another letter case; rename one");
        }
    }
    if !(1..=SERVICES_MAX).contains(&active.len()) {
        top.get("services").as_ref().unwrap_or(top).refuse(format!(
            "it takes from 1 to {SERVICES_MAX} active services, and has {}; a service with a \
             profile that COMPOSE_PROFILES lacks is left out",
            active.len()
        ));
    }
    // Even a file that is refused must not take long.
    active.into_iter().take(2 * SERVICES_MAX).collect()
}

fn add_dependencies(name: &str, item: &Item<'_>, services: &mut BTreeMap<String, DraftService>) {
    let inactive = |other: &str| {
        format!("{other:?} is no active service; activate its profile, or set `required: false`")
    };
    let mut needs = BTreeSet::new();
    for (other, dependency) in item.entries_of("depends_on") {
        dependency.check_keys("condition required restart");
        let conditions = "service_started service_healthy service_completed_successfully";
        let reason = format!("expected one of {}", conditions.replace(' ', ", "));
        dependency.allow_only("condition", conditions, &reason);
        let is_job = dependency.text_of("condition") == Some("service_completed_successfully");
        match services.get_mut(&other.to_ascii_lowercase()) {
            Some(needed) => {
                needed.settings.job |= is_job;
                needs.insert(needed.name().clone());
            }
            None if dependency.flag_of("required") == Some(false) => {}
            None => dependency.refuse(inactive(other)),
        }
    }
    for link in item.items_of("links") {
        let Some(text) = link.text() else { continue };
        let (other, alias) = text.split_once(':').unwrap_or((text, ""));
        let needed = services.get_mut(&other.to_ascii_lowercase()).ok_or_else(|| inactive(other));
        if let Some(needed) = link.accept(needed) {
            needed.settings.aliases.extend(host_name(&link, alias));
            needs.insert(needed.name().clone());
        }
    }
    if let Some(service) = services.get_mut(name) {
        service.needs = needs;
    }
}

/// Docker can give one name another meaning in each network, or for each client.
fn check_aliases(services: &BTreeMap<String, DraftService>, report: &Report) {
    let mut owners = BTreeMap::from_iter(services.keys().map(|name| (name, name)));
    for (name, service) in services {
        for alias in &service.settings.aliases {
            if let Some(other) = owners.insert(alias, name).filter(|other| *other != name) {
                report.add(service.problem(format!(
                    "{other:?} has the name {alias:?} too, but a name leads to one service; \
                     change an alias, a link or `container_name`"
                )));
            }
        }
    }
}

/// Returns the names in the order of their start, or else those that wait in a cycle. Of the
/// services that are free to start, the lowest rank goes first, and then the first name.
pub(crate) fn order<R: Ord>(
    services: &BTreeMap<String, DraftService>,
    rank: impl Fn(&DraftService) -> R,
) -> Result<Vec<String>, Vec<String>> {
    let mut waiting = Vec::from_iter(services.values());
    waiting.sort_by_key(|service| rank(service));
    let mut started = Vec::new();
    while let Some(next) =
        waiting.iter().position(|service| service.needs.iter().all(|it| started.contains(it)))
    {
        started.push(waiting.remove(next).name().clone());
    }
    let cycle = Vec::from_iter(waiting.iter().map(|service| service.name().clone()));
    if cycle.is_empty() { Ok(started) } else { Err(cycle) }
}

/// Returns all services that start before this one because of it.
fn needed_by<'a>(
    service: &'a DraftService,
    services: &'a BTreeMap<String, DraftService>,
) -> BTreeSet<&'a String> {
    let mut found = BTreeSet::new();
    let mut pending = Vec::from_iter(&service.needs);
    while let Some(name) = pending.pop() {
        if found.insert(name) {
            pending.extend(&services[name].needs);
        }
    }
    found
}

fn choose_program(top: &Item<'_>, services: &BTreeMap<String, DraftService>) -> Option<String> {
    let lasting = Vec::from_iter(services.values().filter(|service| !service.settings.job));
    let names = |all: &[&DraftService]| {
        Vec::from_iter(all.iter().map(|service| service.name().as_str())).join(", ")
    };
    if let Some(serve) = top.get(OWN).and_then(|own| own.get("serve")) {
        let name = serve.text()?.to_ascii_lowercase();
        let is_known = lasting.iter().any(|service| *service.name() == name);
        return serve.accept(
            is_known.then_some(name).ok_or(format!("expected one of {}", names(&lasting))),
        );
    }
    let mut candidates = lasting.clone();
    candidates.retain(|service| !service.published.is_empty());
    let needed = BTreeSet::from_iter(candidates.iter().flat_map(|it| needed_by(it, services)));
    candidates.retain(|service| !needed.contains(service.name()));
    if candidates.is_empty() {
        candidates = lasting;
    }
    match candidates[..] {
        [only] => Some(only.name().clone()),
        _ if services.is_empty() => None,
        _ => top.get("services")?.accept(Err(format!(
            "it is unclear which service gets the requests; add `x-quorate: {{serve: NAME}}` at \
             the top, with one of: {}",
            names(&candidates)
        ))),
    }
}

fn read_options(top: &Item<'_>, caller: &dyn Caller) -> BTreeMap<String, Vec<String>> {
    let mut options = BTreeMap::new();
    for (name, item) in top.entries_of(OWN).into_iter().filter(|(name, _item)| *name != "serve") {
        let values = if name == users::KEY { vec![users::option_of(&item)] } else { item.texts() };
        if item.accept(caller.check_option(name, &values)).is_some() {
            options.insert(name.to_owned(), values);
        }
    }
    options
}

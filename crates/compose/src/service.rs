//! Translates one service, apart from its mounts.

use crate::{
    command, environment,
    images::{ImageSource, PullPolicy},
    item::Item,
    keys::{self, OWN},
    protection,
    reference::Reference,
    sources::ProjectFolder,
    tree::{Place, Problem},
    variables::Variables,
};
use quorate_version::{DumpScript, FurtherImage, ProfileChange, RestartPolicy, Service};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// How many ports of a range count.
const RANGE_MAX: usize = 16;

/// A service whose image was not read yet.
pub(crate) struct DraftService {
    pub(crate) settings: Service,
    pub(crate) place: Place,
    pub(crate) image: Option<ImageSource>,
    /// The container's TCP ports in `ports`, and in `expose`.
    pub(crate) published: Vec<u16>,
    pub(crate) exposed: Vec<u16>,
    /// Those of `service-port`, which are empty for `none`.
    pub(crate) named_ports: Option<BTreeSet<u16>>,
    /// The writable folders with files that become read-only, unless its image keeps data there.
    pub(crate) doubtful_folders: Vec<(String, Problem)>,
    /// The services that start before it.
    pub(crate) needs: BTreeSet<String>,
    /// `Some(None)` for `dump: none`.
    pub(crate) dump: Option<Option<DumpScript>>,
}

impl DraftService {
    pub(crate) fn read(
        name: &str,
        [top, item]: [&Item<'_>; 2],
        folder: &ProjectFolder,
        variables: &mut Variables,
    ) -> Self {
        keys::check_service(name, item);
        let own = item.get(OWN);
        own.iter().for_each(|own| own.check_keys("file service-port volume dump job"));
        let text_of = |key| item.text_of(key).map(str::to_owned);
        let settings = Service {
            name: name.to_owned(),
            job: own.as_ref().and_then(|own| own.flag_of("job")).unwrap_or(false),
            entrypoint: item.get("entrypoint").map(|words| read_words(&words)),
            command: item.get("command").map(|words| read_words(&words)),
            variables: environment::read(item, folder, variables),
            user: text_of("user"),
            working_folder: text_of("working_dir"),
            stop_signal: text_of("stop_signal"),
            exposed: None,
            host_name: item.text_of("hostname").map(own_host_name),
            aliases: read_aliases(item),
            mounts: BTreeMap::new(),
            restart: read_restart(item),
            read_only: item.flag_of("read_only").unwrap_or_default(),
            protection: protection::read([top, item]),
        };
        let own_key = |key| own.as_ref()?.get(key);
        Self {
            settings,
            place: item.node.place.clone(),
            image: read_image(name, item, folder),
            published: item.items_of("ports").iter().flat_map(read_published).collect(),
            exposed: item.items_of("expose").iter().flat_map(read_exposed).collect(),
            named_ports: own_key("service-port").map(|ports| read_named_ports(&ports)),
            doubtful_folders: Vec::new(),
            needs: BTreeSet::new(),
            dump: own_key("dump").and_then(|dump| read_dump(&dump, folder)),
        }
    }

    pub(crate) fn name(&self) -> &String {
        &self.settings.name
    }

    pub(crate) fn problem(&self, reason: impl ToString) -> Problem {
        self.place.problem(&format!("services.{}", self.name()), reason)
    }
}

fn read_words(item: &Item<'_>) -> Vec<String> {
    match item.node.text() {
        Some(line) => item.accept(command::split(line)).unwrap_or_default(),
        None => item.texts(),
    }
}

/// As in Docker Compose, `deploy.restart_policy` wins over `restart`.
fn read_restart(service: &Item<'_>) -> RestartPolicy {
    let of_deploy = service.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
    let (item, text) = match of_deploy.filter(|policy| !policy.is_empty()) {
        Some(policy) => {
            policy.check_keys("condition delay max_attempts window");
            let condition = policy.text_of("condition").unwrap_or("any");
            let text =
                format!("{condition}:{}", policy.text_of("max_attempts").unwrap_or_default());
            (policy, text)
        }
        None => match service.get("restart").zip(service.text_of("restart")) {
            Some((item, text)) => (item, text.to_owned()),
            None => return RestartPolicy::No,
        },
    };
    item.accept(parse_restart(&text.to_ascii_lowercase())).unwrap_or_default()
}

fn parse_restart(text: &str) -> Result<RestartPolicy, &'static str> {
    const EXPECTED: &str = "expected no, always, unless-stopped, on-failure or on-failure:COUNT";
    match text.split_once(':').unwrap_or((text, "")) {
        ("no" | "none" | "false", _) => Ok(RestartPolicy::No),
        ("always" | "unless-stopped" | "any", _) => Ok(RestartPolicy::Always),
        ("on-failure", "") => Ok(RestartPolicy::OnFailure(0)),
        ("on-failure", most) => most.parse().map(RestartPolicy::OnFailure).or(Err(EXPECTED)),
        _ => Err(EXPECTED),
    }
}

/// One that DNS cannot have stays as it is.
fn own_host_name(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    if FurtherImage::check_service_name(&lower).is_ok() { lower } else { name.to_owned() }
}

/// Returns a host name in lower case, unless it is empty.
pub(crate) fn host_name(item: &Item<'_>, name: &str) -> Option<String> {
    let name = Some(name.to_ascii_lowercase()).filter(|name| !name.is_empty())?;
    item.accept(FurtherImage::check_service_name(&name)).and(Some(name))
}

fn read_aliases(service: &Item<'_>) -> BTreeSet<String> {
    let mut names = Vec::from_iter(service.get("container_name"));
    for (_network, item) in service.entries_of("networks") {
        item.check_keys("aliases priority gw_priority");
        names.extend(item.items_of("aliases"));
    }
    names.iter().filter_map(|name| host_name(name, name.text()?)).collect()
}

fn read_image(name: &str, service: &Item<'_>, folder: &ProjectFolder) -> Option<ImageSource> {
    if let Some(file) = service.get(OWN).and_then(|own| own.text_of("file")) {
        return Some(ImageSource::File(folder.path_of(&folder.normalise(file))));
    }
    let policy = match service.text_of("pull_policy") {
        _ if service.get("build").is_some() => PullPolicy::Built,
        Some("build") => PullPolicy::Built,
        Some("never") => PullPolicy::Never,
        Some("always" | "daily" | "weekly") => PullPolicy::Always,
        Some(period) if period.starts_with("every_") => PullPolicy::Always,
        Some("missing" | "if_not_present") | None => PullPolicy::Missing,
        Some(_) => service.get("pull_policy")?.accept(Err("expected always, missing or never"))?,
    };
    let written = match service.text_of("image") {
        Some(image) => image.to_owned(),
        None if policy == PullPolicy::Built => format!("{}-{name}", folder.project_name),
        None => service.accept(Err("it needs `image`, or `x-quorate: {file: IMAGE.tar}`"))?,
    };
    let reference =
        service.get("image").as_ref().unwrap_or(service).accept(Reference::parse(&written));
    Some(ImageSource::Named(reference?, policy))
}

fn read_range(item: &Item<'_>, text: &str, protocol: Option<&str>) -> Vec<u16> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse::<u16>().ok().zip(last.parse::<u16>().ok());
    let range = range.filter(|(first, last)| (1..=*last).contains(first));
    let range = item.accept(range.ok_or("expected a port from 1 to 65535, or a range of those"));
    match (range, protocol.unwrap_or("tcp").to_ascii_lowercase().as_str()) {
        (Some((first, last)), "tcp") => (first..=last).take(RANGE_MAX).collect(),
        (None, _) | (_, "udp" | "sctp") => Vec::new(),
        _ => item.accept(Err("expected the protocol tcp or udp")).unwrap_or_default(),
    }
}

fn read_published(port: &Item<'_>) -> Vec<u16> {
    port.check_keys("target published host_ip protocol mode name app_protocol");
    let target = port.required("target");
    target.map(|target| read_range(port, target, port.text_of("protocol"))).unwrap_or_default()
}

fn read_exposed(port: &Item<'_>) -> Vec<u16> {
    match port.text().map(|text| (text, text.split_once('/'))) {
        Some((_text, Some((range, protocol)))) => read_range(port, range, Some(protocol)),
        Some((range, None)) => read_range(port, range, None),
        None => Vec::new(),
    }
}

fn read_named_ports(item: &Item<'_>) -> BTreeSet<u16> {
    let text = item.texts().join(",");
    if text.eq_ignore_ascii_case(ProfileChange::NONE) {
        return BTreeSet::new();
    }
    text.split(',').flat_map(|port| read_range(item, port.trim(), None)).collect()
}

/// Returns the built-in script with this name. No file is read.
pub(crate) fn built_in_script(name: &str) -> Option<DumpScript> {
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let script = is_name.then(|| DumpScript::named(Path::new(name)).ok())?;
    script.filter(DumpScript::is_built_in)
}

/// Whether the value of `dump` names no file.
pub(crate) fn is_script_name(name: &str) -> bool {
    name.eq_ignore_ascii_case(ProfileChange::NONE) || built_in_script(name).is_some()
}

fn read_dump(item: &Item<'_>, folder: &ProjectFolder) -> Option<Option<DumpScript>> {
    let name = item.text()?;
    if name.eq_ignore_ascii_case(ProfileChange::NONE) {
        return Some(None);
    }
    let file = || {
        let path = folder.normalise(name);
        let script = item.accept(DumpScript::named(&folder.path_of(&path)))?;
        item.accept(folder.check_inside(&path)).and(Some(script))
    };
    built_in_script(name).or_else(file).map(Some)
}

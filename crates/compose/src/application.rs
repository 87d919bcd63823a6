//! Adds the images to a draft, which decide on ports, volumes and the order of the start.

use crate::{
    Caller, Error, FindingsFile,
    draft::{Draft, order},
    images,
    item::Report,
    packed,
    project::Project,
    service::DraftService,
    tree::{Place, Problem},
};
use quorate_image::{Image, VersionChange};
use quorate_version::{
    Bundle, BundleContents, DumpScript, FurtherImage, ImageRules, ProfileChange, Service,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;

/// SSH and HTTPS, on which no request can arrive.
const NOT_HTTP: [u16; 2] = [22, 443];

/// All that a version takes from Compose files.
#[derive(Clone, Debug)]
pub struct Application {
    /// The services' settings and mounted files.
    pub bundle: Bundle,
    /// The service that gets the requests.
    pub program: String,
    /// The port on which it does.
    pub port: u16,
    /// Each service's image.
    pub images: BTreeMap<String, Image>,
    /// The ports that other services have to open.
    pub named_ports: BTreeMap<String, BTreeSet<u16>>,
    /// Each named dump script, or `None` for `none`.
    pub dumps: BTreeMap<String, Option<DumpScript>>,
    /// The keys of `x-quorate` at the top, each with its values.
    pub options: BTreeMap<String, Vec<String>>,
    /// The doctor's file. A packed application has none.
    pub findings: Option<FindingsFile>,
    /// Why it may lose data, unless the doctor finds a volume.
    pub(crate) lack_of_volume: Option<Problem>,
    /// The folder with a packed application's images, which goes with the last clone.
    pub(crate) _unpacked: Option<Arc<TempDir>>,
}

/// Of the services that are free to start, these go first.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
enum Role {
    Server,
    Job,
    Program,
    Worker,
}

impl Application {
    /// Reads Compose files in their order, or one packed file. `env_file` replaces `.env`.
    ///
    /// # Errors
    /// All problems of the files, or else the first image that cannot be had.
    pub fn read(
        first: &Path,
        later: &[PathBuf],
        env_file: Option<&Path>,
        caller: &dyn Caller,
    ) -> Result<Self, Error> {
        let mut all = [first].into_iter().chain(later.iter().map(PathBuf::as_path));
        if let Some(path) = all.find(|path| packed::is_packed(path)) {
            if !later.is_empty() || env_file.is_some() {
                let reason = "it is complete, and takes no further file and no --env-file".into();
                return Err(Error::Packed { path: path.to_owned(), reason });
            }
            return packed::read(path, caller);
        }
        let project = Project::read(first, later, env_file, caller.shell());
        let mut project = project.map_err(Error::Problems)?;
        let draft = Draft::of(&mut project, caller)?;
        let sources =
            draft.services.values().filter_map(|it| Some((it.name(), it.image.as_ref()?)));
        let images = images::read_all(sources.collect(), caller)?;
        let report = Report::default();
        let application = Self::complete(draft, images, first, &report);
        report.finish(caller)?;
        let findings = Some(project.findings);
        Ok(Self { findings, ..application.map_err(|problem| Error::Problems(vec![problem]))? })
    }

    /// Refuses an application in which no service has a volume, unless its file says that.
    ///
    /// # Errors
    /// That problem.
    pub fn check_has_volume(&self) -> Result<(), Error> {
        self.lack_of_volume.clone().map_or(Ok(()), |problem| Err(Error::Problems(vec![problem])))
    }

    fn complete(
        mut draft: Draft,
        images: BTreeMap<String, Image>,
        first: &Path,
        report: &Report,
    ) -> Result<Self, Problem> {
        let program = draft.program.clone();
        let port = choose_port(&draft, &images[&program], report);
        let workers = find_workers(&draft, &images);
        let mut named_ports = BTreeMap::new();
        for (name, service) in &mut draft.services {
            check_folders_and_zone(service, &images[name], report);
            add_declared_volumes(service, &images[name], report);
            let Service { user, protection, .. } = &service.settings;
            if !protection.no_new_privileges && images[name].lets_user_rise(user.as_deref()) {
                report.note(CAN_RISE, name);
            }
            let listed =
                BTreeSet::from_iter(service.published.iter().chain(&service.exposed).copied());
            match service.named_ports.clone() {
                _ if *name == program || service.settings.job => {}
                _ if workers.contains(name) => service.settings.exposed = Some(BTreeSet::new()),
                Some(ports) => _ = named_ports.insert(name.clone(), ports),
                None => service.settings.exposed = Some(listed).filter(|ports| !ports.is_empty()),
            }
        }
        let role_of = |service: &DraftService| match service.name() {
            name if *name == program => Role::Program,
            _ if service.settings.job => Role::Job,
            name if workers.contains(name) => Role::Worker,
            _ => Role::Server,
        };
        let names = order(&draft.services, role_of).unwrap_or_default();
        let services = names.iter().map(|name| draft.services[name].settings.clone()).collect();
        let bundle = Bundle::new(BundleContents { services, files: draft.files });
        let bundle = bundle.map_err(|reason| Place::of(first).problem("", reason))?;
        for (name, service) in &draft.services {
            if let Err(reason) = images[name].check_service(&bundle, &service.settings) {
                report.add(service.problem(reason));
            }
        }
        let lack_of_volume = (bundle.volumes().is_empty() && !draft.needs_no_volume).then(|| {
            draft.services[&program].problem(
                "no service has a volume, so each checkpoint would discard all data; mount one at \
                 its data folder, or give it `x-quorate: {volume: none}`",
            )
        });
        let dumps = draft.services.into_iter().filter_map(|(name, it)| Some((name, it.dump?)));
        Ok(Self {
            bundle,
            port: port?,
            program,
            images,
            named_ports,
            dumps: dumps.collect(),
            options: draft.options,
            findings: None,
            lack_of_volume,
            _unpacked: None,
        })
    }
}

fn choose_port(draft: &Draft, image: &Image, report: &Report) -> Result<u16, Problem> {
    let program = &draft.services[&draft.program];
    let is_http = |port: &u16| !NOT_HTTP.contains(port);
    let listed = program.published.iter().chain(&program.exposed).copied().find(is_http);
    let candidates = match (&program.named_ports, listed) {
        (Some(named), _) => named.iter().copied().collect(),
        (None, Some(first)) => vec![first],
        (None, None) => Vec::from_iter(image.config.exposed_ports().into_iter().filter(is_http)),
    };
    let [port] = candidates[..] else {
        return Err(program.problem(
            "it is unclear on which port it serves plain HTTP; name one with `x-quorate: \
             {service-port: PORT}`",
        ));
    };
    report.note("requests go to", format!("{}:{port}", draft.program));
    for (name, service) in &draft.services {
        for other in service.published.iter().filter(|it| (name, **it) != (&draft.program, port)) {
            report.note("only services can reach these ports", format!("{name}:{other}"));
        }
    }
    Ok(port)
}

/// A service that names no port and runs the program's image is a worker, unless a server or the
/// program waits for it. So is one without any port.
fn find_workers(draft: &Draft, images: &BTreeMap<String, Image>) -> BTreeSet<String> {
    let names_none = |service: &DraftService| {
        service.named_ports.is_none() && service.published.is_empty() && service.exposed.is_empty()
    };
    let is_twin = |service: &DraftService| {
        *service.name() != draft.program
            && names_none(service)
            && images[service.name()].archive.id == images[&draft.program].archive.id
    };
    let is_worker = |service: &&DraftService| {
        let mut waiting = draft.services.values().filter(|it| it.needs.contains(service.name()));
        service.named_ports.as_ref().is_some_and(BTreeSet::is_empty)
            || names_none(service) && images[service.name()].config.exposed_ports().is_empty()
            || is_twin(service) && waiting.all(is_twin)
    };
    draft.services.values().filter(is_worker).map(|service| service.name().clone()).collect()
}

/// Checks the mounts and the variable whose meaning depends on the image.
const CAN_RISE: &str = "unless they need sudo or its like, give these services `security_opt: \
    [no-new-privileges]`, so that the kernel protects their images' files";

fn check_folders_and_zone(service: &DraftService, image: &Image, report: &Report) {
    let declared = image.all_declared();
    for (target, problem) in &service.doubtful_folders {
        let overlaps =
            |it: &String| Path::new(it).starts_with(target) || Path::new(target).starts_with(it);
        if declared.iter().any(overlaps) {
            report.add(problem.clone());
        }
    }
    let zone = service.settings.variables.get("TZ").map(|zone| zone.trim_start_matches(':'));
    // A rule such as `CET-1CEST,M3.5.0,M10.5.0/3` needs no file, and neither does UTC.
    let names_file =
        |zone: &&str| zone.contains('/') && !zone.contains(',') && !zone.ends_with("UTC");
    if let Some(file) = zone.filter(names_file).map(|it| Path::new("/usr/share/zoneinfo").join(it))
        && image.lacks(&file.to_string_lossy())
        && !service.settings.mounts.keys().any(|target| file.starts_with(target))
    {
        let sentence = "these images lack the file for their TZ, so most programs use UTC; install \
                        tzdata, or drop TZ and mount a copy of that file at /etc/localtime";
        report.note(sentence, service.name());
    }
}

/// Gives a service a volume at each path that its image declares, unless a mount covers that.
fn add_declared_volumes(service: &mut DraftService, image: &Image, report: &Report) {
    let settings = &mut service.settings;
    let mounted = Vec::from_iter(settings.mounts.keys().cloned());
    for path in image.declared_volumes(&mounted) {
        settings.add_volume(&path);
    }
    for doubt in image.doubts(&[]) {
        report.note("check these volumes", format!("{}: {doubt}", settings.name));
    }
}

impl Application {
    /// Returns the version that it describes, without the keys at the top of `x-quorate`.
    #[must_use]
    pub fn version(&self) -> VersionChange {
        let mut further = self.images.clone();
        let image = further.remove(&self.program);
        let with = self.bundle.contents().services.iter().filter_map(|service| {
            Some(FurtherImage {
                name: service.name.clone(),
                id: further.get(&service.name)?.archive.id.hash().to_string(),
                ports: self.named_ports.get(&service.name).cloned(),
                ..FurtherImage::default()
            })
        });
        let own = ImageRules {
            port: Some(self.port),
            name: Some(self.program.clone()),
            ..ImageRules::default()
        };
        let mut version = VersionChange {
            rules: ProfileChange { image: Some(own), with: with.collect(), ..Default::default() },
            line: Bundle::line_of(&self.program),
            root: image.as_ref().map(|image| image.archive.clone()),
            image,
            further,
            bundle: Some(self.bundle.clone()),
            ..VersionChange::default()
        };
        self.dumps.iter().for_each(|(name, script)| version.set_script(name, script.clone()));
        version
    }
}

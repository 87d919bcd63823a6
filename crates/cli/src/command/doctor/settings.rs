//! The settings under which the doctor runs a service, and those that follow from watching it.

use super::{command_line, compare::CallResult, instances::Service};
use quorate_config::{InstanceTable, init::ProgramSetup};
use quorate_gateway::ProgramWarning;
use quorate_host::{CallRules, program::machine};
use quorate_image::{Image, VersionChange};
use quorate_sandbox::{MissingPorts, Notice, NoticeBoard};
use quorate_version::{
    Bundle, Change, FurtherImage, ImageRules, Mechanism, Profile, ProfileChange,
};
use std::{collections::BTreeSet, path::Path, time::Duration};

/// How much longer than here a program may take when four instances share a busy machine.
const SLOWDOWN: u32 = 6;

/// How long the doctor waits for a program if the user has named no timeouts.
pub(super) const START_WAIT: Duration = Duration::from_secs(120);
pub(super) const CALL_WAIT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) service: Service,
    pub(super) rules: CallRules,
    /// The Compose files that name the program, quoted for a shell.
    pub(super) named_files: Option<String>,
    /// The user's timeouts, which the doctor leaves alone.
    pub(super) given_start_timeout: Option<Duration>,
    pub(super) is_call_timeout_given: bool,
    pub(super) notices: NoticeBoard,
}

/// What an instance has shown besides its responses.
#[derive(Clone, Default)]
pub(super) struct Observations {
    pub(super) start: Duration,
    pub(super) slowest_call: Duration,
    pub(super) runtimes: BTreeSet<Mechanism>,
    pub(super) workers: usize,
}

impl Settings {
    /// Returns the program, if replicas would start it themselves.
    pub(super) fn spec(&self) -> Option<&ProgramSetup> {
        match &self.service {
            Service::Managed(spec) => Some(spec),
            _ => None,
        }
    }

    /// Returns the options of `quorate dev` for these settings.
    pub(super) fn options(&self) -> Option<String> {
        let options = command_line::options(self.spec()?, &self.rules);
        let files = self.named_files.as_deref().unwrap_or_default();
        Some(format!("{files} {options}").trim().to_owned())
    }

    /// Returns the options that earlier settings lack.
    pub(super) fn options_beyond(&self, earlier: &Self) -> String {
        let [all, earlier] =
            [self, earlier].map(|it| format!(" {}", it.options().unwrap_or_default()));
        let is_new = |option: &&str| !earlier.split(" --").any(|known| known == *option);
        let new = all.split(" --").skip(1).filter(is_new).map(|option| format!("--{option}"));
        Vec::from_iter(new).join(" ")
    }

    /// Leaves four instances on a busy machine time for a start that took so long here.
    pub(super) fn fit_start(&mut self, start: Duration) {
        let is_short =
            self.given_start_timeout.is_none() && start * SLOWDOWN > self.start_timeout();
        if let (Service::Managed(spec), true) = (&mut self.service, is_short) {
            spec.start_timeout_ms = Some(round_up_ms(start * SLOWDOWN, 60));
        }
    }

    /// Returns how long a replica would wait for the start.
    pub(super) fn start_timeout(&self) -> Duration {
        let named = self.spec().and_then(|it| it.start_timeout_ms);
        Duration::from_millis(named.unwrap_or(InstanceTable::default().start_timeout_ms))
    }

    /// Returns how long the doctor waits for the start.
    pub(super) fn start_wait(&self) -> Duration {
        let longer = self.spec().map(|_| START_WAIT).unwrap_or_default();
        self.given_start_timeout.unwrap_or(self.start_timeout().max(longer))
    }

    /// Adds mechanisms that build on the tracer. Returns whether any is new.
    pub(super) fn add_mechanisms(&mut self, wanted: &BTreeSet<Mechanism>) -> bool {
        let Service::Managed(spec) = &mut self.service else { return false };
        let present = spec.rules().mechanisms;
        let is_new = |it: &Mechanism| !present.contains(it) && is_offered(*it, &spec.rules());
        let new: BTreeSet<_> = wanted.iter().copied().filter(is_new).collect();
        if new.is_empty() || !present.contains(&Mechanism::Trace) {
            return false;
        }
        // An older edition lacks some.
        try_change(spec, |rules| rules.mechanisms = Change::Set(&present | &new))
    }

    /// Lets the program finish its start after it listens. Returns whether that is new.
    pub(super) fn add_start_wait(&mut self, seen: &Observations) -> bool {
        let Service::Managed(spec) = &mut self.service else { return false };
        let is_new = spec.readiness.wait.is_zero();
        if is_new {
            spec.readiness.wait = Duration::from_millis(round_up_ms(seen.start.min(CALL_WAIT), 5));
        }
        is_new
    }

    /// Adopts the ports, volumes and times that the program needs. Returns whether that may change
    /// a response.
    pub(super) fn fit(&mut self, seen: &Observations) -> bool {
        self.fit_start(seen.start);
        let warnings = self.warnings().len();
        let Service::Managed(spec) = &mut self.service else { return false };
        for notice in self.notices.all() {
            match notice {
                Notice::OwnPort(port) => {
                    let ports = &spec.rules().own_ports | &[port].into();
                    try_change(spec, |rules| rules.own_ports = Change::Set(ports));
                }
                Notice::PortsClosed(missing) if !missing.open.is_empty() => {
                    try_change(spec, |rules| {
                        FurtherImage::named_in(&mut rules.with, &missing.image).ports =
                            Some(missing.open);
                    });
                }
                Notice::WritesOutside(folder) if spec.version.bundle.is_some() => {
                    let version = &mut spec.version;
                    version.bundle = with_volume(version, &folder).or(version.bundle.take());
                }
                Notice::WritesOutside(folder) => add_volume(spec, folder),
                _ => {}
            }
        }
        let needed = CALL_WAIT.min(seen.slowest_call * SLOWDOWN);
        let mut was_cut_short = false;
        if !self.is_call_timeout_given && needed > self.rules.call_timeout {
            was_cut_short = seen.slowest_call >= self.rules.call_timeout;
            self.rules.call_timeout =
                Duration::from_millis(*spec.call_timeout_ms.insert(round_up_ms(needed, 15)));
        }
        was_cut_short || self.warnings().len() < warnings
    }

    /// Drops the headers that name a patch level, and returns a note on each.
    pub(super) fn drop_version_headers(&mut self, results: &[CallResult]) -> Vec<String> {
        let mut notes = Vec::new();
        for (name, value) in results.iter().flatten().flat_map(|response| &response.fields) {
            if names_patch_level(name, value) && !self.rules.volatile.contains(name) {
                self.rules.volatile.push(name.clone());
                notes.push(format!(
                    "use --volatile-field {name}: an update would change it, and break the replay"
                ));
            }
        }
        notes
    }

    /// Returns the warnings that a cluster with these settings would give.
    pub(super) fn warnings(&self) -> Vec<ProgramWarning> {
        let is_own = |notice: &Notice| match (notice, self.spec()) {
            (Notice::OutsideCall(to), Some(spec)) => {
                to.ip().is_loopback() && spec.rules().own_ports.contains(&to.port())
            }
            (Notice::PortsClosed(missing), Some(spec)) => {
                spec.rules().with.iter().any(|further| has_adopted(further, missing))
            }
            (Notice::WritesOutside(folder), Some(spec)) => {
                spec.rules().image.is_some_and(|image| is_in_volume(&image, folder))
                    || find_service(&spec.version, folder)
                        .is_some_and(|(service, _image, path)| service.keeps(path))
            }
            _ => false,
        };
        self.notices
            .all()
            .into_iter()
            .filter(|it| !is_own(it))
            .filter_map(|notice| notice.warning(quorate_gateway::Audience::Operators))
            .collect()
    }
}

/// Whether this machine offers the mechanism, and those that it includes.
fn is_offered(mechanism: Mechanism, rules: &Profile) -> bool {
    Mechanism::complete([mechanism].into())
        .iter()
        .all(|needed| machine::check_mechanism_for(*needed, rules).is_ok())
}

fn has_adopted(image: &FurtherImage, missing: &MissingPorts) -> bool {
    image.name == missing.image && image.ports.as_ref() == Some(&missing.open)
}

/// Changes a program's rules, unless they would not fit together. Returns whether it has.
fn try_change(spec: &mut ProgramSetup, change: impl FnOnce(&mut ProfileChange)) -> bool {
    let before = spec.version.rules.clone();
    change(&mut spec.version.rules);
    let fits = spec.rules().check().is_ok();
    if !fits {
        spec.version.rules = before;
    }
    fits
}

/// Returns the service, its image and the path that a notice names as `PATH` or `NAME=PATH`.
fn find_service<'a>(
    version: &'a VersionChange,
    folder: &'a str,
) -> Option<(&'a quorate_version::Service, &'a Image, &'a str)> {
    let (name, image, path) = match folder.split_once("=/").filter(|_| !folder.starts_with('/')) {
        Some((name, _path)) => (name, version.further.get(name)?, &folder[name.len() + 1..]),
        None => (version.rules.image.as_ref()?.name.as_deref()?, version.image.as_ref()?, folder),
    };
    Some((version.bundle.as_ref()?.service(name)?, image, path))
}

/// Like [`add_volume`], for a service. Returns the new bundle.
fn with_volume(version: &VersionChange, folder: &str) -> Option<Bundle> {
    let (service, image, path) = find_service(version, folder)?;
    let mut running = image.clone();
    running.config = running.config.with(Some(service));
    if service.keeps(path) || running.may_have_code_in(path) {
        return None;
    }
    let mut contents = version.bundle.as_ref()?.contents().clone();
    let changed = contents.services.iter_mut().find(|it| it.name == service.name)?;
    changed.add_volume(path);
    let bundle = Bundle::new(contents).ok()?;
    image.check_service(&bundle, bundle.service(&service.name)?).is_ok().then_some(bundle)
}

fn is_in_volume(image: &ImageRules, folder: &str) -> bool {
    image.volumes.iter().any(|volume| Path::new(folder).starts_with(volume))
}

/// Makes a folder a volume, if it can be one. A volume with the code would hide every update.
fn add_volume(spec: &mut ProgramSetup, folder: String) {
    let Some((image, mut rules)) = spec.version.image.as_ref().zip(spec.rules().image) else {
        return;
    };
    // That of a further image begins with its name.
    if !folder.starts_with('/') || is_in_volume(&rules, &folder) || image.may_have_code_in(&folder)
    {
        return;
    }
    rules.volumes.insert(folder);
    if image.check(&rules).is_ok() {
        spec.version.rules.image = Some(rules);
    }
}

fn names_patch_level(name: &str, value: &str) -> bool {
    let mut numbers = value.split(|next: char| !next.is_ascii_digit() && next != '.');
    (["x-powered-by", "x-generator"].contains(&name) || name.ends_with("-version"))
        && numbers.any(|number| number.split('.').filter(|part| !part.is_empty()).count() >= 3)
}

fn round_up_ms(time: Duration, step_seconds: u64) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or_default().next_multiple_of(1_000 * step_seconds)
}

#[cfg(test)]
mod tests {
    use super::{super::instances::default_rules, *};

    #[test]
    fn timeouts_grow_with_what_was_measured_unless_the_user_named_them() {
        let fitted = |is_given: bool, start_ms, call_ms| {
            let mut settings = Settings {
                named_files: None,
                service: Service::Managed(ProgramSetup::of_line("x").into()),
                rules: default_rules(true),
                given_start_timeout: is_given.then_some(START_WAIT),
                is_call_timeout_given: is_given,
                notices: NoticeBoard::default(),
            };
            let [start, slowest_call] = [start_ms, call_ms].map(Duration::from_millis);
            let is_worth_a_retry =
                settings.fit(&Observations { start, slowest_call, ..Default::default() });
            (settings.options().unwrap(), is_worth_a_retry)
        };
        assert_eq!(fitted(false, 900, 100), ("--run x".into(), false));
        assert_eq!(
            fitted(false, 15_000, 900),
            ("--run x --start-time 120 --call-timeout 15000".into(), false)
        );
        assert_eq!(fitted(false, 900, 5_000), ("--run x --call-timeout 30000".into(), true));
        assert_eq!(fitted(true, 15_000, 5_000), ("--run x".into(), false));
    }

    #[test]
    fn only_a_version_header_with_three_numbers_names_a_patch_level() {
        assert!(
            names_patch_level("x-powered-by", "PHP/8.2.28")
                && names_patch_level("app-version", "1.2.3-a")
        );
        assert!(
            !names_patch_level("api-version", "1.2") && !names_patch_level("x-host", "10.0.0.1")
        );
    }
}

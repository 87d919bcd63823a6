//! Writes the settings under which two instances agreed as keys of `x-quorate`.

use super::{command_line, settings::Settings};
use quorate_compose::{Error, Finding, Findings, FindingsFile};
use quorate_config::init::ProgramSetup;
use quorate_version::DumpRules;

/// Writes the settings that the doctor has `ended` with.
pub(super) fn write(
    file: &FindingsFile,
    started: &Settings,
    ended: &Settings,
) -> Result<(), Error> {
    let mut found = keys_of(ended);
    found.extend(started.spec().zip(ended.spec()).into_iter().flat_map(added_volumes));
    file.write(&keys_of(started), &found)
}

fn keys_of(settings: &Settings) -> Findings {
    let Some(spec) = settings.spec() else { return Findings::new() };
    let mut keys = Findings::new();
    let profile = spec.rules();
    let mut add = |service: Option<&String>, key: &str, finding| {
        keys.insert((service.cloned(), key.trim_start_matches("--").to_owned()), finding);
    };
    let canonical = ("--canonical-json", settings.rules.canonical_json.then(|| true.to_string()));
    for (option, value) in command_line::single_values(spec).into_iter().chain([canonical]) {
        value.into_iter().for_each(|value| add(None, option, Finding::One(value)));
    }
    let words = |all: &[String]| Finding::Many(all.iter().map(|word| vec![word.clone()]).collect());
    add(None, "volatile-field", words(&settings.rules.volatile));
    add(None, "read-route", words(&spec.read_routes));
    for (key, is_json) in [("replace-text", false), ("replace-json", true)] {
        let rules = profile.replace.iter().filter_map(|rule| {
            let pattern = if is_json { &rule.json } else { &rule.text };
            Some(vec![rule.route.clone(), pattern.clone()?, rule.with.clone()])
        });
        add(None, key, Finding::Many(rules.collect()));
    }
    let program = profile.image.as_ref().and_then(|image| image.name.as_ref());
    for (name, script) in spec.version.scripts.iter().filter(|(_name, script)| script.is_built_in())
    {
        let service = if name == DumpRules::OWN { program } else { Some(name) };
        add(service, "dump", Finding::One(script.source.display().to_string()));
    }
    for further in &profile.with {
        let ports = Vec::from_iter(further.ports.iter().flatten().map(u16::to_string));
        if !ports.is_empty() {
            add(Some(&further.name), "service-port", Finding::One(ports.join(",")));
        }
    }
    keys
}

fn added_volumes((started, ended): (&ProgramSetup, &ProgramSetup)) -> Findings {
    let Some((before, after)) = started.version.bundle.as_ref().zip(ended.version.bundle.as_ref())
    else {
        return Findings::new();
    };
    let services = before.contents().services.iter().zip(&after.contents().services);
    let added = services.map(|(old, new)| {
        let paths = new.mounts.keys().filter(|path| !old.mounts.contains_key(*path));
        let key = (Some(new.name.clone()), "volume".to_owned());
        (key, Finding::Many(paths.map(|path| vec![path.clone()]).collect()))
    });
    added.collect()
}

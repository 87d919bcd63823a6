//! Writes the settings under which two instances agreed as a command.

use quorate_config::init::{FurtherSpec, ImageSpec, ProgramSpec};
use quorate_host::CallRules;
use quorate_version::{DumpRules, ProfileChange, UserRules, quote_for_shell};

/// An option, and its value if it is needed.
type Setting = (&'static str, Option<String>);

/// Returns the options that take one value, and say nothing about images or files.
pub(super) fn single_values(spec: &ProgramSpec) -> [Setting; 8] {
    let mechanisms = spec.mechanisms.as_ref().map(|all| {
        let names: Vec<_> = all.iter().map(|it| it.name()).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(",") }
    });
    let wait_ms = Some(spec.readiness.wait.as_millis()).filter(|it| *it > 0);
    [
        ("--agree", mechanisms),
        ("--edition", spec.edition.map(|it| it.to_string())),
        ("--ready-output", spec.readiness.output.clone()),
        ("--start-wait-ms", wait_ms.map(|it| it.to_string())),
        ("--start-time", spec.start_timeout_ms.map(|it| (it / 1_000).to_string())),
        ("--call-timeout", spec.call_timeout_ms.map(|it| it.to_string())),
        ("--checkpoint-entries", spec.checkpoint_entries.map(|it| it.to_string())),
        ("--dump-entries", spec.dump_entries.map(|entries| entries.to_string())),
    ]
}

/// Returns the options that name the program.
fn sources(spec: &ProgramSpec) -> [Setting; 8] {
    let current = std::env::current_dir().unwrap_or_default();
    let files =
        spec.files.as_ref().map(|it| it.strip_prefix(current).unwrap_or(it).display().to_string());
    let root = spec.root.as_ref().map(|root| root.path.display().to_string());
    let image =
        spec.image.as_ref().zip(root.as_ref()).map(|(image, path)| match &image.rules.name {
            Some(name) => format!("{name}={path}"),
            None => path.clone(),
        });
    [
        ("--image", image),
        ("--run", spec.image.as_ref().map_or(Some(spec.run.clone()), |image| image.run.clone())),
        ("--files", files.map(|it| if it.is_empty() { ".".to_owned() } else { it })),
        ("--root", if spec.image.is_some() { None } else { root }),
        (
            "--service-port",
            spec.image.as_ref().and_then(|image| Some(image.rules.port?.to_string())),
        ),
        ("--user", spec.image.as_ref().and_then(|image| image.rules.user.clone())),
        ("--env-file", spec.env_file.as_ref().map(|file| file.path.display().to_string())),
        ("--users", spec.users.as_ref().map(UserRules::to_json)),
    ]
}

/// Returns the options of `quorate dev` and `quorate init`, quoted for a shell. Compose files
/// replace those for images.
pub(super) fn options(spec: &ProgramSpec, rules: &CallRules) -> String {
    let has_options = spec.bundle.is_none();
    let values = sources(spec).into_iter().filter(|_option| has_options).chain(single_values(spec));
    let volumes = added_volumes(spec).into_iter().map(|path| ("--volume", Some(path)));
    let images = volumes.chain(spec.further.iter().flat_map(further_options));
    let scripts = spec.scripts.iter().map(|(name, script)| match name.as_str() {
        DumpRules::OWN => script.source.display().to_string(),
        _ => format!("{name}={}", script.source.display()),
    });
    let volatile = rules.volatile.iter().map(|it| ("--volatile-field", Some(it.clone())));
    let given = values
        .chain(images.filter(|_option| has_options))
        .chain(scripts.map(|script| ("--dump", Some(script))))
        .chain(volatile)
        .chain(spec.own_ports.iter().map(|it| ("--own-port", Some(it.to_string()))))
        .chain(spec.read_routes.iter().map(|it| ("--read-route", Some(it.clone()))))
        .filter_map(|(name, value)| Some(format!("{name} {}", quote_for_shell(&value?))));
    let others = spec
        .replace
        .iter()
        .map(ToString::to_string)
        .chain(rules.canonical_json.then(|| "--canonical-json".to_owned()));
    given.chain(others).collect::<Vec<_>>().join(" ")
}

fn further_options(FurtherSpec { image, rules }: &FurtherSpec) -> Vec<Setting> {
    let named = |option, value: String| (option, Some(format!("{}={value}", rules.name)));
    let mut options = vec![named("--with", image.archive.path.display().to_string())];
    if let Some(words) = &rules.run {
        let quoted = Vec::from_iter(words.iter().map(|word| quote_for_shell(word)));
        options.push(named("--with-run", quoted.join(" ")));
    }
    if let Some(ports) = &rules.ports {
        let ports = Vec::from_iter(ports.iter().map(u16::to_string));
        options.push(named("--service-port", ports.join(",")));
    }
    options.extend(rules.worker.then(|| named("--service-port", ProfileChange::NONE.to_owned())));
    let declared = image.declared_volumes(&[]);
    options.extend(rules.volumes.difference(&declared).map(|path| named("--volume", path.clone())));
    options
}

/// Returns the values of `--volume`.
fn added_volumes(spec: &ProgramSpec) -> Vec<String> {
    let Some(ImageSpec { image, rules, .. }) = &spec.image else { return Vec::new() };
    // Beside a database, an image needs no volume.
    if rules.volumes.is_empty() && spec.further.is_empty() {
        return vec![ProfileChange::NONE.to_owned()];
    }
    rules.volumes.difference(&image.declared_volumes(&[])).cloned().collect()
}

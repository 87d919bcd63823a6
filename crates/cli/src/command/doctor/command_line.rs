//! Writes the settings under which two instances agreed as a command.

use quorate_config::init::ProgramSetup;
use quorate_host::CallRules;
use quorate_image::{Image, VersionChange};
use quorate_version::{
    Change, DumpRules, FurtherImage, Profile, ProfileChange, UserRules, quote_for_shell,
};

/// An option, and its value if it is needed.
type Setting = (&'static str, Option<String>);

/// Returns the options that take one value, and say nothing about images or files.
pub(super) fn single_values(spec: &ProgramSetup) -> [Setting; 8] {
    let rules = spec.rules();
    let named = &spec.version.rules.mechanisms;
    let mechanisms = (*named != Change::Keep).then(|| {
        let all = named.clone().apply(None).unwrap_or_default();
        let names: Vec<_> = all.iter().map(|it| it.name()).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(",") }
    });
    let wait_ms = Some(spec.readiness.wait.as_millis()).filter(|it| *it > 0);
    [
        ("--agree", mechanisms),
        ("--edition", spec.version.edition.map(|it| it.to_string())),
        ("--ready-output", spec.readiness.output.clone()),
        ("--start-wait-ms", wait_ms.map(|it| it.to_string())),
        ("--start-time", spec.start_timeout_ms.map(|it| (it / 1_000).to_string())),
        ("--call-timeout", spec.call_timeout_ms.map(|it| it.to_string())),
        ("--checkpoint-entries", spec.checkpoint_entries.map(|it| it.to_string())),
        ("--dump-entries", rules.dump.and_then(|dump| Some(dump.entries?.to_string()))),
    ]
}

/// Returns the options that name the program.
fn sources(version: &VersionChange, rules: &Profile) -> [Setting; 8] {
    let current = std::env::current_dir().unwrap_or_default();
    let files = version.files.as_ref().map(|it| it.strip_prefix(current).unwrap_or(it));
    let files = files.map(|it| it.display().to_string());
    let root = version.root.as_ref().map(|root| root.path.display().to_string());
    let image = rules.image.as_ref();
    let named = image.zip(root.as_ref()).map(|(image, path)| match &image.name {
        Some(name) => format!("{name}={path}"),
        None => path.clone(),
    });
    [
        ("--image", named),
        ("--run", if image.is_some() { version.cmd.clone() } else { Some(version.line.clone()) }),
        ("--files", files.map(|it| if it.is_empty() { ".".to_owned() } else { it })),
        ("--root", if image.is_some() { None } else { root }),
        ("--service-port", image.and_then(|image| Some(image.port?.to_string()))),
        ("--user", image.and_then(|image| image.user.clone())),
        ("--env-file", version.env_file.as_ref().map(|file| file.path.display().to_string())),
        ("--users", rules.users.as_ref().map(UserRules::to_json)),
    ]
}

/// Returns the options of `quorate dev` and `quorate init`, quoted for a shell. Compose files
/// replace those for images.
pub(super) fn options(spec: &ProgramSetup, rules: &CallRules) -> String {
    let version = &spec.version;
    let profile = spec.rules();
    let has_options = version.bundle.is_none();
    let sources = has_options.then(|| sources(version, &profile));
    let values = sources.into_iter().flatten().chain(single_values(spec));
    let volumes = added_volumes(version, &profile).into_iter().map(|path| ("--volume", Some(path)));
    let further = profile.with.iter().filter_map(|it| Some((it, version.further.get(&it.name)?)));
    let images = volumes.chain(further.flat_map(further_options));
    let scripts = version.scripts.iter().map(|(name, script)| match name.as_str() {
        DumpRules::OWN => script.source.display().to_string(),
        _ => format!("{name}={}", script.source.display()),
    });
    let volatile = rules.volatile.iter().map(|it| ("--volatile-field", Some(it.clone())));
    let given = values
        .chain(images.filter(|_option| has_options))
        .chain(scripts.map(|script| ("--dump", Some(script))))
        .chain(volatile)
        .chain(profile.own_ports.iter().map(|it| ("--own-port", Some(it.to_string()))))
        .chain(spec.read_routes.iter().map(|it| ("--read-route", Some(it.clone()))))
        .filter_map(|(name, value)| Some(format!("{name} {}", quote_for_shell(&value?))));
    let others = profile
        .replace
        .iter()
        .map(ToString::to_string)
        .chain(rules.canonical_json.then(|| "--canonical-json".to_owned()));
    given.chain(others).collect::<Vec<_>>().join(" ")
}

fn further_options((rules, image): (&FurtherImage, &Image)) -> Vec<Setting> {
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
fn added_volumes(version: &VersionChange, profile: &Profile) -> Vec<String> {
    let Some((image, rules)) = version.image.as_ref().zip(profile.image.as_ref()) else {
        return Vec::new();
    };
    // Beside a database, an image needs no volume.
    if rules.volumes.is_empty() && profile.with.is_empty() {
        return vec![ProfileChange::NONE.to_owned()];
    }
    rules.volumes.difference(&image.declared_volumes(&[])).cloned().collect()
}

//! Checks which module of a crate may use which.

use crate::tree::{TextFile, assert_none, files};

/// The modules of `node`. Each may use only those after it.
const NODE_LAYERS: [&str; 19] = [
    "run",
    "sequencer",
    "process",
    "program",
    "api",
    "driver",
    "cometbft",
    "ordering_group",
    "other_groups",
    "storage",
    "record",
    "peers",
    "inbox",
    "status",
    "counter",
    "link",
    "tasks",
    "error",
    "codes",
];

/// The modules of `config`, likewise.
const CONFIG_LAYERS: [&str; 12] = [
    "joint",
    "init",
    "joint_error",
    "data",
    "sequencer",
    "secrets",
    "settings",
    "config",
    "member",
    "kind",
    "error",
    "answers",
];

/// The modules of `host`, likewise.
const HOST_LAYERS: &str = "worker rehearsal reads restore layer2 switching status call program \
                           agreed listeners epochs";

/// The modules of `host::program`, likewise.
const PROGRAM_LAYERS: &str =
    "running output_files report system confinement starts plan address error people";

/// The modules of `sandbox`, likewise.
const SANDBOX_LAYERS: &str = "port sandbox tracer turns clock_file preload request_starts \
                              mail_file timer_file machine messages exceptions notices threads \
                              descendants exits process_status listener";

/// The modules of `audit`, likewise.
const AUDIT_LAYERS: &str = "search archive outsider export walk upstream shortcut program \
                            differences tiles source folder sequencer summary exchanges \
                            signatures replay since evidence finding backup overlay files \
                            events error Listener Event Error ErrorKind";

/// A source file's module, and the paths in the same crate that it uses. All paths start at the
/// crate's root.
struct Module {
    file: String,
    path: Vec<String>,
    uses: Vec<Vec<String>>,
    /// How many of them precede the file's tests.
    production_uses: usize,
}

fn modules(crate_name: &str) -> Vec<Module> {
    let dir = format!("crates/{crate_name}/src/");
    let found: Vec<_> = files(".rs").iter().filter_map(|it| Module::parse(it, &dir)).collect();
    assert!(found.iter().filter(|module| !module.uses.is_empty()).count() > 20);
    found
}

impl Module {
    fn parse(source: &TextFile, dir: &str) -> Option<Self> {
        let name = source.path.strip_prefix(dir)?.strip_suffix(".rs")?;
        let parts = name.split('/').filter(|part| !["mod", "lib"].contains(part));
        let path: Vec<String> = parts.map(str::to_owned).collect();
        let lines = source.text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let code = lines.collect::<Vec<_>>().join("\n").replace("pub(in crate::", "pub(in ");
        let (production, tests) = code.split_once("mod tests {").unwrap_or((&code, ""));
        let mut uses = named_paths(production, &path);
        let production_uses = if name.contains("tests") { 0 } else { uses.len() };
        uses.extend(named_paths(tests, &[&path[..], &["tests".to_owned()]].concat()));
        Some(Self { file: source.path.clone(), path, uses, production_uses })
    }
}

/// Resolves every path in `code` that begins with `crate::` or `super::`.
fn named_paths(code: &str, module: &[String]) -> Vec<Vec<String>> {
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));
    let starts = starts.filter(|(offset, _)| !code[..*offset].ends_with("::"));
    let mut found = Vec::new();
    for (offset, _) in starts {
        expand(&code[offset..], module.to_vec(), &mut found);
    }
    found
}

/// Reads one path or group of paths below `base`, and returns the text after it.
fn expand<'a>(text: &'a str, mut base: Vec<String>, found: &mut Vec<Vec<String>>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        while !rest.trim_start().starts_with('}') {
            rest = expand(rest, base.clone(), found);
            rest = rest.trim_start_matches(|c| c != ',' && c != '}').trim_start_matches(',');
        }
        return &rest.trim_start()[1..];
    }
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    match name {
        "crate" => base.clear(),
        "super" => _ = base.pop(),
        "self" | "" => {}
        _ => base.push(name.to_owned()),
    }
    match rest.strip_prefix("::") {
        Some(rest) => expand(rest, base, found),
        None => {
            found.push(base);
            rest
        }
    }
}

/// Lists the uses that `allowed` refuses.
fn refused(modules: &[Module], allowed: impl Fn(&[String], &[String]) -> bool) -> Vec<String> {
    let uses = modules.iter().flat_map(|module| module.uses.iter().map(move |to| (module, to)));
    let violations = uses.filter(|(module, to)| !allowed(&module.path, to));
    violations.map(|(module, to)| format!("{}: {}", module.file, to.join("::"))).collect()
}

/// A re-export of the crate's root is refused too, because it hides the item's layer.
fn points_down(layers: &[&str], from: &[String], to: &[String]) -> bool {
    let layer = |path: &[String]| {
        path.first().and_then(|name| layers.iter().position(|layer| layer == name))
    };
    layer(from).zip(layer(to)).is_some_and(|(from, to)| from <= to)
}

#[test]
fn a_module_of_node_uses_only_the_modules_below_it() {
    assert_none(
        refused(&modules("node"), |from, to| points_down(&NODE_LAYERS, from, to)),
        "imports against the order of node's modules",
    );
}

#[test]
fn reading_a_configuration_does_not_depend_on_creating_a_cluster() {
    let mut modules = modules("config");
    modules.iter_mut().for_each(|module| module.uses.truncate(module.production_uses));
    assert_none(
        refused(&modules, |from, to| points_down(&CONFIG_LAYERS, from, to)),
        "imports against the order of config's modules",
    );
}

/// Returns the production code of `host`. A re-export counts as the item's own module.
fn host_modules() -> Vec<Module> {
    let mut exported = Vec::new();
    for (file, root) in [("lib.rs", vec![]), ("program.rs", vec!["program".to_owned()])] {
        let path = format!("crates/host/src/{file}");
        let source = files(".rs").into_iter().find(|source| source.path == path).unwrap();
        for statement in source.text.split("\npub use ").skip(1) {
            let mut items = Vec::new();
            expand(statement, root.clone(), &mut items);
            let short = |item: &[String]| [&root, &item[item.len() - 1..]].concat();
            exported.extend(items.into_iter().map(|item| (short(&item), item)));
        }
    }
    let mut modules = modules("host");
    modules.retain(|module| {
        !module.path.is_empty() && module.path != ["fake"] && module.path != ["program", "fixture"]
    });
    for module in &mut modules {
        module.uses.truncate(module.production_uses);
        for used in &mut module.uses {
            if let Some((_, item)) = exported.iter().find(|(short, _)| used.starts_with(short)) {
                used.clone_from(item);
            }
        }
    }
    modules
}

#[test]
fn a_module_of_host_uses_only_the_modules_below_it() {
    let [outer, inner] =
        [HOST_LAYERS, PROGRAM_LAYERS].map(|names| Vec::from_iter(names.split(' ')));
    let is_allowed = |from: &[String], to: &[String]| match (from, to) {
        ([one, from @ ..], [other, to @ ..]) if one == "program" && other == "program" => {
            points_down(&inner, from, to)
        }
        _ => points_down(&outer, from, to),
    };
    assert_none(
        refused(&host_modules(), is_allowed),
        "imports against the order of host's modules",
    );
}

#[test]
fn audits_and_backups_use_only_the_modules_below_them() {
    let layers = Vec::from_iter(AUDIT_LAYERS.split(' '));
    let mut modules = modules("audit");
    modules.iter_mut().for_each(|module| module.uses.truncate(module.production_uses));
    let is_allowed =
        |from: &[String], to: &[String]| from.is_empty() || points_down(&layers, from, to);
    assert_none(refused(&modules, is_allowed), "imports against the order of the audit's modules");
}

/// Outside `command/`, only the table of commands may name a command.
fn keeps_commands_apart(from: &[String], to: &[String]) -> bool {
    match to {
        [dir, name, ..] if dir == "command" && name != "Command" => {
            from == ["command"] || from.starts_with(&to[..2])
        }
        _ => true,
    }
}

#[test]
fn no_command_imports_another_command() {
    assert_none(refused(&modules("cli"), keeps_commands_apart), "imports of a command");
}

#[test]
fn a_forbidden_import_is_found_in_every_spelling() {
    let module = |path: &str, text: &str| {
        Module::parse(&TextFile { path: path.to_owned(), text: text.to_owned() }, "").unwrap()
    };
    let text = "use crate::{\n    link::{self, A as B},\n    api::C,\n};\nuse super::super::run;\n\
                // crate::api\nfn f() { crate::driver::g(super::H) }\nmod tests { use super::*; }";
    let found =
        refused(&[module("storage/a.rs", text)], |from, to| points_down(&NODE_LAYERS, from, to));
    assert_eq!(found, ["api::C", "driver::g", "run"].map(|to| format!("storage/a.rs: {to}")));
    let command = module("command/a/b.rs", "use super::{C, super::d::E};\nuse crate::files;");
    assert_eq!(refused(&[command], keeps_commands_apart), ["command/a/b.rs: command::d::E"]);
}

#[test]
fn a_module_of_sandbox_uses_only_the_modules_below_it() {
    let layers = Vec::from_iter(SANDBOX_LAYERS.split(' '));
    let mut modules = modules("sandbox");
    modules.iter_mut().for_each(|module| module.uses.truncate(module.production_uses));
    let is_allowed =
        |from: &[String], to: &[String]| from.is_empty() || points_down(&layers, from, to);
    assert_none(refused(&modules, is_allowed), "imports against the order of sandbox's modules");
}

#[test]
fn sandbox_and_tracer_know_no_profile() {
    let mut sources = files(".rs");
    sources.retain(|source| source.path.starts_with("crates/sandbox/src/"));
    assert!(sources.len() > 20);
    sources.retain(|source| {
        source.text.lines().any(|line| !line.trim().starts_with("//") && line.contains("Profile"))
    });
    assert_none(sources.iter().map(|it| it.path.clone()).collect(), "uses of a version's profile");
}

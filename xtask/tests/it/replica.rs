//! Checks that `Replica` only dispatches, and that its parts own the state and the decisions.

use crate::tree::{TextFile, assert_none, code, files, read};

const DISPATCHER: &str = "crates/replica/src/replica.rs";

/// Whether a line adds methods to `Replica`, or borrows one mutably.
fn reaches_into_replica(line: &str) -> bool {
    let code = code(line).trim();
    let mut words = code.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| word == "Replica")
        && (code.starts_with("impl") || code.contains("&mut Replica"))
}

#[test]
fn only_the_dispatcher_implements_replica_or_borrows_it_mutably() {
    let mut violations = Vec::new();
    for source in files(".rs") {
        let is_part = source.path.starts_with("crates/replica/src/") && source.path != DISPATCHER;
        let lines = source.production_code().map(|(_, line)| line);
        let lines = lines.filter(|line| is_part && reaches_into_replica(line));
        violations.extend(lines.map(|line| format!("{}: {line}", source.path)));
    }
    assert_none(violations, "parts that reach into `Replica`");
}

/// Returns the fields of a struct, or nothing if the text does not define it.
fn fields_of<'a>(text: &'a str, name: &str) -> Vec<&'a str> {
    let starts = [format!("struct {name} {{"), format!("struct {name}<")];
    let is_start = |line: &str| starts.iter().any(|start| code(line).contains(start));
    let body = text.lines().skip_while(|line| !is_start(line)).skip(1);
    let lines = body.take_while(|line| *line != "}").map(|line| code(line).trim());
    lines.filter(|line| !line.is_empty()).collect()
}

/// One field of `Replica` whose type this crate defines.
struct Part {
    field: String,
    name: String,
    source: TextFile,
}

fn parts() -> Vec<Part> {
    let (dispatcher, mut parts) = (read(DISPATCHER), Vec::new());
    let fields = fields_of(&dispatcher, "Replica");
    for source in files(".rs").into_iter().filter(|it| it.path.starts_with("crates/replica/src/")) {
        for (field, kind) in fields.iter().filter_map(|field| field.split_once(": ")) {
            let name = kind.split(['<', ',']).next().unwrap_or_default();
            if !source.production_lines().is_empty() && !fields_of(&source.text, name).is_empty() {
                let source = TextFile { path: source.path.clone(), text: source.text.clone() };
                parts.push(Part { field: field.to_owned(), name: name.to_owned(), source });
            }
        }
    }
    assert!(parts.len() >= 8, "only {} parts were seen", parts.len());
    parts
}

#[test]
fn a_part_has_only_private_fields_and_lends_none_mutably() {
    let mut violations = Vec::new();
    for Part { name, source, .. } in parts() {
        let public = fields_of(&source.text, &name).into_iter().filter(|it| it.starts_with("pub"));
        let lines = source.production_code().map(|(_, line)| line);
        let lending =
            lines.filter(|line| line.contains("pub(crate) fn") && line.contains("-> &mut"));
        violations.extend(public.chain(lending).map(|line| format!("{}: {line}", source.path)));
    }
    assert_none(violations, "parts whose state others can change");
}

#[test]
fn the_dispatcher_checks_the_invariants_of_every_part() {
    let dispatcher = read(DISPATCHER);
    // `Quota` only counts, and every count is valid.
    let fields = parts().into_iter().filter(|part| part.name != "Quota").map(|part| part.field);
    let unchecked =
        fields.filter(|it| !dispatcher.contains(&format!("self.{it}.check_invariants(")));
    assert_none(unchecked.collect(), "parts without a call of `check_invariants`");
}

#[test]
fn only_assemble_creates_a_replica() {
    let mut callers = Vec::new();
    for source in files(".rs") {
        let creates = |line: &str| {
            let mut paths = line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
            paths.any(|path| path == "Replica::new" || path.ends_with("::Replica::new"))
        };
        if source.production_code().any(|(_, line)| creates(line)) {
            callers.push(source.path);
        }
    }
    assert_eq!(callers, ["crates/replica/src/assemble.rs"]);
}

#[test]
fn all_fields_of_replica_are_private() {
    let text = read(DISPATCHER);
    let fields = fields_of(&text, "Replica");
    assert!(!fields.is_empty());
    assert!(fields.iter().all(|field| !field.starts_with("pub")), "{fields:#?}");
}

#[test]
fn a_part_that_reaches_into_replica_is_noticed() {
    assert!(reaches_into_replica("impl<P: Protocol<Command = Batch>> Replica<P> {"));
    assert!(reaches_into_replica("    fn tick(replica: &mut Replica<P>) {"));
    assert!(!reaches_into_replica("impl ReplicaStatus {"));
    assert!(!reaches_into_replica("/// No part takes `&mut Replica`."));
}

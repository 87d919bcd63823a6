//! Checks that `Replica` only dispatches, and that its parts own the state and the decisions.

use crate::tree::{assert_none, code, files, read};

const DISPATCHER: &str = "crates/replica/src/replica.rs";

/// The most fields that `Replica` may have.
const FIELDS_MAX: usize = 12;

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

#[test]
fn replica_has_at_most_12_fields_and_all_are_private() {
    let text = read(DISPATCHER);
    let body = text.lines().skip_while(|line| !line.starts_with("pub struct Replica<")).skip(1);
    let lines = body.take_while(|line| *line != "}").map(str::trim);
    let fields: Vec<_> = lines.filter(|line| !line.starts_with("//")).collect();
    assert!((1..=FIELDS_MAX).contains(&fields.len()), "{fields:#?}");
    assert!(fields.iter().all(|field| !field.starts_with("pub")), "{fields:#?}");
}

#[test]
fn a_part_that_reaches_into_replica_is_noticed() {
    assert!(reaches_into_replica("impl<P: Protocol<Command = Batch>> Replica<P> {"));
    assert!(reaches_into_replica("    fn tick(replica: &mut Replica<P>) {"));
    assert!(!reaches_into_replica("impl ReplicaStatus {"));
    assert!(!reaches_into_replica("/// No part takes `&mut Replica`."));
}

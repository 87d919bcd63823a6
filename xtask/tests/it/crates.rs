//! Checks which crate may use which, and the rules for external dependencies.

use crate::tree::{assert_none, read, root};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
    sync::LazyLock,
};

/// The crates that each crate may use, besides `types`. ARCHITECTURE.md shows the same table.
const ALLOWED: [(&str, &[&str]); 29] = [
    ("types", &[]),
    ("proof", &[]),
    ("system", &[]),
    ("crypto", &["proof"]),
    ("protocol", &["crypto"]),
    ("service", &[]),
    ("replica", &["protocol", "service", "proof", "crypto"]),
    ("groups", &["protocol", "service", "proof", "crypto"]),
    ("ledger", &["proof"]),
    ("gateway", &["proof", "system"]),
    ("client", &["proof"]),
    ("rollup", &["replica", "service", "proof", "crypto"]),
    ("session", &["client", "proof", "system"]),
    ("version", &["system", "proof", "crypto"]),
    ("inodes", &["version", "system", "proof"]),
    ("image", &["inodes", "version", "system", "proof"]),
    ("sandbox", &["inodes", "version", "system", "proof"]),
    ("store", &["image", "inodes", "version", "system", "replica", "rollup", "proof"]),
    (
        "host",
        &[
            "store", "sandbox", "image", "inodes", "version", "system", "client", "gateway",
            "ledger", "replica", "rollup", "proof", "crypto",
        ],
    ),
    ("compose", &["image", "version", "system", "client", "proof"]),
    (
        "config",
        &[
            "host", "store", "sandbox", "image", "version", "system", "client", "gateway",
            "ledger", "replica", "protocol", "service", "rollup", "proof", "crypto", "groups",
        ],
    ),
    (
        "node",
        &[
            "config", "host", "store", "sandbox", "version", "system", "client", "gateway",
            "ledger", "replica", "protocol", "service", "rollup", "proof", "crypto", "groups",
        ],
    ),
    (
        "audit",
        &[
            "node", "config", "host", "store", "sandbox", "version", "system", "client", "gateway",
            "ledger", "replica", "service", "rollup", "proof", "crypto", "groups",
        ],
    ),
    ("cli", ALL_LIBRARIES),
    ("sim", &["rollup", "replica", "protocol", "service", "ledger", "proof", "crypto", "groups"]),
    ("quorate", &["cli", "service"]),
    ("testing", &[]),
    ("xtask", &[]),
    ("fuzz", ALL_LIBRARIES),
];

/// All crates except `cli` and `quorate`.
const ALL_LIBRARIES: &[&str] = &[
    "proof", "crypto", "protocol", "service", "replica", "ledger", "gateway", "client", "rollup",
    "session", "system", "host", "config", "node", "audit", "sim", "groups", "compose", "version",
    "image", "sandbox", "store",
];

/// These crates must not depend on any package in [`IO`], not even indirectly.
const WITHOUT_IO: [&str; 10] = [
    "types", "proof", "crypto", "protocol", "service", "replica", "ledger", "rollup", "sim",
    "groups",
];
const IO: [&str; 8] =
    ["tokio", "mio", "socket2", "hyper", "axum", "rustls", "async-std", "crossbeam-channel"];

/// The output of `cargo metadata` for this machine's target.
static METADATA: LazyLock<Value> = LazyLock::new(|| {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let version = Command::new("rustc").arg("-vV").current_dir(root()).output().unwrap();
    let version = String::from_utf8(version.stdout).unwrap();
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    let arguments = ["metadata", "--format-version", "1", "--locked", "--filter-platform", host];
    let output = Command::new(cargo).args(arguments).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
});

fn list<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value[name].as_array().unwrap_or_else(|| panic!("cargo metadata has no {name}"))
}

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

fn crate_name(package: &str) -> &str {
    package.strip_prefix("quorate-").unwrap_or(package)
}

fn members() -> impl Iterator<Item = &'static Value> {
    list(&METADATA, "packages").iter().filter(|package| package["source"].is_null())
}

/// Returns the dependencies between the workspace's crates, and whether each is only for tests.
fn edges() -> Vec<(&'static str, &'static str, bool)> {
    let workspace: BTreeSet<&str> = members().map(|member| text(member, "name")).collect();
    members()
        .flat_map(|member| {
            let from = crate_name(text(member, "name"));
            let to = list(member, "dependencies").iter();
            to.map(move |to| (from, text(to, "name"), to["kind"] == "dev"))
        })
        .filter(|(_, to, _)| workspace.contains(to))
        .map(|(from, to, for_tests)| (from, crate_name(to), for_tests))
        .collect()
}

fn forbidden(from: &str, to: &str) -> bool {
    let allowed =
        ALLOWED.iter().find(|(crate_name, _)| *crate_name == from).map(|(_, allowed)| *allowed);
    !allowed.is_some_and(|allowed| to == "types" || allowed.contains(&to))
}

/// Whether a crate may depend on another, directly or indirectly. Its tests may use such a crate,
/// because that adds no dependency.
fn reaches(from: &str, to: &str) -> bool {
    let below = ALLOWED
        .iter()
        .find(|(crate_name, _)| *crate_name == from)
        .map_or(&[][..], |(_, below)| below);
    !forbidden(from, to) || below.iter().any(|next| reaches(next, to))
}

#[test]
fn every_dependency_between_crates_is_allowed() {
    let edges = edges();
    assert!(edges.len() > 20, "only {} dependencies were seen", edges.len());
    let violations = edges.iter().filter(|(from, to, for_tests)| match for_tests {
        true => *to != "testing" && !reaches(from, to),
        false => forbidden(from, to),
    });
    let violations = violations.map(|(from, to, _)| format!("{from} -> {to}"));
    assert_none(violations.collect(), "dependencies that the table does not allow");
}

#[test]
fn the_table_forbids_upward_dependencies() {
    assert!(forbidden("protocol", "ledger"));
    assert!(forbidden("service", "proof"));
    assert!(forbidden("types", "proof"));
    assert!(forbidden("client", "crypto"));
    assert!(forbidden("unheard-of", "types"));
    assert!(!forbidden("gateway", "types"));
    assert!(forbidden("protocol", "proof") && reaches("protocol", "proof"));
    assert!(!reaches("protocol", "ledger") && !reaches("client", "crypto"));
    assert!(!forbidden("sim", "ledger"));
    assert!(!reaches("node", "sim") && !reaches("node", "session") && !reaches("host", "config"));
}

#[test]
fn every_crate_is_in_the_table_and_uses_the_workspace_lints() {
    let workspace = read("Cargo.toml");
    let lints =
        workspace.find("[workspace.lints").unwrap()..workspace.find("[workspace.dep").unwrap();
    let copied = workspace[lints].replace("workspace.", "").replace("forbid", "deny");
    let violations = members().filter_map(|member| {
        let name = text(member, "name");
        let manifest = std::fs::read_to_string(text(member, "manifest_path")).unwrap();
        let listed = ALLOWED.iter().any(|(known, _)| *known == crate_name(name));
        let linted = manifest.contains("[lints]\nworkspace = true\n")
            || name == "quorate-system" && manifest.contains(copied.trim());
        (!listed || !linted).then(|| format!("{name}: listed {listed}, linted {linted}"))
    });
    assert_none(violations.collect(), "crates that are not in the table or not linted");
    assert!(members().count() >= 13);
}

#[test]
fn the_architecture_shows_the_same_table() {
    let shown = read("ARCHITECTURE.md");
    let built: BTreeSet<&str> = members().map(|member| crate_name(text(member, "name"))).collect();
    let violations = ALLOWED
        .iter()
        .filter(|(crate_name, _)| !["xtask", "fuzz"].contains(crate_name))
        .filter(|(crate_name, allowed)| {
            let row = shown.lines().find(|line| line.starts_with(&format!("| `{crate_name}` |")));
            let uses = row.and_then(|row| row.split('|').nth(3)).map(str::trim);
            let expected = match *allowed {
                [] => "-".to_owned(),
                ALL_LIBRARIES => "all".to_owned(),
                some => some.join(", "),
            };
            built.contains(crate_name) && uses != Some(expected.as_str())
        });
    assert_none(
        violations.map(|(crate_name, _)| (*crate_name).to_owned()).collect(),
        "rows of ARCHITECTURE.md that differ from the table",
    );
}

#[test]
fn the_decisions_mention_every_dependency() {
    let decisions = read("docs/internals/decisions.md");
    let (_, table) = decisions.split_once("\n## Dependencies\n").unwrap();
    let used: BTreeSet<&str> = members()
        .flat_map(|member| list(member, "dependencies"))
        .filter(|used| !used["source"].is_null())
        .map(|used| text(used, "name"))
        .collect();
    assert!(used.len() > 30, "only {} dependencies were seen", used.len());
    let violations = used.into_iter().filter(|name| !table.contains(&format!("`{name}`")));
    assert_none(
        violations.map(str::to_owned).collect(),
        "dependencies without a line in docs/internals/decisions.md",
    );
}

/// Maps each package to its normal dependencies.
fn graph() -> BTreeMap<&'static str, Vec<&'static str>> {
    let normal = |to: &&Value| list(to, "dep_kinds").iter().any(|kind| kind["kind"].is_null());
    let needs = |node: &'static Value| {
        list(node, "deps").iter().filter(normal).map(|to| text(to, "pkg")).collect()
    };
    let nodes = list(&METADATA["resolve"], "nodes").iter();
    nodes.map(|node| (text(node, "id"), needs(node))).collect()
}

#[test]
fn crates_without_io_depend_on_no_socket_or_runtime() {
    let graph = graph();
    let packages = list(&METADATA, "packages").iter();
    let names: BTreeMap<&str, &str> =
        packages.map(|package| (text(package, "id"), text(package, "name"))).collect();
    let mut violations = Vec::new();
    for (id, name) in &names {
        if !name.starts_with("quorate-") || !WITHOUT_IO.contains(&crate_name(name)) {
            continue;
        }
        let (mut reached, mut pending) = (BTreeSet::from([*id]), vec![*id]);
        while let Some(next) = pending.pop() {
            pending.extend(graph[next].iter().filter(|&&to| reached.insert(to)));
        }
        let found = reached.iter().map(|id| names[id]).filter(|name| IO.contains(name));
        violations.extend(found.map(|found| format!("{name} reaches {found}")));
    }
    assert_none(violations, "crates that must not depend on I/O");
}

/// The feature that enables seeded bugs; see `quorate_types::bug`.
const SEEDED: &str = "seeded-bugs";

/// Lists the features and dependencies by which a package enables seeded bugs outside its tests.
fn seeded_bug_features(package: &Value) -> Vec<String> {
    let features = package["features"].as_object().into_iter().flatten();
    let named = features.flat_map(|(feature, enables)| {
        let enables: Vec<&str> =
            enables.as_array().unwrap().iter().flat_map(|it| it.as_str()).collect();
        let mentions_bugs = feature == SEEDED || enables.iter().any(|it| it.contains(SEEDED));
        mentions_bugs.then(|| format!("{}/{feature}: {}", text(package, "name"), enables.join(" ")))
    });
    let requested = list(package, "dependencies")
        .iter()
        .filter(|to| to["kind"] != "dev")
        .filter(|to| list(to, "features").iter().any(|feature| feature == SEEDED));
    let requested =
        requested.map(|to| format!("{} -> {}", text(package, "name"), text(to, "name")));
    named.chain(requested).collect()
}

#[test]
fn only_test_builds_can_enable_seeded_bugs() {
    let mut found: Vec<String> = members().flat_map(seeded_bug_features).collect();
    found.sort();
    let forwards = ["quorate-protocol", "quorate-sim"]
        .map(|crate_name| format!("{crate_name}/seeded-bugs: quorate-types/seeded-bugs"));
    assert_eq!(found, [forwards.as_slice(), &["quorate-types/seeded-bugs: ".to_owned()]].concat());
    // A normal build has no seeded bugs. The tests get the feature from a dev-dependency.
    let with_bugs = |edges: &str| {
        let tree = ["tree", "--locked", "--workspace", "--prefix", "none", "--format", "{p} {f}"];
        let mut cargo = Command::new(env!("CARGO"));
        let tree = cargo.args(tree).args(["--edges", edges]).current_dir(root()).output().unwrap();
        assert!(tree.status.success(), "{tree:?}");
        let tree = String::from_utf8(tree.stdout).unwrap();
        tree.lines().filter(|line| line.contains(SEEDED)).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_none(with_bugs("no-dev"), "packages built with seeded bugs");
    assert!(!with_bugs("normal,dev").is_empty(), "the tests are built without seeded bugs");
    // The check recognises both ways to enable the feature.
    let offender = serde_json::json!({
        "name": "sneaky",
        "features": {"default": ["quorate-types/seeded-bugs"]},
        "dependencies": [{"name": "quorate-sim", "features": ["seeded-bugs"]}],
    });
    assert_eq!(seeded_bug_features(&offender).len(), 2);
}

/// Whether the allowed licences satisfy an SPDX expression.
fn is_satisfied(expression: &str, allowed: &[String]) -> bool {
    // Older manifests write `/` for `OR`. No dependency nests parentheses, so they only enclose an
    // `OR` inside an `AND`.
    let expression = expression.replace('/', " OR ");
    if let Some(start) = expression.find('(') {
        let end = start + expression[start..].find(')').unwrap_or(0);
        let inner = is_satisfied(&expression[start + 1..end], allowed);
        let word = if inner { &allowed[0] } else { "none" };
        return is_satisfied(
            &format!("{}{word}{}", &expression[..start], &expression[end + 1..]),
            allowed,
        );
    }
    let all = |part: &str| part.split(" AND ").all(|name| allowed.iter().any(|a| a == name.trim()));
    expression.split(" OR ").any(all)
}

#[test]
fn every_dependency_has_a_licence_that_we_allow() {
    let deny = read("deny.toml");
    let list_text = deny.split_once("\nallow = [").unwrap().1.split_once(']').unwrap().0;
    let allowed: Vec<String> = list_text.split('"').skip(1).step_by(2).map(str::to_owned).collect();
    assert!(allowed.contains(&"Apache-2.0".to_owned()), "{allowed:?}");
    let external = list(&METADATA, "packages").iter().filter(|p| !p["source"].is_null());
    let violations: Vec<String> = external
        .filter(|package| !is_satisfied(text(package, "license"), &allowed))
        .map(|package| format!("{}: {}", text(package, "name"), package["license"]))
        .collect();
    assert_none(violations, "licences that deny.toml does not allow");
}

#[test]
fn licence_expressions_are_evaluated_correctly() {
    let allowed = ["MIT".to_owned(), "Apache-2.0".to_owned()];
    for good in ["MIT", "GPL-3.0 OR MIT", "MIT/Unlicense", "(MIT OR BSD) AND Apache-2.0"] {
        assert!(is_satisfied(good, &allowed), "{good}");
    }
    for bad in ["", "GPL-3.0", "MIT AND GPL-3.0", "(GPL-3.0 OR BSD) AND MIT"] {
        assert!(!is_satisfied(bad, &allowed), "{bad}");
    }
}

#[test]
fn deterministic_crates_ban_clocks_and_hash_maps() {
    let banned =
        ["collections::HashMap", "collections::HashSet", "Instant::now", "SystemTime::now"];
    let mut violations = Vec::new();
    for crate_name in ["protocol", "service", "replica", "sim"] {
        let rules = read(&format!("crates/{crate_name}/clippy.toml"));
        let missing = banned.iter().filter(|ban| !rules.contains(**ban));
        violations.extend(missing.map(|ban| format!("{crate_name}: {ban}")));
    }
    assert_none(violations, "bans missing from a crate's clippy.toml");
}

#[test]
fn every_clippy_file_bounds_functions_at_70_lines() {
    let files = crate::tree::files("clippy.toml");
    assert!(files.len() > 1);
    let violations =
        files.iter().filter(|file| !file.text.contains("too-many-lines-threshold = 70"));
    assert_none(
        violations.map(|file| file.path.clone()).collect(),
        "clippy.toml files without the limit",
    );
    assert!(read("Cargo.toml").contains("too_many_lines = \"warn\""));
}

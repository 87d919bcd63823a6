//! Every name that the previous release has published still exists.
//!
//! `testdata/released-names.txt` lists the names, one per line, each after its kind. At a release,
//! run this test with `QUORATE_RELEASE_NAMES=add`. Remove a line only if the changelog says so.

use crate::{
    binary::User,
    running::{Dev, EVENT_TIMEOUT, free_ports, gateway},
};
use quorate_client::{Call, Url, plain};
use serde_json::Value;
use std::{collections::BTreeSet, env, fs, path::Path};

const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/released-names.txt");

/// The crates whose public items other programs may use.
const PUBLIC_CRATES: [&str; 5] = ["proof", "client", "service", "types", "quorate"];

/// The keywords that can follow `pub` in the declaration of an item, longest first.
const ITEM_KINDS: [&str; 8] =
    ["async fn ", "const fn ", "struct ", "const ", "trait ", "enum ", "type ", "fn "];

type Names = BTreeSet<String>;

/// Adds the flags and subcommands that a command's `--help` lists, recursively.
fn add_commands(names: &mut Names, user: &User, path: &[&str]) {
    let help = user.run(&[path, &["--help"]].concat()).exits(0).stdout;
    let after = |title: &str| help.split_once(title).unwrap_or_default().1;
    let full_name = |kind: &str, last: &str| [&[kind], path, &[last]].concat().join(" ");
    // Descriptions are indented further than the flags themselves.
    for line in after("\nOptions:\n").lines().filter(|line| !line.starts_with("       ")) {
        let mut words = line.split_whitespace().take_while(|word| word.starts_with('-'));
        let flag = words.find(|word| word.starts_with("--"));
        names.extend(flag.map(|flag| full_name("flag", leading_name(flag))));
    }
    for line in after("\nCommands:\n").lines().take_while(|line| !line.is_empty()) {
        let command = leading_name(line.strip_prefix("  ").unwrap_or_default());
        if !["", "help"].contains(&command) {
            names.insert(full_name("command", command));
            add_commands(names, user, &[path, &[command]].concat());
        }
    }
}

/// Returns the identifier, command or flag at the start of a text.
fn leading_name(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-').next().unwrap()
}

fn add_error_codes(names: &mut Names, user: &User) {
    let list = user.run(&["explain"]).exits(0).stdout;
    let codes = list.lines().filter_map(|line| line.split_whitespace().next());
    names.extend(codes.map(|code| format!("code {code}")));
}

/// Adds the path of each member of a JSON value. The first element represents an array.
fn add_members(names: &mut Names, path: &str, value: &Value) {
    for (name, member) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        add_members(names, &path, member);
        names.insert(path);
    }
    if let Some(first) = value.get(0) {
        add_members(names, &format!("{path}[]"), first);
    }
}

/// Starts a cluster, and adds its metrics and the members of its `ready` event and its status.
fn add_cluster_names(names: &mut Names, user: &User) {
    let dev = Dev::start(user, &["--dir", "cluster", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    add_members(names, "json ready", &ready);
    let url = gateway(&ready, 0);
    user.run(&["curl", "-X", "PUT", "-d", "a", &format!("{url}/kv/a")]).exits(0);
    let status = user.run(&["status", "--output", "json", &url]).exits(0).json();
    add_members(names, "json status", &status);

    let operations = Url::parse(ready["operations"][0].as_str().unwrap()).unwrap().endpoint;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let page = runtime.block_on(plain(&operations, Call::get("/metrics", "?"), EVENT_TIMEOUT));
    let metrics = String::from_utf8(page.unwrap().body.to_vec()).unwrap();
    let families = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    names.extend(families.map(|line| format!("metric {}", leading_name(line))));
}

/// Adds the items that the sources under `dir` declare with `pub`.
fn add_public_items(names: &mut Names, crate_name: &str, dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            add_public_items(names, crate_name, &path);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            let items = source.lines().filter_map(|line| {
                let declaration = line.trim_start().strip_prefix("pub ")?;
                ITEM_KINDS.iter().find_map(|kind| declaration.strip_prefix(kind))
            });
            names.extend(items.map(|item| format!("rust {crate_name} {}", leading_name(item))));
        }
    }
}

#[test]
fn every_released_name_still_exists() {
    let (user, mut names) = (User::new(), Names::new());
    add_commands(&mut names, &user, &[]);
    add_error_codes(&mut names, &user);
    add_cluster_names(&mut names, &user);
    for name in PUBLIC_CRATES {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../{name}/src"));
        add_public_items(&mut names, name, &dir);
    }

    let released = fs::read_to_string(RELEASED).unwrap();
    assert!(released.lines().count() > 1000, "the list of released names is incomplete");
    let missing: Vec<_> = released.lines().filter(|name| !names.contains(*name)).collect();
    assert!(missing.is_empty(), "these released names no longer exist: {missing:#?}");
    if env::var("QUORATE_RELEASE_NAMES").as_deref() == Ok("add") {
        fs::write(RELEASED, Vec::from_iter(names).join("\n") + "\n").unwrap();
    }
}

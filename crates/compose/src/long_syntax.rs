//! Writes the short forms of a service's keys out, so that files merge, and mean one thing.

use crate::tree::{Node, Place, Problem, Value};
use std::collections::BTreeMap;

/// What a short text stands for, or why it is invalid.
type LongForm = fn(&str, &Place) -> Result<Node, &'static str>;

pub(crate) fn write_out(root: &mut Node, problems: &mut Vec<Problem>) {
    let services = root.children_mut().filter(|(key, _services)| *key == "services");
    for (name, service) in services.flat_map(|(_key, services)| services.children_mut()) {
        for (key, node) in service.children_mut() {
            for (place, reason) in write_out_key(key, node) {
                problems.push(place.problem(&format!("services.{name}.{key}"), reason));
            }
        }
    }
}

/// Returns the items that are invalid.
fn write_out_key(key: &str, node: &mut Node) -> Vec<(Place, &'static str)> {
    if matches!(key, "env_file" | "tmpfs" | "dns" | "dns_search") && node.text().is_some() {
        node.value = Value::List(vec![Node::new(node.place.clone(), node.value.clone())]);
    }
    match key {
        "environment" | "labels" | "annotations" | "sysctls" => list_to_map(node, assignment),
        "networks" => {
            list_to_map(node, |name, place| (name, Node::new(place.clone(), Value::Null)))
        }
        "depends_on" => {
            list_to_map(node, |name, place| (name, map(place, [("condition", "service_started")])))
        }
        "env_file" => write_out_items(node, |path, place| Ok(map(place, [("path", path)]))),
        "secrets" | "configs" => write_out_items(node, |name, at| Ok(map(at, [("source", name)]))),
        "ports" => write_out_items(node, port),
        "volumes" => write_out_items(node, mount),
        "build" => {
            if let Some(context) = node.text() {
                node.value = map(&node.place, [("context", context)]).value;
            }
            Vec::new()
        }
        _ => Vec::new(),
    }
}

fn text(place: &Place, text: &str) -> Node {
    Node::new(place.clone(), Value::Text(text.to_owned()))
}

fn map<'a>(place: &Place, pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Node {
    let children = pairs.into_iter().map(|(key, value)| (key.to_owned(), text(place, value)));
    Node::new(place.clone(), Value::Map(children.collect()))
}

/// Of two items with one name, the later counts.
fn list_to_map(
    node: &mut Node,
    pair_of: for<'a> fn(&'a str, &Place) -> (&'a str, Node),
) -> Vec<(Place, &'static str)> {
    let Value::List(items) = &node.value else { return Vec::new() };
    let mut children = BTreeMap::new();
    let mut invalid = Vec::new();
    for item in items {
        match item.text().map(|text| pair_of(text, &item.place)) {
            Some((name, child)) => _ = children.insert(name.to_owned(), child),
            None => invalid.push((item.place.clone(), "expected a text; quote one that has `: `")),
        }
    }
    node.value = Value::Map(children);
    invalid
}

fn write_out_items(node: &mut Node, long_form: LongForm) -> Vec<(Place, &'static str)> {
    let Value::List(items) = &mut node.value else { return Vec::new() };
    let mut invalid = Vec::new();
    for item in items {
        match item.text().map(|short| long_form(short, &item.place)) {
            Some(Ok(long)) => item.value = long.value,
            Some(Err(reason)) => invalid.push((item.place.clone(), reason)),
            None => {}
        }
    }
    invalid
}

/// `NAME=VALUE`, or a name whose value comes from elsewhere.
fn assignment<'a>(item: &'a str, place: &Place) -> (&'a str, Node) {
    match item.split_once('=') {
        Some((name, value)) => (name, text(place, value)),
        None => (item, Node::new(place.clone(), Value::Null)),
    }
}

/// `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, in which each port may be a range.
fn port(short: &str, place: &Place) -> Result<Node, &'static str> {
    let (ports, protocol) = short.split_once('/').unwrap_or((short, ""));
    let mut parts = ports.rsplitn(3, ':');
    let [target, published, address] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let is_range = |text: &str| text.splitn(2, '-').all(|port| port.parse::<u16>().is_ok());
    if !is_range(target) || !published.is_empty() && !is_range(published) {
        return Err("expected a port, or PUBLISHED:TARGET");
    }
    let address = address.trim_matches(['[', ']']);
    let pairs = [
        ("target", target),
        ("published", published),
        ("host_ip", address),
        ("protocol", protocol),
    ];
    Ok(map(place, pairs.into_iter().filter(|(_key, value)| !value.is_empty())))
}

/// `[SOURCE:]TARGET[:OPTIONS]`.
fn mount(short: &str, place: &Place) -> Result<Node, &'static str> {
    let (source, target, options) = match Vec::from_iter(short.split(':'))[..] {
        [target] if !target.is_empty() => {
            return Ok(map(place, [("type", "volume"), ("target", target)]));
        }
        [source, target] => (source, target, "rw"),
        [source, target, options] => (source, target, options),
        _ => ("", "", ""),
    };
    if source.is_empty() || !target.starts_with('/') {
        return Err("expected SOURCE:/TARGET; is a variable in it unset?");
    }
    let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
    let mut long = map(place, [("type", kind), ("source", source), ("target", target)]);
    let Value::Map(children) = &mut long.value else { unreachable!("it was built as a mapping") };
    for option in options.split(',') {
        let (key, child) = match option {
            "rw" => continue,
            "ro" => ("read_only", text(place, "true")),
            "cached" | "delegated" | "consistent" => ("consistency", text(place, option)),
            "nocopy" => ("volume", map(place, [("nocopy", "true")])),
            "z" | "Z" => ("bind", map(place, [("selinux", option)])),
            "shared" | "slave" | "private" | "rshared" | "rslave" | "rprivate" => {
                ("bind", map(place, [("propagation", option)]))
            }
            _ => return Err("a mount has an unknown option after its second colon"),
        };
        match children.get_mut(key) {
            Some(earlier) => crate::merge::lay_over(earlier, child, &[]),
            None => _ = children.insert(key.to_owned(), child),
        }
    }
    Ok(long)
}

//! Lays a later Compose file over the earlier ones. Both are in the long syntax.

use crate::{
    mounts::MOUNTS_MAX,
    tree::{Layering, Node, Value},
};
use std::collections::{BTreeMap, BTreeSet};

/// Mappings merge, lists append, and anything else is replaced. `keys` lead to both nodes.
pub(crate) fn lay_over(base: &mut Node, later: Node, keys: &[&str]) {
    let is_command = matches!(
        keys,
        ["services", _, "command" | "entrypoint"] | ["services", _, "healthcheck", "test"]
    );
    if is_command || later.layering == Layering::Override {
        base.value = Value::Null;
    }
    match (&mut base.value, later.value) {
        // A key with nothing below it changes nothing.
        (Value::Map(_) | Value::List(_), Value::Null) => {}
        (Value::Map(children), Value::Map(later)) => merge_children(children, later, keys),
        (Value::List(items), Value::List(later)) => append(items, later, keys),
        (_, Value::Map(later_children)) => {
            // This also removes the keys with `!reset` that nothing precedes.
            let mut children = BTreeMap::new();
            merge_children(&mut children, later_children, keys);
            *base = Node::new(later.place, Value::Map(children));
        }
        (_, value) => *base = Node { is_plain: later.is_plain, ..Node::new(later.place, value) },
    }
}

fn merge_children(
    children: &mut BTreeMap<String, Node>,
    later: BTreeMap<String, Node>,
    keys: &[&str],
) {
    for (name, child) in later {
        if child.layering == Layering::Reset {
            children.remove(&name);
            continue;
        }
        let empty = || Node::new(child.place.clone(), Value::Null);
        let base = children.entry(name.clone()).or_insert_with(empty);
        lay_over(base, child, &[keys, &[&name]].concat());
    }
}

/// A mount replaces an earlier one with the same target.
fn append(items: &mut Vec<Node>, later: Vec<Node>, keys: &[&str]) {
    if let ["services", _, kind @ ("volumes" | "secrets" | "configs" | "tmpfs")] = keys
        // A longer list is refused, and each further file would go through all of it.
        && items.len() <= MOUNTS_MAX
    {
        let target = |item: &Node| target_of(item, kind);
        let replaced = BTreeSet::from_iter(later.iter().filter_map(target));
        items.retain(|item| !target(item).is_some_and(|it| replaced.contains(&it)));
    }
    items.extend(later);
}

fn target_of(mount: &Node, kind: &str) -> Option<String> {
    let name = match kind {
        "tmpfs" => mount.text()?.split(':').next()?,
        _ => mount.get("target").or_else(|| mount.get("source"))?.text()?,
    };
    let folder = match kind {
        _ if name.starts_with('/') => "",
        "secrets" => "/run/secrets/",
        _ => "/",
    };
    Some(format!("{folder}{}", name.trim_end_matches('/')))
}

//! Builds a tree from YAML's events. It resolves aliases and `<<`, within limits.

use crate::{
    budget::{Budget, Size},
    tree::{Layering, Node, Place, Problem, Value, key_below},
};
use granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use quorate_types::plain_text;
use std::{collections::BTreeMap, path::Path};

const DEPTH_MAX: usize = 32;

/// The longest key. Each problem repeats the keys that lead to it.
const KEY_BYTES_MAX: usize = 256;

const TOO_DEEP: &str = "it is nested more than 32 levels deep";

struct Builder<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The place of the last event.
    place: Place,
    anchors: BTreeMap<usize, Node>,
    budget: &'a mut Budget,
}

/// Returns the mapping that a file holds.
pub(crate) fn read(path: &Path, budget: &mut Budget) -> Result<Node, Problem> {
    parse(&budget.read(path)?, Place::of(path), budget)
}

pub(crate) fn parse(bytes: &[u8], file: Place, budget: &mut Budget) -> Result<Node, Problem> {
    let text = plain_text(bytes).map_err(|error| file.problem("", error))?;
    let parser = Parser::new_from_str(&text);
    let mut builder = Builder { parser, place: file.clone(), anchors: BTreeMap::new(), budget };
    let mut root = None;
    loop {
        match builder.next("")? {
            Event::StreamEnd { .. } => break,
            Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. } => {
            }
            event => {
                let node = builder.node(event, "", 0)?;
                // A `---` at the end of a file begins an empty document.
                if !matches!(node.value, Value::Null) && root.replace(node).is_some() {
                    let reason = "it has a second document; put that into a file of its own";
                    return Err(builder.place.problem("", reason));
                }
            }
        }
    }
    let root = root.filter(|root| matches!(root.value, Value::Map(_)));
    root.ok_or_else(|| file.problem("", "expected a mapping with the key `services`"))
}

impl<'a> Builder<'a> {
    fn next(&mut self, key: &str) -> Result<Event<'a>, Problem> {
        let next = self.parser.next_event();
        let next =
            next.ok_or_else(|| self.place.problem(key, "invalid YAML: it ends too early"))?;
        let (event, span) = next.map_err(|error| {
            // The rest would quote a character.
            let info = error.info();
            let reason = info.split(": `").next().unwrap_or_default();
            self.place.at(error.marker().line()).problem(key, format!("invalid YAML: {reason}"))
        })?;
        self.place.line = span.start.line();
        Ok(event)
    }

    /// Reads the node that begins with this event.
    fn node(&mut self, event: Event<'a>, key: &str, depth: usize) -> Result<Node, Problem> {
        let place = self.place.clone();
        let problem = |reason| place.problem(key, reason);
        if depth > DEPTH_MAX {
            return Err(place.problem("", TOO_DEEP));
        }
        let text = event.scalar().map_or("", |(text, _style)| text);
        self.budget.spend(Size::of_text(text)).map_err(problem)?;
        let mut is_plain = false;
        let (value, anchor, tag) = match event {
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, key, depth),
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let is_text = tag.as_ref().is_some_and(|tag| tag.is_yaml_core_schema_tag("str"));
                is_plain =
                    matches!(style, ScalarStyle::Plain { .. }) && !is_text && !value.contains('$');
                let is_null = is_plain && ["", "~", "null", "Null", "NULL"].contains(&&*value);
                (if is_null { Value::Null } else { Value::Text(value.into()) }, anchor_id, tag)
            }
            Event::SequenceStart { anchor_id, tag, .. } => (self.list(key, depth)?, anchor_id, tag),
            Event::MappingStart { anchor_id, tag, .. } => (self.map(key, depth)?, anchor_id, tag),
            _ => return Err(problem("invalid YAML: expected a value")),
        };
        let layering = layering_of(tag.as_deref()).map_err(problem)?;
        let node = Node { place: place.clone(), value, layering, is_plain };
        if anchor != 0 {
            self.anchors.insert(anchor, self.budget.copy(&node).map_err(problem)?);
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, key: &str, depth: usize) -> Result<Node, Problem> {
        let anchored = self.anchors.get(&anchor);
        let node = anchored.ok_or("an alias refers to the value that contains it");
        let node = node.and_then(|node| self.budget.copy(node));
        let node = node.map_err(|reason| self.place.problem(key, reason))?;
        if depth + height(&node) > DEPTH_MAX {
            return Err(self.place.problem("", TOO_DEEP));
        }
        Ok(node)
    }

    fn list(&mut self, key: &str, depth: usize) -> Result<Value, Problem> {
        let mut items = Vec::new();
        loop {
            match self.next(key)? {
                Event::SequenceEnd { .. } => return Ok(Value::List(items)),
                event => items.push(self.node(event, key, depth + 1)?),
            }
        }
    }

    fn map(&mut self, key: &str, depth: usize) -> Result<Value, Problem> {
        let mut own = BTreeMap::new();
        let mut merged = BTreeMap::new();
        loop {
            let event = self.next(key)?;
            let is_merge = match &event {
                Event::MappingEnd { .. } => break,
                Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } => value == "<<",
                _ => false,
            };
            let place = self.place.clone();
            let name = match self.node(event, key, depth + 1)?.value {
                Value::Text(name) if name.len() <= KEY_BYTES_MAX => name,
                _ => return Err(place.problem(key, "a key must be a text of at most 256 bytes")),
            };
            let below = key_below(key, &name);
            let event = self.next(&below)?;
            let child = Node { place: place.clone(), ..self.node(event, &below, depth + 1)? };
            if is_merge {
                merge_into(&mut merged, child).map_err(|reason| place.problem(&below, reason))?;
            } else if let Some(first) = own.insert(name, child) {
                let reason = format!("line {} has this key too; keep one", first.place.line);
                return Err(place.problem(&below, reason));
            }
        }
        merged.extend(own);
        Ok(Value::Map(merged))
    }
}

/// Takes the value of `<<`. Of several mappings, the first wins.
fn merge_into(merged: &mut BTreeMap<String, Node>, node: Node) -> Result<(), &'static str> {
    let sources = if let Value::List(items) = node.value { items } else { vec![node] };
    for source in sources {
        let Value::Map(children) = source.value else {
            return Err("expected a mapping, or a list of mappings");
        };
        for (name, child) in children {
            merged.entry(name).or_insert(child);
        }
    }
    Ok(())
}

fn height(node: &Node) -> usize {
    let highest = match &node.value {
        Value::Null | Value::Text(_) => None,
        Value::List(items) => items.iter().map(height).max(),
        Value::Map(children) => children.values().map(height).max(),
    };
    highest.map_or(0, |height| height + 1)
}

/// A password that begins with `!` looks like a tag, so the reason does not name it.
fn layering_of(tag: Option<&Tag>) -> Result<Layering, &'static str> {
    let Some(tag) = tag else { return Ok(Layering::Merge) };
    match tag.parts() {
        ("!", "reset") => Ok(Layering::Reset),
        ("!", "override") => Ok(Layering::Override),
        (_, "str" | "int" | "float" | "bool" | "null" | "seq" | "map")
            if tag.is_yaml_core_schema() =>
        {
            Ok(Layering::Merge)
        }
        _ => Err("the only tags are !reset and !override; quote a value that begins with `!`"),
    }
}

//! Builds a tree from YAML's events. It resolves aliases and `<<`, within limits.

use crate::tree::{Layering, Node, Place, Problem, Value, key_below};
use quorate_types::plain_text;
use std::{collections::BTreeMap, str::Chars};
use yaml_rust2::{
    parser::{Event, Parser, Tag},
    scanner::TScalarStyle,
};

/// The limits of a tree, once its aliases are expanded.
const SIZE_MAX: Size = Size { nodes: 100_000, bytes: 16 << 20 };
const DEPTH_MAX: usize = 32;

/// The longest key. Each problem repeats the keys that lead to it.
const KEY_BYTES_MAX: usize = 256;

const TOO_DEEP: &str = "it is nested more than 32 levels deep";

#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    bytes: usize,
}

struct Anchored {
    node: Node,
    size: Size,
}

struct Builder<'a> {
    parser: Parser<Chars<'a>>,
    /// The place of the last event.
    place: Place,
    anchors: BTreeMap<usize, Anchored>,
    size: Size,
}

/// Returns the mapping that a file holds.
pub(crate) fn parse(bytes: &[u8], file: Place) -> Result<Node, Problem> {
    let text = plain_text(bytes).map_err(|error| file.problem("", error))?;
    let parser = Parser::new_from_str(&text);
    let mut builder =
        Builder { parser, place: file.clone(), anchors: BTreeMap::new(), size: Size::default() };
    let mut root = None;
    loop {
        match builder.next("")? {
            Event::StreamEnd => break,
            Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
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

impl Builder<'_> {
    fn next(&mut self, key: &str) -> Result<Event, Problem> {
        let (event, marker) = self.parser.next_token().map_err(|error| {
            // The rest would quote a character.
            let reason = error.info().split(": `").next().unwrap_or_default();
            self.place.at(error.marker().line()).problem(key, format!("invalid YAML: {reason}"))
        })?;
        self.place.line = marker.line();
        Ok(event)
    }

    fn grow(&mut self, by: Size, key: &str) -> Result<(), Problem> {
        self.size = Size { nodes: self.size.nodes + by.nodes, bytes: self.size.bytes + by.bytes };
        if self.size.nodes > SIZE_MAX.nodes || self.size.bytes > SIZE_MAX.bytes {
            let reason = "with its aliases expanded, it has over 100,000 values or 16 MiB";
            return Err(self.place.problem(key, reason));
        }
        Ok(())
    }

    /// Reads the node that begins with this event.
    fn node(&mut self, event: Event, key: &str, depth: usize) -> Result<Node, Problem> {
        let place = self.place.clone();
        let before = self.size;
        if depth > DEPTH_MAX {
            return Err(place.problem("", TOO_DEEP));
        }
        self.grow(Size { nodes: 1, bytes: 0 }, key)?;
        let (value, anchor, tag) = match event {
            Event::Alias(anchor) => return self.alias(anchor, key, depth),
            Event::Scalar(text, style, anchor, tag) => {
                self.grow(Size { nodes: 0, bytes: text.len() }, key)?;
                let is_plain = style == TScalarStyle::Plain && !tag.as_ref().is_some_and(is_string);
                let is_null = is_plain && ["", "~", "null", "Null", "NULL"].contains(&&*text);
                (if is_null { Value::Null } else { Value::Text(text) }, anchor, tag)
            }
            Event::SequenceStart(anchor, tag) => (self.list(key, depth)?, anchor, tag),
            Event::MappingStart(anchor, tag) => (self.map(key, depth)?, anchor, tag),
            _ => return Err(place.problem(key, "invalid YAML: expected a value")),
        };
        let layering = layering_of(tag.as_ref()).map_err(|reason| place.problem(key, reason))?;
        let node = Node { place, value, layering };
        if anchor != 0 {
            let Size { nodes, bytes } = self.size;
            let size = Size { nodes: nodes - before.nodes, bytes: bytes - before.bytes };
            self.anchors.insert(anchor, Anchored { node: node.clone(), size });
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, key: &str, depth: usize) -> Result<Node, Problem> {
        let Some(size) = self.anchors.get(&anchor).map(|anchored| anchored.size) else {
            return Err(self.place.problem(key, "an alias refers to the value that contains it"));
        };
        self.grow(size, key)?;
        let node = self.anchors[&anchor].node.clone();
        if depth + height(&node) > DEPTH_MAX {
            return Err(self.place.problem("", TOO_DEEP));
        }
        Ok(node)
    }

    fn list(&mut self, key: &str, depth: usize) -> Result<Value, Problem> {
        let mut items = Vec::new();
        loop {
            match self.next(key)? {
                Event::SequenceEnd => return Ok(Value::List(items)),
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
                Event::MappingEnd => break,
                Event::Scalar(name, TScalarStyle::Plain, ..) => name == "<<",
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

fn is_standard(tag: &Tag) -> bool {
    tag.handle == "tag:yaml.org,2002:"
}

fn is_string(tag: &Tag) -> bool {
    is_standard(tag) && tag.suffix == "str"
}

/// A password that begins with `!` looks like a tag, so the reason does not name it.
fn layering_of(tag: Option<&Tag>) -> Result<Layering, &'static str> {
    let Some(tag) = tag else { return Ok(Layering::Merge) };
    match (tag.handle.as_str(), tag.suffix.as_str()) {
        ("!", "reset") => Ok(Layering::Reset),
        ("!", "override") => Ok(Layering::Override),
        (_, "str" | "int" | "float" | "bool" | "null" | "seq" | "map") if is_standard(tag) => {
            Ok(Layering::Merge)
        }
        _ => Err("the only tags are !reset and !override; quote a value that begins with `!`"),
    }
}

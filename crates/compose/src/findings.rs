//! The doctor's file, `NAME.quorate.yaml`. It lies below the user's files, whose values win.

use crate::{
    Error,
    keys::OWN,
    merge,
    tree::{Node, Place, Value},
};
use std::{collections::BTreeMap, fmt, fmt::Write as _, path::PathBuf};

const HEADING: &str = "# `quorate doctor determinism` has written this file, and will replace it.\n\
    # Put your own settings into your Compose file, whose values win.\n";

/// The value of a key below `x-quorate`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Finding {
    /// One that the user's replaces.
    One(String),
    /// Items to which the user's are added. Each has one word, or several.
    Many(Vec<Vec<String>>),
}

/// Values by their service, which is `None` at the top, and their key.
pub type Findings = BTreeMap<(Option<String>, String), Finding>;

/// That file, which need not exist, and the user's own.
#[derive(Clone)]
pub struct FindingsFile {
    /// Where it is.
    pub path: PathBuf,
    pub(crate) earlier: Option<Node>,
    pub(crate) own: Node,
}

/// Shows no value.
impl fmt::Debug for FindingsFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("FindingsFile").field("path", &self.path).finish_non_exhaustive()
    }
}

fn service_in<'a>(root: &'a Node, name: &str) -> Option<(&'a String, &'a Node)> {
    root.get("services")?.children().find(|(written, _node)| written.eq_ignore_ascii_case(name))
}

fn value_in<'a>(root: &'a Node, (service, key): &(Option<String>, String)) -> Option<&'a Node> {
    let owner = match service {
        Some(name) => service_in(root, name)?.1,
        None => root,
    };
    owner.get(OWN)?.get(key)
}

/// Quotes a text for YAML, and keeps it from interpolation.
fn quote(text: &str) -> String {
    serde_json::Value::from(text.replace('$', "$$")).to_string()
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let item = |words: &Vec<String>| match &words[..] {
            [word] => quote(word),
            _ => format!("[{}]", Vec::from_iter(words.iter().map(|it| quote(it))).join(", ")),
        };
        match self {
            Self::One(text) => out.write_str(&quote(text)),
            Self::Many(items) => {
                write!(out, "[{}]", Vec::from_iter(items.iter().map(item)).join(", "))
            }
        }
    }
}

impl FindingsFile {
    /// Returns the user's files, laid over the findings for the services that those still have.
    pub(crate) fn merged(&self) -> Node {
        let Some(mut root) = self.earlier.clone() else { return self.own.clone() };
        for (_key, services) in root.children_mut().filter(|(key, _node)| *key == "services") {
            if let Value::Map(all) = &mut services.value {
                all.retain(|name, _| {
                    self.own.get("services").is_some_and(|it| it.get(name).is_some())
                });
            }
        }
        // Otherwise a user's single value would replace a list.
        let mut own = self.own.clone();
        make_lists(&mut own, &root);
        merge::lay_over(&mut root, own, &[]);
        root
    }

    /// Writes the settings that the doctor has ended with, unless the user's files have them.
    ///
    /// # Errors
    /// If the doctor had to change a value that those files have, or the file cannot be written.
    pub fn write(&self, started: &Findings, ended: &Findings) -> Result<(), Error> {
        let mut problems = Vec::new();
        let mut written = self.earlier_volumes();
        for (name, found) in ended {
            match (found, value_in(&self.own, name)) {
                (Finding::One(_), Some(_own)) if started.get(name) == Some(found) => {}
                (Finding::One(_), Some(own)) => problems.push(own.place.problem(
                    &format!("{OWN}.{}", name.1),
                    format!("the service needs {found}; set that, or remove this key"),
                )),
                (Finding::One(_), None) => _ = written.insert(name.clone(), found.clone()),
                (Finding::Many(items), own) => {
                    let own = own.map(Node::texts).unwrap_or_default();
                    let mut all = items.clone();
                    all.retain(|item| !own.chunks(item.len().max(1)).any(|it| it == item));
                    if let Some(Finding::Many(earlier)) = written.remove(name) {
                        all.splice(..0, earlier);
                    }
                    written.extend((!all.is_empty()).then(|| (name.clone(), Finding::Many(all))));
                }
            }
        }
        if let Err(error) = quorate_system::files::write(&self.path, self.text_of(&written)) {
            problems.push(Place::of(&self.path).problem("", error));
        }
        if problems.is_empty() { Ok(()) } else { Err(Error::Problems(problems)) }
    }

    /// The doctor sees these as part of the application, so it finds none of them again.
    fn earlier_volumes(&self) -> Findings {
        let services = self.earlier.iter().filter_map(|root| root.get("services"));
        let volumes = services.flat_map(Node::children).filter_map(|(name, service)| {
            let paths = service.get(OWN)?.get("volume")?.texts().into_iter().map(|path| vec![path]);
            let key = (Some(name.to_ascii_lowercase()), "volume".to_owned());
            Some((key, Finding::Many(paths.collect())))
        });
        volumes.collect()
    }

    fn text_of(&self, findings: &Findings) -> String {
        let mut top = String::new();
        let mut services = BTreeMap::<&String, String>::new();
        for ((service, key), value) in findings {
            // Writing to a text cannot fail.
            let _ = match service.as_ref().map(|name| service_in(&self.own, name)) {
                None => writeln!(top, "  {key}: {value}"),
                Some(Some((name, _node))) => {
                    writeln!(services.entry(name).or_default(), "      {key}: {value}")
                }
                Some(None) => Ok(()),
            };
        }
        let of_service =
            |(name, keys): (&&String, &String)| format!("  {name:?}:\n    {OWN}:\n{keys}");
        let services = String::from_iter(services.iter().map(of_service));
        format!("{HEADING}{OWN}:\n{top}services:\n{services}")
    }
}

/// Turns each scalar into a list, if `other` has a list there.
fn make_lists(node: &mut Node, other: &Node) {
    if node.text().is_some() && matches!(other.value, Value::List(_)) {
        node.value = Value::List(vec![node.clone()]);
    }
    for (name, child) in node.children_mut() {
        other.get(name).into_iter().for_each(|other| make_lists(child, other));
    }
}

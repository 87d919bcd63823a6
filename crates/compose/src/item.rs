//! Reads typed values from a tree. Whatever does not fit goes into a report, and reading goes on.

use crate::{
    Caller, Error,
    tree::{Node, Problem, Value, key_below},
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

/// A file with more has another fault, such as being no Compose file.
pub(crate) const PROBLEMS_MAX: usize = 100;

/// How often values may be looked at. Many keys can refer to one large value.
const VISITS_MAX: usize = 400_000;

/// All problems and notes so far.
#[derive(Default)]
pub(crate) struct Report {
    problems: RefCell<Vec<Problem>>,
    /// Each sentence, with what it holds for.
    notes: RefCell<BTreeMap<&'static str, BTreeSet<String>>>,
    visits: Cell<usize>,
}

impl Report {
    pub(crate) fn item<'a>(&'a self, node: &'a Node) -> Item<'a> {
        Item { node, key: String::new(), report: self }
    }

    pub(crate) fn add(&self, problem: Problem) {
        let mut problems = self.problems.borrow_mut();
        if problems.len() < PROBLEMS_MAX && !problems.contains(&problem) {
            problems.push(problem);
        }
    }

    pub(crate) fn add_all(&self, other: Self) {
        other.problems.into_inner().into_iter().for_each(|problem| self.add(problem));
    }

    /// Whether it takes no further problems, so that reading on is of no use.
    pub(crate) fn is_full(&self) -> bool {
        self.count() >= PROBLEMS_MAX
    }

    pub(crate) fn note(&self, sentence: &'static str, subject: impl ToString) {
        self.notes.borrow_mut().entry(sentence).or_default().insert(subject.to_string());
    }

    /// Prints the notes, and returns the problems.
    pub(crate) fn finish(self, caller: &dyn Caller) -> Result<(), Error> {
        for (sentence, subjects) in self.notes.take() {
            let subjects = Vec::from_iter(subjects).join(", ");
            caller.note(&format!("{sentence}: {}", subjects.replace(char::is_control, "?")));
        }
        self.into_problems()
    }

    /// Returns how many problems it has.
    pub(crate) fn count(&self) -> usize {
        self.problems.borrow().len()
    }

    pub(crate) fn into_problems(self) -> Result<(), Error> {
        self.sorted_problems().map_err(Error::Problems)
    }

    pub(crate) fn sorted_problems(self) -> Result<(), Vec<Problem>> {
        let mut problems = self.problems.into_inner();
        problems.sort_by_key(|problem| (problem.place.file.clone(), problem.place.line));
        if problems.is_empty() { Ok(()) } else { Err(problems) }
    }
}

/// A node, with the keys that lead to it.
#[derive(Clone)]
pub(crate) struct Item<'a> {
    pub(crate) node: &'a Node,
    pub(crate) key: String,
    pub(crate) report: &'a Report,
}

impl<'a> Item<'a> {
    pub(crate) fn refuse(&self, reason: impl ToString) {
        self.report.add(self.node.place.problem(&self.key, reason));
    }

    /// Returns the value, or else reports the reason.
    pub(crate) fn accept<T>(&self, result: Result<T, impl ToString>) -> Option<T> {
        result.map_err(|reason| self.refuse(reason)).ok()
    }

    fn child(&self, name: &str, node: &'a Node) -> Self {
        Self { node, key: key_below(&self.key, name), report: self.report }
    }

    pub(crate) fn child_of(&self, name: &str) -> Option<Self> {
        Some(self.child(name, self.node.get(name)?))
    }

    /// Returns the child under a key, unless it is null.
    pub(crate) fn get(&self, name: &str) -> Option<Self> {
        self.child_of(name).filter(|child| !matches!(child.node.value, Value::Null))
    }

    /// Whether it holds nothing, so that it changes nothing.
    pub(crate) fn is_empty(&self) -> bool {
        match &self.node.value {
            Value::Null => true,
            Value::Text(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Map(children) => children.is_empty(),
        }
    }

    /// Returns whether so many more values may be looked at.
    fn visit(&self, count: usize) -> bool {
        let before = self.report.visits.replace(self.report.visits.get() + count);
        if (before..before + count).contains(&VISITS_MAX) {
            self.refuse("with all that its keys refer to, there are over 400,000 values");
        }
        before + count <= VISITS_MAX && !self.report.is_full()
    }

    /// Returns the children of a mapping.
    pub(crate) fn entries(&self) -> Vec<(&'a str, Self)> {
        if !self.is_empty() && !matches!(self.node.value, Value::Map(_)) {
            self.refuse("expected keys with values");
        }
        if !matches!(&self.node.value, Value::Map(children) if self.visit(children.len())) {
            return Vec::new();
        }
        self.node.children().map(|(name, node)| (name.as_str(), self.child(name, node))).collect()
    }

    /// Like [`Self::entries`], for the child under a key.
    pub(crate) fn entries_of(&self, name: &str) -> Vec<(&'a str, Self)> {
        self.get(name).map(|child| child.entries()).unwrap_or_default()
    }

    /// Returns the items of the list under a key.
    pub(crate) fn items_of(&self, name: &str) -> Vec<Self> {
        let Some(list) = self.get(name).filter(|list| !list.is_empty()) else { return Vec::new() };
        let Value::List(items) = &list.node.value else {
            list.refuse("expected a list");
            return Vec::new();
        };
        let count = if list.visit(items.len()) { items.len() } else { 0 };
        items[..count].iter().map(|node| Self { node, ..list.clone() }).collect()
    }

    pub(crate) fn text(&self) -> Option<&'a str> {
        self.accept(self.node.text().ok_or("expected a text"))
    }

    /// Returns the text under a key, unless it is empty.
    pub(crate) fn text_of(&self, name: &str) -> Option<&'a str> {
        self.get(name)?.text().filter(|text| !text.is_empty())
    }

    /// Like [`Self::text_of`], for a key that it must have.
    pub(crate) fn required(&self, name: &str) -> Option<&'a str> {
        self.accept(self.text_of(name).ok_or_else(|| format!("it needs `{name}`")))
    }

    /// Returns one text, or those of nested lists.
    pub(crate) fn texts(&self) -> Vec<String> {
        match &self.node.value {
            Value::List(items) => {
                items.iter().flat_map(|node| Self { node, ..self.clone() }.texts()).collect()
            }
            _ => self.text().map(str::to_owned).into_iter().collect(),
        }
    }

    pub(crate) fn flag_of(&self, name: &str) -> Option<bool> {
        let flag = self.get(name)?;
        match flag.node.text().unwrap_or_default().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Some(true),
            "false" | "no" | "off" | "n" => Some(false),
            _ => flag.accept(Err("expected true or false")),
        }
    }
}

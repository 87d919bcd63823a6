//! Gives a service the variables of its `environment` and its `env_file`.

use crate::{
    item::Item,
    sources::ProjectFolder,
    tree::Value,
    variables::{Values, Variables},
};
use regex::Regex;
use std::{collections::BTreeSet, sync::LazyLock};

const REWRITTEN: &str = "these variables stay as written, but Docker would write the number or \
    date differently, so quote them";

/// What Docker takes for a number or a date, once the underscores are removed.
static TYPED: LazyLock<Regex> = LazyLock::new(|| {
    let whole = "0[xX][0-9a-fA-F]+|0[oO][0-7]+|0[bB][01]+";
    let decimal = r"(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]{1,3})?";
    let date = "[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}([Tt ][0-9]{1,2}:.*)?";
    Regex::new(&format!("^([-+]?({whole}|{decimal})|{date})$")).expect("it is a constant")
});

/// `environment` wins over `env_file`, whose later files win, and can use all of those.
pub(crate) fn read(
    service: &Item<'_>,
    folder: &ProjectFolder,
    variables: &mut Variables,
) -> Values {
    let mut own = Values::new();
    let mut unset = Vec::new();
    for (name, item) in service.entries_of("environment") {
        let value = match item.node.value {
            Value::Null => item.accept(variables.get(name)).flatten(),
            _ => read_value(name, &item),
        };
        match value {
            Some(value) => _ = own.insert(name.to_owned(), value),
            None => unset.push(name),
        }
    }
    let mut all = Values::new();
    let mut paths = BTreeSet::new();
    for file in service.items_of("env_file") {
        file.check_keys("path required format");
        file.allow_only("format", "raw", "the only format is raw");
        let Some(written) = file.required("path") else { continue };
        let path = folder.normalise(written);
        let real = folder.path_of(&path);
        // Docker reads a file once, where it is first named.
        if !paths.insert(path.clone()) || file.flag_of("required") == Some(false) && !real.exists()
        {
            continue;
        }
        let Some(_real) = file.accept(folder.check_inside(&path)) else { continue };
        let is_raw = file.text_of("format").is_some();
        if let Err(problem) = variables.read_file((&real, is_raw), &own, &mut all) {
            file.report.add(problem);
        }
        if variables.budget.is_spent() {
            break;
        }
    }
    unset.into_iter().for_each(|name| _ = all.remove(name));
    all.extend(own);
    all
}

/// A number stays as it is written, because it may be a password.
fn read_value(name: &str, item: &Item<'_>) -> Option<String> {
    let text = item.text()?;
    if item.node.is_plain && ["True", "TRUE", "False", "FALSE"].contains(&text) {
        return Some(text.to_ascii_lowercase());
    }
    if item.node.is_plain && is_rewritten(text) {
        item.report.note(REWRITTEN, name);
    }
    Some(text.to_owned())
}

fn is_rewritten(text: &str) -> bool {
    let is_whole = text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
    // Outside this range, Docker writes an exponent.
    let is_short = |number: f64| (1e-4..1e6).contains(&number.abs()) && number.to_string() == text;
    text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first))
        && !is_whole
        && !text.parse().is_ok_and(is_short)
        && TYPED.is_match(&text.replace('_', ""))
}

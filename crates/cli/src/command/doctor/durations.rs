//! Finds durations that differ between two responses, and the body rules that remove them.

use quorate_version::BodyRule;
use regex::bytes::{Match, Regex, RegexBuilder};
use serde_json::Value;
use std::{collections::BTreeSet, sync::LazyLock};

const PATTERN: &str = "[0-9][0-9.,]* ?(?:ns|µs|us|ms|(?:milli)?seconds|secs?|s)";

const NUMBER: &str = r"[0-9]+(?:\.[0-9]+)?(?:[eE]-[0-9]+)?";

/// Parts of the names of JSON members and headers that hold a duration.
const NAMES: [&str; 12] = [
    "duration",
    "elapsed",
    "took",
    "latency",
    "timing",
    "runtime",
    "responsetime",
    "processingtime",
    "querytime",
    "uptime",
    "cputime",
    "walltime",
];

/// How much of the text before a duration a rule names, and how much makes it safe for all routes.
const CONTEXT_BYTES_MAX: usize = 24;
const CONTEXT_BYTES_MIN: usize = 6;

fn find(text: &[u8]) -> impl Iterator<Item = Match<'_>> {
    static DURATION: LazyLock<Option<Regex>> =
        LazyLock::new(|| RegexBuilder::new(&format!(r"\b{PATTERN}\b")).unicode(false).build().ok());
    DURATION.iter().flat_map(|it| it.find_iter(text))
}

/// Finds the numbers without a unit that follow a duration's name. Each comes with that name and
/// what separates the two.
fn find_named(text: &[u8]) -> impl Iterator<Item = (&str, Match<'_>)> {
    static NAMED: LazyLock<Option<Regex>> = LazyLock::new(|| {
        let pattern = format!(r#"([A-Za-z_-]+[\\"']* ?[:=] ?[\\"']*)({NUMBER})"#);
        RegexBuilder::new(&pattern).unicode(false).build().ok()
    });
    let with_unit: BTreeSet<_> = find(text).map(|it| it.start()).collect();
    NAMED.iter().flat_map(|it| it.captures_iter(text)).filter_map(move |found| {
        let (name, number) = (str::from_utf8(found.get(1)?.as_bytes()).ok()?, found.get(2)?);
        (is_name(name) && !with_unit.contains(&number.start())).then_some((name, number))
    })
}

/// Whether the byte at this offset belongs to a duration, or ends one that is longer elsewhere.
pub(super) fn is_at(text: &[u8], offset: usize) -> bool {
    find(text).any(|it| it.range().contains(&offset))
        || find_named(text).any(|(_, it)| (it.start()..=it.end()).contains(&offset))
}

/// Whether a header, or the path of a JSON value, is named like a duration.
pub(super) fn is_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['-', '_'], "");
    NAMES.iter().any(|it| name.contains(it))
}

pub(super) fn is_value(path: &str, value: &Value) -> bool {
    match value {
        Value::String(text) if text.parse::<f64>().is_ok() => is_name(path),
        Value::String(text) => find(text.as_bytes()).any(|it| it.len() == text.len()),
        value => value.is_number() && is_name(path),
    }
}

/// Adds rules for the durations that differ in two bodies for this path.
pub(super) fn add_rules(path: &str, a: &[u8], b: &[u8], rules: &mut Vec<BodyRule>) {
    if let (Ok(a), Ok(b)) = (serde_json::from_slice(a), serde_json::from_slice(b)) {
        return add_json_rules(path, "", (&a, &b), rules);
    }
    for ((name, ours), (other_name, theirs)) in find_named(a).zip(find_named(b)) {
        if name == other_name && ours.as_bytes() != theirs.as_bytes() {
            let text = Some(format!("{}({NUMBER})", regex::escape(name)));
            add(BodyRule { route: "/*".to_owned(), text, json: None, with: "0".to_owned() }, rules);
        }
    }
    let mut previous_end = 0;
    for (ours, theirs) in find(a).zip(find(b)) {
        let before = &a[std::mem::replace(&mut previous_end, ours.end())..ours.start()];
        let is_fixed = |it: &&u8| matches!(it, b' '..=b'~') && !it.is_ascii_digit();
        let length = before.iter().rev().take(CONTEXT_BYTES_MAX).take_while(is_fixed).count();
        let context = before[before.len() - length..].trim_ascii_start();
        if ours.as_bytes() != theirs.as_bytes() && b[..theirs.start()].ends_with(context) {
            let route = if context.len() < CONTEXT_BYTES_MIN { path } else { "/*" }.to_owned();
            let text =
                format!(r"{}({PATTERN})\b", regex::escape(&String::from_utf8_lossy(context)));
            add(BodyRule { route, text: Some(text), json: None, with: "0ms".to_owned() }, rules);
        }
    }
}

fn add_json_rules(path: &str, pointer: &str, values: (&Value, &Value), rules: &mut Vec<BodyRule>) {
    match values {
        (Value::Object(a), Value::Object(b)) => {
            for (name, pair) in a.iter().filter_map(|(name, a)| Some((name, (a, b.get(name)?)))) {
                let name = name.replace('~', "~0").replace('/', "~1");
                add_json_rules(path, &format!("{pointer}/{name}"), pair, rules);
            }
        }
        (Value::Array(a), Value::Array(b)) => {
            let pointer = format!("{pointer}/*");
            a.iter().zip(b).for_each(|pair| add_json_rules(path, &pointer, pair, rules));
        }
        (a, b) if a != b && !pointer.is_empty() && is_value(pointer, a) && is_value(pointer, b) => {
            let with = String::from(match a.as_str().map(str::parse::<f64>) {
                None => "0",
                Some(Ok(_)) => "\"0\"",
                Some(Err(_)) => "\"0ms\"",
            });
            // In an object of timings, the others may have been equal only by chance.
            let timings = pointer.rsplit_once('/').filter(|it| it.0.contains("timing"));
            let json = timings.map_or(pointer.to_owned(), |it| format!("{}/*", it.0));
            add(BodyRule { route: path.to_owned(), text: None, json: Some(json), with }, rules);
        }
        _ => {}
    }
}

/// Adds a rule, or widens the route of an equal one.
pub(super) fn add(rule: BodyRule, rules: &mut Vec<BodyRule>) {
    match rules.iter_mut().find(|it| (&it.text, &it.json) == (&rule.text, &rule.json)) {
        Some(known) if known.route != rule.route => {
            let parts = known.route.split_inclusive('/').zip(rule.route.split_inclusive('/'));
            known.route = parts.take_while(|(a, b)| a == b).map(|it| it.0).chain(["*"]).collect();
        }
        Some(_) => {}
        None => rules.push(rule),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_version::BodyRules;

    #[test]
    fn the_rules_remove_durations_and_no_other_difference() {
        for (a, b, agrees) in [
            ("Page: <b>3ms</b> Query (a): 900µs", "Page: <b>12ms</b> Query (a): 1.1ms", true),
            (r#"[{"took":3,"a/b":"1.5 s"}]"#, r#"[{"took":4,"a/b":"2 s"}]"#, true),
            (r#"f({"cputime":"0.01"}) took=9 ms"#, r#"f({"cputime":"0.2"}) took=1 s"#, true),
            (r#"{"walltime":"0.01"}"#, r#"{"walltime":"0.02"}"#, true),
            ("f({price: 3, took: 1})", "f({price: 4, took: 1})", false),
            (r#"{"price":3}"#, r#"{"price":4}"#, false),
            ("3 shoes, token a1s", "4 shoes, token a2s", false),
        ] {
            let mut rules = Vec::new();
            ["/a/1", "/a/2"]
                .iter()
                .for_each(|it| add_rules(it, a.as_bytes(), b.as_bytes(), &mut rules));
            let [a, b] = [a, b].map(|it| BodyRules::new(&rules).unwrap().apply("/a/3", it.into()));
            assert_eq!((a == b, rules.is_empty()), (agrees, !agrees), "{rules:?}");
        }
    }
}

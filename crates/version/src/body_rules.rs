//! Replaces short parts of response bodies that instances cannot agree on, such as a duration.
//!
//! The rules belong to a program's version. Proofs cover the body after the replacement.

use crate::{json::find_scalars, route, text::quote_for_shell};
use bytes::Bytes;
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use std::{fmt, ops::Range, sync::Arc};

const RULES_MAX: usize = 16;

/// The longest value that is replaced, and the longest replacement. More could hide content.
const VALUE_BYTES_MAX: usize = 64;

const PATTERN_BYTES_MAX: usize = 500;

/// How many matches of a regular expression are replaced. Each search may read the whole body.
const MATCHES_MAX: usize = 256;

/// One replacement.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BodyRule {
    /// A path, or the start of paths and a final `*`.
    pub route: String,
    /// A regular expression, whose first group is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Instead of `text`: a JSON pointer, in which `*` stands for any member or element.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub json: Option<String>,
    /// The replacement.
    pub with: String,
}

impl BodyRule {
    /// Returns the rule as the arguments of a command.
    #[must_use]
    pub fn arguments(&self) -> [&str; 4] {
        let option = if self.json.is_some() { "--replace-json" } else { "--replace-text" };
        let pattern = self.json.as_deref().or(self.text.as_deref()).unwrap_or_default();
        [option, &self.route, pattern, &self.with]
    }

    fn compile(&self) -> Result<Finder, String> {
        route::check(&self.route)?;
        if self.with.len() > VALUE_BYTES_MAX
            || self.arguments().iter().any(|it| it.len() > PATTERN_BYTES_MAX)
        {
            return Err(format!(
                "the replacement may have {VALUE_BYTES_MAX} bytes, other parts {PATTERN_BYTES_MAX}"
            ));
        }
        match (&self.text, self.json.as_ref().map(|it| it.strip_prefix('/'))) {
            (Some(pattern), None) => {
                // Unicode's classes change between releases, and logs replay through these rules.
                let regex = RegexBuilder::new(pattern).unicode(false).size_limit(1 << 20).build();
                let regex =
                    Some(regex.map_err(|it| it.to_string())?).filter(|it| it.captures_len() > 1);
                regex.map(Finder::Text).ok_or("put the part to replace in parentheses".to_owned())
            }
            (None, Some(Some(pointer))) => {
                serde_json::from_str::<IgnoredAny>(&self.with)
                    .map_err(|_| "the replacement must be JSON, such as 0 or \"text\"")?;
                let names = pointer.split('/').map(|it| it.replace("~1", "/").replace("~0", "~"));
                Ok(Finder::Json(names.collect()))
            }
            (None, Some(None)) => Err("a JSON pointer begins with a slash".to_owned()),
            _ => Err("a rule needs either `text` or `json`".to_owned()),
        }
    }
}

impl fmt::Display for BodyRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.arguments().map(quote_for_shell).join(" "))
    }
}

#[derive(Debug)]
enum Finder {
    Text(Regex),
    Json(Vec<String>),
}

impl Finder {
    fn find(&self, body: &[u8]) -> Vec<Range<usize>> {
        match self {
            Self::Json(path) => find_scalars(body, path).unwrap_or_default(),
            Self::Text(regex) => {
                let matches = regex.captures_iter(body).take(MATCHES_MAX);
                matches.filter_map(|it| Some(it.get(1)?.range())).collect()
            }
        }
    }
}

/// The checked rules of one version. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct BodyRules(Arc<[(BodyRule, Finder)]>);

impl BodyRules {
    /// Checks and compiles rules. The error names the invalid one.
    pub fn new(rules: &[BodyRule]) -> Result<Self, String> {
        if rules.len() > RULES_MAX {
            return Err(format!("a version may have at most {RULES_MAX} body rules"));
        }
        let compile =
            |it: &BodyRule| Ok((it.clone(), it.compile().map_err(|why| format!("{it}: {why}"))?));
        rules.iter().map(compile).collect::<Result<_, _>>().map(Self)
    }

    /// Whether a rule applies to responses on this path.
    pub fn covers(&self, path: &str) -> bool {
        self.0.iter().any(|it| route::covers(&it.0.route, path))
    }

    /// Applies the rules for a path, in their order.
    #[must_use]
    pub fn apply(&self, path: &str, body: Bytes) -> Bytes {
        self.0.iter().filter(|it| route::covers(&it.0.route, path)).fold(
            body,
            |body, (rule, finder)| {
                let mut parts = Vec::new();
                let mut copied = 0;
                for found in finder.find(&body).into_iter().filter(|it| it.len() <= VALUE_BYTES_MAX)
                {
                    parts.extend([&body[copied..found.start], rule.with.as_bytes()]);
                    copied = found.end;
                }
                parts.push(&body[copied..]);
                if parts.len() == 1 { body } else { parts.concat().into() }
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(route: &str, pattern: &str, with: &str) -> Result<BodyRules, String> {
        let is_json = pattern.starts_with('/');
        let pattern = Some(pattern.to_owned());
        let (text, json) = if is_json { (None, pattern) } else { (pattern, None) };
        BodyRules::new(&[BodyRule { route: route.into(), text, json, with: with.into() }])
    }

    #[test]
    fn only_short_matches_on_the_route_are_replaced() {
        let rules = rules("/a/*", r"(\d+)µs", "$1").unwrap();
        let long = "7".repeat(65);
        let body = Bytes::from(format!("12µs {long}µs 3µs"));
        assert_eq!(rules.apply("/a/b", body.clone()), format!("$1µs {long}µs $1µs"));
        assert_eq!(rules.apply("/ab", body.clone()), body);
    }

    #[test]
    fn a_pointer_replaces_scalars_and_keeps_every_other_byte() {
        let rules = rules("/", "/a~1b/*/t", "0").unwrap();
        let body = r#"{"t": 1.50, "a/b": [{"t" : 77}, [], {"t": [1]}, {"x": "}", "\u0074":77 }]}"#;
        assert_eq!(rules.apply("/", body.into()), body.replace("77", "0"));
        for end in 0..body.len() {
            assert_eq!(rules.apply("/", body[..end].into()), body[..end]);
        }
    }

    #[test]
    fn an_invalid_rule_is_refused_with_its_cause() {
        for (route, pattern, with, cause) in [
            ("a", "(a)", "0", "route"),
            ("/", "a", "0", "parentheses"),
            ("/", "(a", "0", "unclosed"),
            ("/", "/a", "none", "must be JSON"),
            ("/", "(a)", &"0".repeat(65), "64 bytes"),
        ] {
            assert!(rules(route, pattern, with).unwrap_err().contains(cause), "{cause}");
        }
    }
}

//! `quorate explain NAME`: explains an error code, a key of the configuration, or a metric.

/// Builds a slice of `(code, explanation)` pairs.
macro_rules! table {
    ($($code:literal: $explanation:literal;)*) => { &[$(($code, $explanation)),*] };
}

mod codes;
mod entries;
mod tiers;

use crate::{Console, Exit, Failure};
use entries::Entry;
use std::collections::BTreeMap;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate explain not-in-log\n  \
    quorate explain --output json certify-timeout\n  \
    quorate explain log.keep_days\n  \
    quorate explain '[limits]' # a whole table of quorate.toml\n  \
    quorate explain quorate_ready\n  \
    quorate explain            # all codes")]
pub(crate) struct Explain {
    /// An error code, a key or table of quorate.toml, or a metric. Without it, list all codes
    name: Option<String>,
    /// List all keys of quorate.toml, with their defaults
    #[arg(long, conflicts_with_all = ["name", "metrics"])]
    keys: bool,
    /// List all metrics of replicas and sequencers
    #[arg(long, conflicts_with = "name")]
    metrics: bool,
}

/// The explanation of a code. Gateways and replicas have their own tables, and a code that is in
/// several tables has one paragraph from each.
struct Explanation {
    name: &'static str,
    status: Option<u16>,
    paragraphs: Vec<&'static str>,
}

impl Explain {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self.name {
            Some(name) => explain(&name, console)?,
            None if self.keys => print_entries(&entries::keys(), console),
            None if self.metrics => print_entries(&entries::metrics(), console),
            None => list_codes(console),
        }
        Ok(Exit::Done)
    }
}

fn list_codes(console: &Console) {
    for code in explanations() {
        console.result(&code.json(), format_args!("{:<28} {}", code.name, code.summary()));
    }
}

/// Prints the code with this name, or else the keys or metrics that have it. `listen` is both a
/// code and a table, so a table may be written as `[listen]`.
fn explain(name: &str, console: &Console) -> Result<(), Failure> {
    let name = name.trim();
    let name = name.strip_prefix("error[").map_or(name, |code| code.trim_end_matches(']'));
    let codes = explanations();
    if let Some(code) = codes.iter().find(|code| code.name == name) {
        let status = code.status.map_or_else(String::new, |it| format!(" (status {it})"));
        let text = wrap(&code.paragraphs.join("\n\n"), 88);
        console.result(&code.json(), format_args!("{name}{status}\n\n{text}"));
        return Ok(());
    }
    let entries = entries::named(name.trim_matches(['[', ']']));
    if entries.is_empty() {
        let closest = nearest(name, &codes).map(|it| format!("`{it}` is the closest match; "));
        let lists = "`quorate explain` lists all codes; --keys and --metrics list the others";
        let message = format!("there is no error code, key or metric `{name}`");
        let hint = closest.unwrap_or_default() + lists;
        return Err(Failure::usage("code-unknown", message).hint(hint));
    }
    print_entries(&entries, console);
    Ok(())
}

fn print_entries(entries: &[Entry], console: &Console) {
    for Entry { name, facts, meaning, json } in entries {
        let text = wrap(meaning, 84).replace('\n', "\n    ");
        console.result(json, format_args!("{name} ({facts})\n    {text}"));
    }
}

impl Explanation {
    fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "code": self.name,
            "status": self.status,
            "explanation": self.paragraphs.join("\n\n"),
        })
    }

    /// Returns the first sentence.
    fn summary(&self) -> &'static str {
        let first = self.paragraphs.first().copied().unwrap_or_default();
        first.find(". ").map_or(first, |end| &first[..=end])
    }
}

fn explanations() -> Vec<Explanation> {
    let mut all = BTreeMap::new();
    let empty = |name| Explanation { name, status: None, paragraphs: Vec::new() };
    for code in quorate_gateway::codes::ALL {
        let explanation = all.entry(code.name).or_insert(empty(code.name));
        explanation.status = Some(code.status);
        explanation.paragraphs.push(code.explanation);
    }
    let tables = [
        codes::ALL,
        tiers::ALL,
        #[cfg(target_os = "linux")]
        quorate_node::codes::EXPLANATIONS,
    ];
    for &(name, text) in tables.into_iter().flatten() {
        all.entry(name).or_insert(empty(name)).paragraphs.push(text);
    }
    all.into_values().collect()
}

/// Returns the code, key or metric with the smallest edit distance, if it is close.
fn nearest(name: &str, codes: &[Explanation]) -> Option<&'static str> {
    let others = entries::all().into_iter().map(|entry| entry.name);
    let known = codes.iter().map(|code| code.name).chain(others);
    let best = known.min_by_key(|known| strsim::levenshtein(name, known))?;
    (strsim::levenshtein(name, best) <= 3 || best.contains(name)).then_some(best)
}

fn wrap(text: &str, width: usize) -> String {
    let paragraphs = text.split("\n\n").map(|paragraph| {
        let mut out = String::new();
        let mut column = 0;
        for word in paragraph.split_whitespace() {
            if column > 0 && column + 1 + word.len() > width {
                out.push('\n');
                column = 0;
            } else if column > 0 {
                out.push(' ');
                column += 1;
            }
            out.push_str(word);
            column += word.len();
        }
        out
    });
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeSet, fs, path::Path};

    #[test]
    fn every_code_is_listed_once_and_explained_in_sentences() {
        let all = explanations();
        let names: BTreeSet<_> = all.iter().map(|explanation| explanation.name).collect();
        assert_eq!(names.len(), all.len());
        let own = || codes::ALL.iter().chain(tiers::ALL).map(|(name, _)| name);
        assert_eq!(own().collect::<BTreeSet<_>>().len(), own().count());
        for explanation in &all {
            for text in &explanation.paragraphs {
                assert!(text.len() > 20 && text.ends_with('.'), "{}", explanation.name);
                assert!(!text.contains("  "), "{}", explanation.name);
            }
        }
    }

    /// Reads the sources of all crates, so that no code can be added without its explanation.
    #[test]
    fn every_code_in_the_sources_is_explained() {
        let explained: BTreeSet<_> =
            explanations().iter().map(|explained| explained.name).collect();
        let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mut raised = BTreeSet::new();
        for entry in fs::read_dir(crates).unwrap() {
            visit_sources(&entry.unwrap().path().join("src"), &mut |text| {
                collect_codes(text, &mut raised)
            });
        }
        let module = fs::read_to_string(crates.join("gateway/ui/verify.mjs")).unwrap();
        let javascript = javascript_codes(&module);
        assert!(javascript.len() > 40, "{javascript:?}");
        raised.extend(javascript);
        assert!(raised.len() > 100, "only {} codes were found in the sources", raised.len());
        let missing: Vec<_> =
            raised.iter().filter(|code| !explained.contains(code.as_str())).collect();
        assert!(missing.is_empty(), "codes without an explanation: {missing:?}");
    }

    fn visit_sources(dir: &Path, visit: &mut impl FnMut(&str)) {
        for entry in fs::read_dir(dir).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                visit_sources(&path, visit);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                visit(&fs::read_to_string(&path).unwrap());
            }
        }
    }

    /// Collects the codes in `fn code(&self)` bodies, in the commands' failures, and in the
    /// refusals and problems of replicas and services.
    fn collect_codes(text: &str, raised: &mut BTreeSet<String>) {
        let text = text.split("#[cfg(test)]").next().unwrap();
        for body in text.split("fn code(&self)").skip(1) {
            let body = body.split("\n    }\n").next().unwrap();
            let pieces: Vec<&str> = body.split('"').collect();
            // A code is the value of an arm or of the function. Other strings are arguments.
            let values = pieces.windows(2).step_by(2).filter(|pair| {
                pair[0].trim_end().ends_with("=>") || pair[0].trim_end().ends_with('{')
            });
            raised.extend(values.map(|pair| pair[1].to_owned()));
        }
        for constructor in ["Refusal::new(", "Response::problem("] {
            for call in text.split(constructor).skip(1) {
                // The status comes first.
                let second = call.split_once(',').map_or("", |(_, rest)| rest.trim_start());
                let word = second.strip_prefix('"').and_then(|rest| rest.split('"').next());
                raised.extend(word.map(str::to_owned));
            }
        }
        for constructor in ["Failure::failed(", "Failure::usage(", "Failure::not_verified("] {
            for call in text.split(constructor).skip(1) {
                let first = call.trim_start();
                if let Some(word) = first.strip_prefix('"').and_then(|rest| rest.split('"').next())
                {
                    raised.insert(word.to_owned());
                }
            }
        }
    }

    /// Returns the codes in `fail("..` and `wrong("..` in the JavaScript verifier.
    fn javascript_codes(text: &str) -> BTreeSet<String> {
        let calls = ["fail(", "wrong("].into_iter().flat_map(|calls| text.split(calls).skip(1));
        let words = calls.filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next());
        words.map(str::to_owned).collect()
    }

    #[test]
    fn the_nearest_code_is_suggested_for_a_misspelt_one() {
        let all = explanations();
        assert_eq!(nearest("not-in-lgo", &all), Some("not-in-log"));
        assert_eq!(nearest("log.keep_day", &all), Some("log.keep_days"));
        assert_eq!(nearest("zzzzzzzzzzzz", &all), None);
    }

    #[test]
    fn text_is_wrapped_between_words() {
        assert_eq!(wrap("aa bb cc dd", 5), "aa bb\ncc dd");
        assert_eq!(wrap("aa\n\nbb", 5), "aa\n\nbb");
    }
}

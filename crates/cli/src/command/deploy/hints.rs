//! Asks the other members under which rules they run the program. A replica that lacks a version
//! cannot know which options that has inherited.

use crate::status;
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::{NewVersion, ProgramRules};
use quorate_version::Profile;
use std::{cmp::Reverse, collections::BTreeMap};
use tokio::task::JoinSet;

/// Returns the rules of the members that answer, as first lines of a command line.
pub(super) async fn ask(peers: &[Endpoint], authorities: &Authorities) -> Vec<String> {
    let mut asking = JoinSet::new();
    for peer in peers {
        let peer = peer.clone();
        let authorities = authorities.clone();
        asking.spawn(async move { status::fetch(&authorities, &peer).await.ok()?.instance?.rules });
    }
    most_frequent_first(asking.join_all().await.iter().flatten())
}

/// The replica tries only the first few, so Byzantine members must not fill those.
fn most_frequent_first<'a>(named: impl Iterator<Item = &'a ProgramRules>) -> Vec<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    for rules in named.filter_map(profile_of) {
        *counts.entry(rules.join("")).or_default() += 1;
    }
    let mut hints = Vec::from_iter(counts);
    hints.retain(|(hint, _count)| hint.len() <= NewVersion::HINT_BYTES_MAX);
    hints.sort_by_key(|(_hint, count)| Reverse(*count));
    hints.into_iter().take(NewVersion::HINTS_MAX).map(|(hint, _count)| hint).collect()
}

/// A status shows body rules only for people, so the operator must repeat those.
fn profile_of(status: &ProgramRules) -> Option<Profile> {
    let headers =
        status.replace.iter().filter_map(|option| option.strip_prefix("--volatile-field "));
    Some(Profile {
        checkpoint_entries: status.checkpoint_entries,
        volatile: headers.map(str::to_owned).collect(),
        ..Profile::of_names(&status.agree).ok()?
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_rules_of_most_members_come_first_and_unknown_or_long_ones_are_left_out() {
        let status = |rule: &str| {
            let replace = ["--volatile-field x-served-by"];
            let rules = json!({
                "agree": [rule], "checkpoint_entries": 50, "replace": replace, "warnings": [],
            });
            serde_json::from_value(rules).unwrap()
        };
        let long = format!("root-{}", "a".repeat(NewVersion::HINT_BYTES_MAX));
        let named = ["edition-2", "edition-3", "unknown", &long, "edition-3"].map(status);
        let hints = most_frequent_first(named.iter());
        let expected = [3, 2].map(|edition| Profile {
            edition,
            checkpoint_entries: Some(50),
            volatile: ["x-served-by".to_owned()].into(),
            ..Profile::default()
        });
        assert_eq!(
            Vec::from_iter(hints.iter().map(|hint| Profile::split(hint).unwrap().0)),
            expected
        );
    }
}

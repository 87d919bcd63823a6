//! Says what a search has verified, and what it could not see.

use crate::Console;
use quorate_audit::search::{Covered, Search};
use quorate_proof::digest_value;
use serde_json::{Value, json};
use std::ops::Range;

/// So many ranges are named in the text, unless the search checks all.
const RANGES_MAX: usize = 10;

fn words(range: &Range<u64>) -> String {
    match range.end - range.start {
        0 => "no entries".to_owned(),
        1 => format!("entry {}", range.start),
        _ => format!("entries {} to {}", range.start, range.end - 1),
    }
}

fn notes(search: &Search<'_>, covered: &Covered, reveals: bool) -> Vec<String> {
    let mut notes = Vec::new();
    if !covered.missing.is_empty() {
        let count = if search.checks_all { usize::MAX } else { RANGES_MAX };
        let named = Vec::from_iter(covered.missing.iter().take(count).map(words)).join(", ");
        let more = if covered.missing.len() > count { " and more" } else { "" };
        notes.push(format!(
            "the requests of {named}{more} were pruned, erased or never fetched, so they were not \
             searched; an archive may have them"
        ));
    }
    if covered.stored.start > 0 {
        notes.push(format!("this archive lacks {}", words(&(0..covered.stored.start))));
    }
    if let Some(end) = covered.ended_before {
        notes.push(format!(
            "before entry {end}, only the keys of an ended epoch were checked; `quorate verify \
             --archive` checks that newer ones vouch for an archive"
        ));
    }
    if search.filter.signer.is_some() || search.filter.user.is_some() {
        let note = "names match in their letter case, and only if this source knows whose key has \
                    signed; --signer also takes a key";
        notes.push(note.to_owned());
    }
    if !search.checks_all {
        notes.push("of the other entries only checksums were checked; --verify checks all".into());
    }
    notes.push(match search.maker.shows_signers() {
        true => "a signer's key is proven, but no proof covers its organisation's name".to_owned(),
        false => "no signer is shown, because this chain's entries do not name signers".to_owned(),
    });
    notes.push("reads that were answered without ordering are in no log".to_owned());
    if let Some(group) = search.policies.newest().group() {
        notes.push(format!("this is only the log of {group}; each group has its own"));
    }
    if search.maker.has_layer2() {
        notes.push("layer 2 logs batches, so one entry holds many requests".to_owned());
    }
    if !reveals {
        notes
            .push("credentials are masked by their names, which can miss one; see --reveal".into());
    }
    notes
}

pub(super) fn json(search: &Search<'_>, covered: &Covered, reveals: bool) -> Value {
    let range = |range: &Range<u64>| json!({ "first": range.start, "end": range.end });
    let Covered { certified, searched, missing, matches, .. } = covered;
    json!({
        "verified": if search.checks_all { "all" } else { "matches" },
        "matches": matches,
        "searched": range(searched),
        "missing": Vec::from_iter(missing.iter().map(range)),
        "ended": covered.ended_before.is_some(),
        "head": { "size": certified.head.size, "signers": certified.names },
        "policy": digest_value(&search.policies.newest().digest()),
        "notes": notes(search, covered, reveals),
    })
}

pub(super) fn print(console: &Console, search: &Search<'_>, covered: &Covered, reveals: bool) {
    if console.is_json() {
        return console.json(&json(search, covered, reveals));
    }
    let Covered { certified, searched, matches, .. } = covered;
    console.note(format_args!(
        "verified: {} among {}, under a head of {} entries by {} of {} replicas; policy {}",
        if *matches == 1 { "1 match".to_owned() } else { format!("{matches} matches") },
        words(searched),
        certified.head.size,
        certified.signers,
        certified.replicas,
        digest_value(&search.policies.newest().digest())
    ));
    notes(search, covered, reveals).iter().for_each(|it| console.note(format_args!("note: {it}")));
}

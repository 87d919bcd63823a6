//! `quorate verify --archive`: checks the files that `quorate archive` or a replica wrote.

use super::{PolicyFile, print_unverified};
use crate::{
    Console, Exit, Failure,
    audit::{archive::ArchiveFiles, walk::check_exchange},
};
use quorate_proof::{Entry, EntryKind, Policy, PolicyChain};
use quorate_types::{Exchange, Index, LogItem};
use serde_json::json;
use std::path::Path;

/// Checks every proof and exchange of an archive. With `entry`, it checks only the file that holds
/// this entry, and prints the entry.
pub(super) fn run(
    console: &Console,
    policy: &PolicyFile,
    group: &crate::groups::GroupChoice,
    path: &Path,
    entry: Option<u64>,
) -> Result<Exit, Failure> {
    let mut chain = group.select_for_files(policy.read_chain()?, path, None)?;
    crate::files::check_exists(path).map_err(|it| Failure::usage("audit-folder", it.message))?;
    let result = ArchiveFiles::find(path).and_then(|files| {
        let files = files.ok_or_else(|| {
            let message = format!("{} contains no archive file", path.display());
            Failure::usage("audit-folder", message).hint("`quorate archive` writes them")
        })?;
        files.add_policies(&mut chain)?;
        let summary = verify(&files, &chain, entry)?;
        Ok((files, summary))
    });
    let (files, Summary { entries, exchanges, shown }) =
        result.inspect_err(|failure| print_unverified(console, failure))?;
    let (Some(first), Some(last)) = (files.parts.first(), files.parts.last()) else {
        return Err(Failure::usage("audit-folder", "the archive contains no file"));
    };
    match (entry, shown) {
        (Some(index), Some(exchange)) => show(console, index, exchange.as_ref()),
        (Some(index), None) => {
            let message = format!("the archive holds entries {} to {}", first.first, last.end - 1);
            return Err(Failure::usage("archive-incomplete", message)
                .hint(format!("entry {index} may be in another replica's archive")));
        }
        (None, _) if console.is_json() => console.json(&json!({
            "verified": true,
            "origin": chain.covering(last.end).origin_text(),
            "first": first.first,
            "end": last.end,
            "files": files.parts.len(),
            "exchanges": exchanges,
        })),
        (None, _) => console.line(format_args!(
            "verified: {entries} entries starting at {}, {exchanges} exchanges, files: {}",
            first.first,
            files.parts.len()
        )),
    }
    Ok(Exit::Done)
}

#[derive(Default)]
struct Summary {
    entries: u64,
    exchanges: u64,
    /// `Some` if the requested entry was found. The inner value is its exchange, if it has one.
    shown: Option<Option<Exchange>>,
}

fn verify(
    files: &ArchiveFiles,
    chain: &PolicyChain,
    entry: Option<u64>,
) -> Result<Summary, Failure> {
    let mut summary = Summary::default();
    let is_selected = |index: u64| entry.is_none_or(|entry| entry == index);
    for part in &files.parts {
        if entry.is_some_and(|entry| !(part.first..part.end).contains(&entry)) {
            continue;
        }
        let archived = files.open(*part, chain)?;
        for (index, item) in (part.first..).zip(archived.items()) {
            let item = item.map_err(|error| files.failure(&error))?;
            if !is_selected(index) {
                continue;
            }
            summary.entries += 1;
            summary.exchanges += u64::from(check(chain.covering(index + 1), index, &item)?);
            if entry.is_some() {
                summary.shown = Some(item.exchange);
            }
        }
    }
    Ok(summary)
}

/// Checks an item's exchange against its proven entry. Returns whether it has an exchange.
fn check(policy: &Policy, index: u64, item: &LogItem) -> Result<bool, Failure> {
    let not_verified = |code, reason: &dyn std::fmt::Display| {
        Failure::not_verified(code, format_args!("entry {index}: {reason}"))
    };
    let entry = Entry::parse(&item.entry).map_err(|error| not_verified(error.code(), &error))?;
    let EntryKind::Exchange(digest) = entry.kind else { return Ok(false) };
    let exchange = item.exchange.as_ref();
    let exchange =
        exchange.ok_or_else(|| not_verified("audit-exchange", &"its exchange is missing"))?;
    check_exchange(policy, &digest, exchange)
        .map_err(|error| not_verified("audit-exchange", &error))?;
    Ok(true)
}

fn show(console: &Console, index: u64, exchange: Option<&Exchange>) {
    let Some(exchange) = exchange else {
        let json = json!({ "verified": true, "index": index });
        return console.result(&json, format_args!("verified: entry {index} holds no exchange"));
    };
    if console.is_json() {
        let mut shown = quorate_node::exchange_json(Index(index), exchange);
        shown["verified"] = true.into();
        console.json(&shown);
        return;
    }
    let Exchange { request, response } = exchange;
    let query = if request.query == "?" { "" } else { &request.query };
    console.line(format_args!(
        "verified: entry {index}: {} {}{query}: {}, {} bytes\n{}",
        request.method,
        request.path,
        response.status,
        response.body.len(),
        String::from_utf8_lossy(&response.body)
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::OutputFormat;
    use quorate_ledger::archive::ArchivePart;

    #[test]
    fn an_entry_without_an_exchange_is_shown_in_json() {
        let lines = crate::console::tests::json_lines(|console| show(console, 0, None));
        assert_eq!(lines, [json!({ "verified": true, "index": 0 })]);
    }

    #[test]
    fn the_error_for_an_absent_entry_names_the_last_archived_one() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(ArchivePart { first: 0, end: 5 }.to_string()), "").unwrap();
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/example/policy.txt");
        let (console, policy) =
            (Console::new(OutputFormat::Text), PolicyFile { policy: Some(path) });
        let failure = run(
            &console,
            &policy,
            &crate::groups::GroupChoice { group: None },
            dir.path(),
            Some(5),
        )
        .unwrap_err();
        assert_eq!(failure.message, "the archive holds entries 0 to 4");
    }
}

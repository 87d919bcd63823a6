//! `quorate verify --archive`: checks the files that `quorate archive` or a replica wrote.

use super::{PolicyFile, print_unverified};
use crate::exchange_text::{ENDED, HEADERS_AS_SENT};
use crate::{Console, Exit, Failure};
use quorate_audit::{archive::ArchiveFiles, exchanges::ExchangeCheck, finding::Finding};
use quorate_ledger::archive::ArchivePart;
use quorate_node::record::Organisations;
use quorate_proof::{Entry, PolicyChain, RequestRules, Strict, leaf_hash, state_digest};
use quorate_replica::{Signatures, entries::lacks_exchange, signatures::record_of};
use quorate_system::text::{utc, visible};
use quorate_types::{Exchange, Head, Index, LogItem};
use serde_json::{Value, json};
use std::path::Path;

const SIGNER_UNPROVEN: &str = "note: no signer is shown, because this chain's entries do not name \
    signers; that needs an archive with all earlier requests";

/// Checks every proof and exchange of an archive. With `entry`, it checks and prints only this
/// entry.
pub(super) fn run(
    console: &Console,
    policy: &PolicyFile,
    group: &crate::groups::GroupChoice,
    path: &Path,
    entry: Option<u64>,
) -> Result<Exit, Failure> {
    let mut chain = group.select_for_files(policy.read_chain()?, path, None)?;
    crate::files::check_exists(path).map_err(|it| Failure::usage("audit-folder", it.message))?;
    let result = ArchiveFiles::find(path).map_err(Failure::from).and_then(|files| {
        let files = files.ok_or_else(|| {
            let message = format!("{} contains no archive file", path.display());
            Failure::usage("audit-folder", message).hint("`quorate archive` writes them")
        })?;
        files.add_policies(&mut chain)?;
        let summary = verify(&files, &chain, entry)?;
        Ok((files, summary))
    });
    let (files, Summary { entries, exchanges, shown, proves_signer, ended }) =
        result.inspect_err(|failure| print_unverified(console, failure))?;
    let (Some(first), Some(last)) = (files.parts.first(), files.parts.last()) else {
        return Err(Failure::usage("audit-folder", "the archive contains no file"));
    };
    let (mut json, text) = match (entry, shown) {
        (Some(_index), Some((entry, exchange))) => {
            let names = proves_signer.then(|| files.organisations());
            describe(&entry, exchange.as_ref(), names.as_ref())
        }
        (Some(index), None) => {
            let message = format!("the archive holds entries {} to {}", first.first, last.end - 1);
            return Err(Failure::usage("archive-incomplete", message)
                .hint(format!("entry {index} may be in another replica's archive")));
        }
        (None, _) => {
            let (origin, count) = (chain.covering(last.end).origin_text(), files.parts.len());
            let json = json!({
                "origin": origin,
                "first": first.first,
                "end": last.end,
                "files": count,
                "exchanges": exchanges,
            });
            let start = first.first;
            let counts = format!("{exchanges} exchanges, files: {count}");
            (json, format!("{entries} entries starting at {start}, {counts}"))
        }
    };
    (json["verified"], json["ended"]) = (true.into(), ended.into());
    if !proves_signer && json.get("request").is_some() {
        (json["request"]["signature"], json["signer_unproven"]) = (Value::Null, true.into());
        if console.is_json() {
            console.note(SIGNER_UNPROVEN);
        }
    }
    if json["signer"]["person"].is_string() && console.is_json() {
        console.note(format_args!("note: {HEADERS_AS_SENT}"));
    }
    if ended {
        console.note(format_args!("note: {ENDED}"));
    }
    console.result(&json, format_args!("verified: {text}"));
    Ok(Exit::Done)
}

#[derive(Default)]
struct Summary {
    entries: u64,
    exchanges: u64,
    /// The requested entry if it was found, and its exchange if it has one.
    shown: Option<(Entry, Option<Exchange>)>,
    /// Whether it is certain who has signed the requests, if anybody.
    proves_signer: bool,
    /// Whether the epoch of the last file's signers has ended.
    ended: bool,
}

fn verify(
    files: &ArchiveFiles,
    chain: &PolicyChain,
    entry: Option<u64>,
) -> Result<Summary, Failure> {
    let names_signers = RequestRules::of_policy(chain.first().text()) != RequestRules::None;
    let is_whole = files.parts.first().is_some_and(|part| part.first == 0);
    let parts = needed_parts(&files.parts, entry, is_whole && !names_signers);
    let mut next = parts.first().map_or(0, |part| part.first);
    let mut history = SignatureHistory::starting_at(next);
    let (mut summary, mut exchanges) = (Summary::default(), ExchangeCheck::new(chain));
    let mut previous: Option<Head> = None;
    for part in parts {
        let archived = files.open(*part, chain)?;
        let mut frontier = archived.start_frontier().clone();
        for (index, item) in (part.first..).zip(archived.items()) {
            let item = item.map_err(|error| files.failure(&error))?;
            // Files of several replicas may overlap.
            if index < next {
                frontier.push(leaf_hash(item.entry.as_bytes()));
                continue;
            }
            next = index + 1;
            let logged = Entry::parse(&item.entry)
                .map_err(|error| Finding::at(index, error.code(), error))?;
            if entry.is_none_or(|entry| entry == index) {
                exchanges.check(&logged, item.exchange.as_ref())?;
                summary.entries += 1;
            }
            history.add(&logged, &item)?;
            if entry == Some(index) {
                summary.shown = Some((logged, item.exchange));
            }
        }
        // Thus the newest keys vouch for the earlier files too.
        if let Some(head) = previous.replace(archived.certificate().head)
            && head.root != frontier.root()
        {
            let reason = format!("{part} continues another log than the file before it");
            return Err(Finding::at(head.size, "audit-fork", reason).into());
        }
        summary.ended = matches!(chain.verify_stored(&Strict, archived.certificate()), Ok(Some(_)));
    }
    summary.exchanges = exchanges.finish()?.exchanges;
    Ok(Summary { proves_signer: history.finish()? || names_signers, ..summary })
}

/// Returns all files, or those that prove one entry.
fn needed_parts(parts: &[ArchivePart], entry: Option<u64>, with_earlier: bool) -> &[ArchivePart] {
    let Some(entry) = entry else { return parts };
    match parts.iter().position(|part| (part.first..part.end).contains(&entry)) {
        Some(holding) if with_earlier => &parts[..=holding],
        Some(holding) => &parts[holding..=holding],
        None => &[],
    }
}

/// The running hash of the clients' signatures, which each slot's state root covers. Nothing else
/// proves the signers of a chain without request rules.
struct SignatureHistory {
    /// `None` if a request is missing.
    hash: Option<Signatures>,
    /// The last entry, unless a state root has confirmed the hash after it.
    unconfirmed: Option<Index>,
}

impl SignatureHistory {
    fn starting_at(first: u64) -> Self {
        Self { hash: (first == 0).then_some(Signatures::NONE), unconfirmed: None }
    }

    fn add(&mut self, entry: &Entry, item: &LogItem) -> Result<(), Finding> {
        self.unconfirmed = Some(entry.index);
        if lacks_exchange(item) {
            self.hash = None;
        }
        let Some(hash) = &mut self.hash else { return Ok(()) };
        let request = item.exchange.as_ref().map(|exchange| &exchange.request);
        if let Some(signature) = request.and_then(|request| request.signature.as_ref()) {
            hash.add(entry.index, signature);
        }
        let Some(opening) = &item.opening else { return Ok(()) };
        if state_digest(&record_of(entry, opening, *hash)) != entry.state {
            let reason = "the signatures up to it are not those that its state root covers";
            return Err(Finding::at(entry.index.0, "audit-exchange", reason));
        }
        self.unconfirmed = None;
        Ok(())
    }

    /// Returns whether all signatures are confirmed.
    fn finish(&self) -> Result<bool, Finding> {
        match (self.hash, self.unconfirmed) {
            (Some(_), Some(last)) => {
                Err(Finding::at(last.0, "audit-exchange", "its slot's opening is missing"))
            }
            (hash, _) => Ok(hash.is_some()),
        }
    }
}

/// Describes an entry, as JSON and as text. It has `names` only if its signer is proven.
fn describe(
    entry: &Entry,
    exchange: Option<&Exchange>,
    names: Option<&Organisations>,
) -> (Value, String) {
    let (index, time) = (entry.index.0, utc(entry.time));
    let Some(exchange @ Exchange { request, response }) = exchange else {
        let text = format!("entry {index} holds no exchange\ntime      {time}");
        return (json!({ "index": index, "time": time }), text);
    };
    let signer = names.and_then(|names| names.signer_of(request));
    let query = if request.query == "?" { "" } else { &request.query };
    let text = format!(
        "entry {index}: {} {}{query}: {}, {} bytes\ntime      {time}\n{}{}",
        request.method,
        request.path,
        response.status,
        response.body.len(),
        signer.as_ref().map(|signer| format!("signer    {signer}\n")).unwrap_or_default(),
        String::from_utf8_lossy(&response.body)
    );
    let mut json = quorate_node::exchange_json(Index(index), exchange);
    json["time"] = time.into();
    json["signer"] = json!(signer);
    (json, visible(&text, "\n\t"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::OutputFormat;

    #[test]
    fn an_entry_without_an_exchange_is_shown_in_json() {
        let home = crate::stored_logs::Unpacked::new("stored/audited-0.6.0.tar.xz");
        home.write_archive(&home.read("kv/policy.txt", "kv/backup"), &[0, 4]).unwrap();
        let shown = home.run("verify --policy ~/kv/policy.txt --archive ~/archive --entry 0");
        let mut shown = shown.unwrap();
        assert!(shown["time"].take().as_str().unwrap().starts_with("202"));
        assert_eq!(shown, json!({ "verified": true, "index": 0, "time": null, "ended": false }));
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

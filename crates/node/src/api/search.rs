//! Searches this replica's own log for the operations page.
//!
//! The replica has checked each entry when it wrote it, so this checks only checksums. One search
//! runs at a time, on a thread that gives way to the replica's.

use super::{backend::Node, published::unreadable};
use crate::record::{Filter, Inclusion, Needle, Organisations, Row, RowMaker, masked, token};
use bytes::Bytes;
use quorate_gateway::{LogPage, LogQuery, codes};
use quorate_ledger::{FileDisk, LogError, LogReader};
use quorate_proof::Entry;
use quorate_replica::entries::lacks_exchange;
use quorate_store::Store;
use quorate_system::{
    clock::wall_clock,
    text::{first_moment, last_moment},
};
use quorate_types::{Index, Refusal};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fmt::Display,
    ops::Range,
    thread,
    time::{Duration, Instant},
};
use tokio::sync::{Mutex, oneshot};

const ROWS_MAX: usize = 100;

/// After this time, a search returns the position from which the page may continue.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// A search goes back in steps, which grow while they are quick.
const STEP_ENTRIES: Range<u64> = 64..8_192;
const QUICK_STEP: Duration = Duration::from_millis(50);

static TURN: Mutex<()> = Mutex::const_new(());

type Log = LogReader<FileDisk>;
type Parameters = BTreeMap<String, String>;

impl Node {
    /// Implements [`quorate_gateway::OperationsBackend::search`].
    pub(super) async fn search(&self, query: LogQuery) -> Result<Bytes, Refusal> {
        let (data, given) = (self.config.data(), query.token.clone());
        if !super::backend::blocking(move || token::is_valid(&data, &given, wall_clock())).await? {
            return Err(codes::LOG_TOKEN.refusal("the token is missing, replaced or expired"));
        }
        let turn = TURN.lock().await;
        let (sender, receiver) = oneshot::channel();
        let node = self.clone();
        let work = move || {
            let _ = rustix::process::nice(10);
            let _ = sender.send(node.answer(&query));
            drop(turn);
        };
        // If no thread starts, the sender is dropped.
        let _ = thread::Builder::new().name("search".to_owned()).spawn(work);
        receiver.await.unwrap_or_else(|_| Err(codes::NOT_READY.refusal("the search has failed")))
    }

    fn answer(&self, LogQuery { page, parameters, .. }: &LogQuery) -> Result<Bytes, Refusal> {
        let (log, policies) = (self.published.reader(), self.config.policies());
        let versions = Store::at(&self.config.data()).versions();
        let organisations = Organisations::in_folder(&self.config.data());
        let reveals = parameters.contains_key("reveal");
        let maker = RowMaker::new(policies, &organisations, Some(&versions), reveals);
        let inclusion = |index| {
            let found = Inclusion::in_log(log, policies, Index(index)).map_err(unreadable)?;
            found.ok_or_else(|| codes::NOT_FOUND.refusal("the log has no such certified entry"))
        };
        let json = match *page {
            LogPage::Proof(index) => {
                return Ok(inclusion(index)?.page(policies, &organisations, reveals)?.html.into());
            }
            LogPage::Entry(index) => {
                let item = inclusion(index)?.item;
                let row = maker.row(&parse_entry(&item.entry)?, item.exchange.as_ref());
                let shown = item.exchange.map(|it| if reveals { it } else { masked(&it) });
                row.json_with(shown.as_ref())
            }
            LogPage::Rows => {
                let size = *self.status.stored_size.borrow();
                let end = read(parameters, "before", str::parse)?.unwrap_or(size).min(size);
                Search { log, maker: &maker, filter: &filter_of(parameters)? }.before(end)?
            }
        };
        Ok(json.to_string().into())
    }
}

fn parse_entry(text: &str) -> Result<Entry, Refusal> {
    Entry::parse(text).map_err(|_| Refusal::new(503, "log-unreadable", "an entry is damaged"))
}

fn read<T, E: Display>(
    parameters: &Parameters,
    name: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, Refusal> {
    let parsed = parameters.get(name).map(|text| parse(text)).transpose();
    parsed.map_err(|error| codes::LOG_QUERY.refusal(format!("{name}: {error}")))
}

fn filter_of(parameters: &Parameters) -> Result<Filter, Refusal> {
    let text = |name| parameters.get(name).cloned();
    let ignores_case = parameters.contains_key("ignore-case");
    Ok(Filter {
        since: read(parameters, "since", first_moment)?,
        until: read(parameters, "until", last_moment)?,
        method: text("method"),
        path: read(parameters, "path", str::parse)?,
        status: read(parameters, "status", str::parse)?,
        signer: text("signer"),
        user: text("user"),
        text: read(parameters, "grep", |it| Needle::new(it, ignores_case).ok_or("it is too long"))?,
        only_events: parameters.contains_key("events"),
        with_routine: false,
    })
}

struct Search<'a> {
    log: &'a Log,
    maker: &'a RowMaker<'a>,
    filter: &'a Filter,
}

impl Search<'_> {
    /// Returns the newest rows before an entry, and from where the next search may go on.
    fn before(&self, end: u64) -> Result<Value, Refusal> {
        let began = Instant::now();
        let wanted = self.filter.in_time_of(self.log, 0..end).map_err(unreadable)?;
        let mut rows = Vec::new();
        let mut missing = 0;
        let mut reached = wanted.end;
        let mut step = STEP_ENTRIES.start;
        while reached > wanted.start && rows.len() < ROWS_MAX && began.elapsed() < SEARCH_TIME {
            let step_began = Instant::now();
            let entries = reached.saturating_sub(step).max(wanted.start)..reached;
            reached = entries.start;
            let (found, gaps) = self.scan(entries).map_err(unreadable)?;
            rows.extend(found.into_iter().rev());
            if let Some(surplus) = rows.get(ROWS_MAX) {
                reached = surplus.index + 1;
                rows.truncate(ROWS_MAX);
            }
            missing += gaps.into_iter().filter(|index| *index >= reached).count();
            if step_began.elapsed() < QUICK_STEP {
                step = (2 * step).min(STEP_ENTRIES.end);
            }
        }
        Ok(json!({
            "rows": Vec::from_iter(rows.iter().map(Row::json)),
            "searched": { "first": reached, "end": wanted.end },
            "missing": missing,
            "before": (reached > wanted.start).then_some(reached),
        }))
    }

    /// Returns the rows among these entries, and the entries whose requests are no longer here.
    fn scan(&self, entries: Range<u64>) -> Result<(Vec<Row>, Vec<u64>), LogError> {
        let prefilter = self.filter.prefilter();
        let mut items = self.log.items(Index(entries.start))?;
        let mut rows = Vec::new();
        let mut gaps = Vec::new();
        for index in entries {
            if items.skip_unless(|bytes| prefilter.may_match(bytes))? {
                continue;
            }
            let Some(item) = items.next().transpose()? else { break };
            gaps.extend(lacks_exchange(&item).then_some(index));
            let row = |entry| self.filter.row(self.maker, &entry, item.exchange.as_ref());
            rows.extend(Entry::parse(&item.entry).ok().and_then(row));
        }
        Ok((rows, gaps))
    }
}

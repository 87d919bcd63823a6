//! Searches consecutive entries, and checks what it finds.

use super::{Match, Search};
use crate::{
    archive::{ArchiveFiles, to_audit_error},
    exchanges::ExchangeCheck,
    finding::{AuditResult, Finding},
};
use quorate_ledger::{Disk, LogError, LogReader};
use quorate_node::record::Prefilter;
use quorate_proof::{Entry, root_from_path};
use quorate_replica::entries::lacks_exchange;
use quorate_types::{Digest, Head, Index, LogItem};
use std::ops::Range;

/// What one part of the log has.
pub(super) struct Found {
    pub(super) entries: Range<u64>,
    pub(super) matches: Vec<Match>,
    /// The ranges of requests without their exchanges, each after the last entry that has one.
    pub(super) gaps: Vec<(Option<u64>, Range<u64>)>,
    pub(super) last_exchange: Option<u64>,
    /// Whether the epoch whose keys have certified it has ended.
    pub(super) has_ended: bool,
}

pub(super) struct PartSearch<'a> {
    search: &'a Search<'a>,
    prefilter: Prefilter,
    check: ExchangeCheck<'a>,
    found: Found,
}

impl<'a> PartSearch<'a> {
    pub(super) fn new(search: &'a Search<'a>, entries: Range<u64>) -> Self {
        let found = Found {
            entries,
            matches: Vec::new(),
            gaps: Vec::new(),
            last_exchange: None,
            has_ended: false,
        };
        let prefilter =
            if search.checks_all { Prefilter::default() } else { search.filter.prefilter() };
        Self { search, prefilter, check: ExchangeCheck::new(search.policies), found }
    }

    fn add(&mut self, index: u64, item: LogItem) -> Result<(), Finding> {
        let Search { filter, maker, checks_all, keeps_exchanges, .. } = *self.search;
        let entry = Entry::parse(&item.entry).map_err(|it| Finding::at(index, it.code(), it))?;
        if entry.index != Index(index) {
            return Err(Finding::at(index, "audit-entry", "another entry is in its place"));
        }
        let is_missing = lacks_exchange(&item);
        let Found { gaps, last_exchange, matches, .. } = &mut self.found;
        match gaps.last_mut() {
            _ if item.exchange.is_some() => *last_exchange = Some(index),
            _ if !is_missing => {}
            Some((earlier, gap)) if earlier == last_exchange => gap.end = index + 1,
            _ => gaps.push((*last_exchange, index..index + 1)),
        }
        let row = filter.row(maker, &entry, item.exchange.as_ref());
        if (row.is_some() || checks_all) && !is_missing {
            self.check.check(&entry, item.exchange.as_ref())?;
        }
        let exchange = item.exchange.filter(|_exchange| keeps_exchanges);
        matches.extend(row.map(|row| Match { row, exchange }));
        Ok(())
    }

    fn finish(mut self, head: &Head) -> Result<Found, Finding> {
        let policies = self.search.policies;
        self.found.has_ended = policies.certifying(head.size) != policies.newest();
        self.check.finish().and(Ok(self.found))
    }

    /// An error of the log may only mean that its replica has pruned it meanwhile.
    pub(super) fn in_log<D: Disk>(
        mut self,
        log: &LogReader<D>,
        head: &Head,
    ) -> Result<Result<Found, Finding>, LogError> {
        let entries = self.found.entries.clone();
        let mut items = log.items(Index(entries.start))?;
        let mut leaves = Vec::new();
        for index in entries.clone() {
            if items.skip_unless(|bytes| self.prefilter.may_match(bytes))? {
                self.found.last_exchange = Some(index);
            } else {
                let missing = || Finding::at(index, "audit-truncated", "it is missing");
                let item = items.next().transpose()?.ok_or_else(missing);
                if let Err(finding) = item.and_then(|item| self.add(index, item)) {
                    return Ok(Err(finding));
                }
            }
            leaves.push(items.leaf());
        }
        let needs_proof = self.search.checks_all || !self.found.matches.is_empty();
        if needs_proof && !are_certified(log, entries.start, &leaves, head)? {
            let reason =
                format!("the entries up to {} are not the certified ones", entries.end - 1);
            return Ok(Err(Finding::at(entries.start, "audit-head", reason)));
        }
        Ok(self.finish(head))
    }

    /// A file's entries are certified only once all of them were read.
    pub(super) fn in_archive(mut self, files: &ArchiveFiles) -> AuditResult<Found> {
        let entries = self.found.entries.clone();
        // Files of several replicas may overlap, and then the earlier one counts.
        let part = files.parts[files.parts.partition_point(|part| part.end <= entries.start)];
        let file = files.open(part, self.search.policies).map_err(to_audit_error)?;
        let unreadable = |error| to_audit_error(files.failure(&error));
        let mut items = file.items();
        for index in part.first.. {
            let is_in_range = entries.contains(&index);
            let is_wanted = |bytes: &[u8]| is_in_range && self.prefilter.may_match(bytes);
            if items.skip_unless(is_wanted).map_err(unreadable)? {
                self.found.last_exchange =
                    self.found.last_exchange.max(is_in_range.then_some(index));
                continue;
            }
            let Some(item) = items.next().transpose().map_err(unreadable)? else { break };
            if is_in_range {
                self.add(index, item)?;
            }
        }
        Ok(self.finish(&file.certificate().head)?)
    }
}

/// The last leaf's path has the roots of the subtrees with all earlier leaves. An entry names its
/// own position, so it does not matter where in the path a root is.
fn are_certified<D: Disk>(
    log: &LogReader<D>,
    first: u64,
    leaves: &[Digest],
    head: &Head,
) -> Result<bool, LogError> {
    let Some((last, earlier)) = leaves.split_last() else { return Ok(true) };
    let mut frontier = log.frontier(first)?;
    earlier.iter().for_each(|leaf| frontier.push(*leaf));
    let path = log.path(Index(frontier.size()), head.size)?.unwrap_or_default();
    Ok(root_from_path(last, frontier.size(), head.size, &path) == Some(head.root)
        && frontier.peaks().iter().all(|peak| path.contains(peak)))
}

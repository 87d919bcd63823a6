//! Finds entries in a data folder, a backup or an archive, up to its newest certified head.
//!
//! The log is cut into parts, which threads read at the same time. A part's rows are handed on only
//! once each has passed the audit's check of an exchange, and the part's entries lead to a
//! certified head.

mod part;

use crate::{
    archive::{ArchiveFiles, to_audit_error},
    evidence::witnessed,
    finding::{AuditError, AuditResult},
    folder::DataFolder,
};
use part::{Found, PartSearch};
use quorate_node::record::{Filter, Inclusion, Row, RowMaker};
use quorate_proof::{PolicyChain, Witnessed, leaf_hash};
use quorate_types::{Exchange, Index};
use std::{
    collections::VecDeque,
    ops::{ControlFlow, Range},
    panic::resume_unwind,
    thread,
};

/// The entries in one part of a folder's log. A part of an archive is a file.
const PART_ENTRIES: u64 = 8_192;

const THREADS_MAX: usize = 8;

/// Where a log lies.
pub enum Source {
    /// In a replica's data folder, or in a backup.
    Folder(Box<DataFolder>),
    /// In the files of an archive.
    Archive(ArchiveFiles),
}

impl Source {
    /// Returns an entry with its path to a certified head, if this log has one for it.
    pub fn inclusion(
        &mut self,
        policies: &PolicyChain,
        index: u64,
    ) -> AuditResult<Option<Inclusion>> {
        let files = match self {
            Self::Folder(folder) => {
                return folder.read(|log| Inclusion::in_log(log, policies, Index(index)));
            }
            Self::Archive(files) => files,
        };
        let Some(part) = files.parts.iter().find(|it| (it.first..it.end).contains(&index)) else {
            return Ok(None);
        };
        let file = files.open(*part, policies).map_err(to_audit_error)?;
        let mut leaves = Vec::new();
        let mut wanted = None;
        for (position, item) in (part.first..).zip(file.items()) {
            let item = item.map_err(|error| to_audit_error(files.failure(&error)))?;
            leaves.push(leaf_hash(item.entry.as_bytes()));
            if position == index {
                wanted = Some(item);
            }
        }
        let path = file.start_frontier().path_after(&leaves, index);
        Ok(wanted.map(|item| Inclusion { item, path, certificate: file.certificate().clone() }))
    }
}

/// What is searched for.
pub struct Search<'a> {
    /// The trusted policies.
    pub policies: &'a PolicyChain,
    /// Describes an entry.
    pub maker: &'a RowMaker<'a>,
    /// Says which entries are wanted.
    pub filter: &'a Filter,
    /// The entries that are looked at.
    pub entries: Range<u64>,
    /// How many of the last matches are wanted, if not all.
    pub last: Option<usize>,
    /// Whether it also checks the entries that do not match, so that none can be hidden.
    pub checks_all: bool,
    /// Whether each match keeps its exchange.
    pub keeps_exchanges: bool,
}

/// An entry that is wanted, and was checked.
pub struct Match {
    /// Its description.
    pub row: Row,
    /// Its exchange, if the search keeps those.
    pub exchange: Option<Exchange>,
}

/// What a search has covered.
#[derive(Debug)]
pub struct Covered {
    /// The newest certified head.
    pub certified: Witnessed,
    /// The entries that the source has, up to that head.
    pub stored: Range<u64>,
    /// Those that were searched.
    pub searched: Range<u64>,
    /// The ranges among those whose exchanges were pruned, erased or never fetched.
    pub missing: Vec<Range<u64>>,
    /// The entries before this one were checked only with the keys of an epoch that has ended.
    pub ended_before: Option<u64>,
    /// How many matches were handed on.
    pub matches: u64,
    /// The last entry so far that has its exchange.
    last_exchange: Option<u64>,
}

impl Covered {
    /// Takes the next part. Entries without a request do not end a gap.
    fn add(&mut self, found: &Found) {
        for (earlier_exchange, gap) in &found.gaps {
            let earlier_exchange = self.last_exchange.max(*earlier_exchange);
            match self.missing.last_mut() {
                Some(last) if earlier_exchange < Some(last.end) => last.end = gap.end,
                _ => self.missing.push(gap.clone()),
            }
        }
        self.last_exchange = self.last_exchange.max(found.last_exchange);
        self.ended_before = self.ended_before.max(found.has_ended.then_some(found.entries.end));
        self.matches += found.matches.len() as u64;
        self.searched.end = found.entries.end;
    }
}

impl Search<'_> {
    /// Hands the matches on in their order, a part at a time, until `take` has had enough.
    pub fn run(
        &self,
        source: &mut Source,
        mut take: impl FnMut(Vec<Match>) -> ControlFlow<()>,
    ) -> AuditResult<Covered> {
        let (mut covered, mut parts) = self.plan(source)?;
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        if let Some(count) = self.last {
            parts.reverse();
            let newest = self.find_last(source, parts.chunks(threads), count, &covered)?;
            covered.searched.start =
                newest.front().map_or(covered.searched.end, |it| it.entries.start);
            for found in newest {
                covered.add(&found);
                let _ = take(found.matches);
            }
            return Ok(covered);
        }
        for together in parts.chunks(threads) {
            for found in self.read(source, together, &covered)? {
                covered.add(&found);
                if take(found.matches).is_break() {
                    return Ok(covered);
                }
            }
        }
        Ok(covered)
    }

    /// Reads parts from the newest on, until they have so many matches. Returns them in order.
    fn find_last<'p>(
        &self,
        source: &mut Source,
        groups: impl Iterator<Item = &'p [Range<u64>]>,
        mut count: usize,
        covered: &Covered,
    ) -> AuditResult<VecDeque<Found>> {
        let mut newest = VecDeque::new();
        for together in groups {
            for mut found in self.read(source, together, covered)? {
                let surplus = found.matches.len().saturating_sub(count);
                if let Some(dropped) = found.matches.drain(..surplus).next_back() {
                    found.entries.start = dropped.row.index + 1;
                    found.gaps.retain(|(_earlier, gap)| gap.end > dropped.row.index);
                }
                count -= found.matches.len();
                newest.push_front(found);
                if count == 0 {
                    return Ok(newest);
                }
            }
        }
        Ok(newest)
    }

    /// Returns the head, and the parts that can have a match.
    fn plan(&self, source: &mut Source) -> AuditResult<(Covered, Vec<Range<u64>>)> {
        let (certified, stored, in_time, mut ends) = match source {
            Source::Folder(folder) => {
                let certified = folder.head(self.policies)?;
                let size = certified.head.size;
                let entries = self.entries.start.min(size)..self.entries.end.min(size);
                let Range { start, end } =
                    folder.read(|log| self.filter.in_time_of(log, entries.clone()))?;
                // The entries' times ascend, so one more entry at each end proves the range.
                let margin = u64::from(self.checks_all);
                let in_time = start.saturating_sub(margin)..end + margin;
                let ends = Vec::from_iter((1..=size / PART_ENTRIES).map(|it| it * PART_ENTRIES));
                (certified, 0..size, in_time, ends)
            }
            Source::Archive(files) => {
                let open = |part| files.open(part, self.policies).map_err(to_audit_error);
                let last = files.parts.len() - 1;
                let certified = witnessed(self.policies, open(files.parts[last])?.certificate());
                let stored = files.parts[0].first..files.parts[last].end;
                let ends = Vec::from_iter(files.parts.iter().map(|part| part.end));
                (certified, stored, self.in_time_of_archive(files)?, ends)
            }
        };
        let start = self.entries.start.max(in_time.start).clamp(stored.start, stored.end);
        let end = self.entries.end.min(in_time.end).clamp(start, stored.end);
        ends.retain(|between| (start + 1..end).contains(between));
        let starts = [start].into_iter().chain(ends.clone());
        let parts = starts.zip(ends.into_iter().chain([end])).map(|(start, end)| start..end);
        let covered = Covered {
            certified,
            stored,
            searched: start..start,
            missing: Vec::new(),
            ended_before: None,
            matches: 0,
            last_exchange: None,
        };
        Ok((covered, parts.filter(|part| !part.is_empty()).collect()))
    }

    /// A file's certificate has the time of its last entry.
    fn in_time_of_archive(&self, files: &ArchiveFiles) -> AuditResult<Range<u64>> {
        let part = |position: u64| files.parts.get(position as usize).copied();
        let time_of = |position: u64| {
            let file = files.open(files.parts[position as usize], self.policies);
            Ok::<_, AuditError>(file.map_err(to_audit_error)?.certificate().record.time)
        };
        let Range { start, end } = self.filter.in_time(0..files.parts.len() as u64, time_of)?;
        Ok(part(start).map_or(u64::MAX, |it| it.first)..part(end).map_or(u64::MAX, |it| it.end))
    }

    /// Reads parts at the same time.
    fn read(
        &self,
        source: &mut Source,
        parts: &[Range<u64>],
        covered: &Covered,
    ) -> AuditResult<Vec<Found>> {
        let begin = |part: &Range<u64>| PartSearch::new(self, part.clone());
        match source {
            Source::Folder(folder) => {
                let head = &covered.certified.head;
                let found =
                    folder.read(|log| on_threads(parts, |it| begin(it).in_log(log, head)))?;
                Ok(found.into_iter().collect::<Result<_, _>>()?)
            }
            Source::Archive(files) => on_threads(parts, |part| begin(part).in_archive(files)),
        }
    }
}

fn on_threads<T: Send, E: Send>(
    parts: &[Range<u64>],
    read: impl Fn(&Range<u64>) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(parts.iter().map(|part| scope.spawn(|| read(part))));
        threads
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

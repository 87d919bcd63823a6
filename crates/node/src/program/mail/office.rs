//! Feeds a [`MailSender`] the spool and the log's notes, and deletes the mail that has gone.

use super::{
    journal::Journal,
    relay::{Outgoing, RelayError},
};
use crate::api::{backend::Node, published::PublishedLog};
use quorate_config::Config;
use quorate_gateway::MailStatus;
use quorate_proof::Entry;
use quorate_replica::{
    entries::is_stripped,
    mail::{LIFETIME, MailAction, MailBook, MailId, MailRecord, MailSender, Note, TransferOutcome},
};
use quorate_store::{MailSpool, SpooledMail};
use quorate_system::{clock::wall_clock, files::ignore_not_found};
use quorate_types::{Index, LogItem, UnixMillis};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tracing::{info, warn};

/// How many entries one step reads.
const ENTRIES_PER_STEP: usize = 10_000;

/// How often all files are looked at, and how often the journal is shortened.
const SWEEP_PAUSE: Duration = Duration::from_millis(500);
const REWRITE_PAUSE: Duration = Duration::from_secs(60 * 60);

/// The end of a task.
pub(super) enum Event {
    Connected(Result<(), RelayError>),
    Ordered(Option<(Index, UnixMillis)>),
    Transferred(MailId, TransferOutcome, Option<RelayError>),
}

/// An action of the sender, with what it needs.
pub(super) enum Task {
    Connect,
    Order(Note),
    Transfer(Outgoing),
    Disconnect,
}

pub(super) struct Office {
    spool: MailSpool,
    journal: Journal,
    /// `None` until the journal has been read.
    sender: Option<MailSender>,
    /// The recipients in each file that still wait.
    files: BTreeMap<Arc<Path>, Vec<MailId>>,
    paths: BTreeMap<MailId, Arc<Path>>,
    /// The mail that was sent last, because it may have a thousand recipients.
    last: Option<(Arc<Path>, Arc<SpooledMail>)>,
    /// How many mails the instance had added when the spool was last listed.
    listed: Option<u64>,
    /// The earliest entry of any file so far.
    first: Option<Index>,
    lifetime: Duration,
    error: Option<String>,
    began: Instant,
    sweep_at: Duration,
    rewrite_at: Duration,
}

impl Office {
    pub(super) fn new(spool: MailSpool, config: &Config) -> Self {
        let days = config.file().log.erase_after_days;
        let erasure = days.map(|days| Duration::from_secs(days.saturating_mul(24 * 60 * 60)));
        Self {
            journal: Journal::of(spool.path()),
            spool,
            sender: None,
            files: BTreeMap::new(),
            paths: BTreeMap::new(),
            last: None,
            listed: None,
            first: None,
            lifetime: erasure.map_or(LIFETIME, |erasure| erasure.min(LIFETIME)),
            error: None,
            began: Instant::now(),
            sweep_at: Duration::ZERO,
            rewrite_at: Duration::ZERO,
        }
    }

    /// Returns what to do. After an error, nothing is begun, and nothing is forgotten.
    pub(super) fn step(
        &mut self,
        node: &Node,
        log: &PublishedLog,
        event: Option<Event>,
    ) -> io::Result<Vec<Task>> {
        let config = &node.config;
        let mut sender = match self.sender.take() {
            Some(sender) => sender,
            None => {
                let members = config.committee().n() as u16;
                MailSender::new(
                    config.me(),
                    members,
                    self.journal.read()?,
                    config.relay().is_some(),
                )
            }
        };
        event.into_iter().for_each(|event| self.handle(&mut sender, event));
        let tasks = self.advance(&mut sender, node, log);
        self.sender = Some(sender);
        tasks
    }

    fn handle(&mut self, sender: &mut MailSender, event: Event) {
        let now = self.began.elapsed();
        match event {
            Event::Connected(result) => {
                sender.on_connected(now, result.is_ok());
                result.err().into_iter().for_each(|error| self.note_error(&error, None));
            }
            Event::Ordered(logged) => sender.on_ordered(now, logged),
            Event::Transferred(id, outcome, error) => {
                sender.on_transferred(now, outcome);
                match error {
                    Some(error) => self.note_error(&error, Some(id)),
                    None => {
                        info!(%id, "sent a mail");
                        self.error = None;
                    }
                }
            }
        }
    }

    /// Only the status gets the relay's text, which may name a recipient.
    fn note_error(&mut self, error: &RelayError, id: Option<MailId>) {
        match id {
            Some(id) => warn!(%id, reply = error.code, code = "mail-relay", "a mail was not sent"),
            None if self.error.as_ref() == Some(&error.text) => {}
            None => warn!(reason = error.text, code = "mail-relay", "the relay cannot be used"),
        }
        self.error = Some(error.text.clone());
    }

    fn advance(
        &mut self,
        sender: &mut MailSender,
        node: &Node,
        log: &PublishedLog,
    ) -> io::Result<Vec<Task>> {
        let now = self.began.elapsed();
        // A full disk must not keep mail from expiring.
        let stored = self.journal.store(&mut sender.book);
        let added = node.status.instance().map_or(0, |instance| instance.mails.get());
        if now >= self.sweep_at && self.listed != Some(added) {
            self.add_new_files(sender)?;
            self.listed = Some(added);
        }
        let has_read_all = read_notes(&mut sender.book, self.first, &node.config, log);
        if now >= self.sweep_at {
            self.sweep(sender)?;
            node.mail.publish(self.status(sender, &node.config));
            self.sweep_at = now + SWEEP_PAUSE;
        }
        let has_read_all = stored.and(has_read_all)?;
        if now >= self.rewrite_at {
            // A clock that is days ahead would forget notes that a replay still needs.
            sender.book.forget_expired(wall_clock().min(newest_time(log)?));
            self.journal.rewrite(&mut sender.book)?;
            self.rewrite_at = now + REWRITE_PAUSE;
            self.listed = None;
        }
        if !has_read_all || !node.status.latest().readiness.is_ready() {
            return Ok(Vec::new());
        }
        let actions = sender.step(self.began.elapsed(), wall_clock());
        Ok(actions.into_iter().map(|action| self.task_of(action)).collect())
    }

    fn has_expired(&self, id: &MailId) -> bool {
        Duration::from_millis(wall_clock().0.saturating_sub(id.time.0)) >= self.lifetime
    }

    fn add_new_files(&mut self, sender: &mut MailSender) -> io::Result<()> {
        for path in self.spool.list()? {
            if self.files.contains_key(path.as_path()) {
                continue;
            }
            // A replay adds a damaged file again. It also adds mail that was sent long ago.
            let mail = match MailSpool::read(&path) {
                Ok(mail) => mail,
                Err(error) => {
                    warn!(%error, code = "program-files", "a mail cannot be read yet");
                    continue;
                }
            };
            let recipients = mail.iter().flat_map(|mail| &mail.recipients);
            let mut ids = Vec::from_iter(recipients.map(|(id, _address)| *id));
            self.first = self.first.into_iter().chain(mail.as_ref().map(|mail| mail.entry)).min();
            ids.retain(|id| !self.has_expired(id));
            if ids.is_empty() && mail.is_some() {
                info!(file = ?path.file_name(), "the program has written an expired mail");
            }
            let path = Arc::<Path>::from(path);
            for id in &ids {
                sender.add(*id);
                self.paths.insert(*id, path.clone());
            }
            self.files.insert(path, ids);
        }
        Ok(())
    }

    /// Deletes each file in which no recipient waits.
    fn sweep(&mut self, sender: &mut MailSender) -> io::Result<()> {
        let is_expired = |id: &&MailId| self.has_expired(id);
        for id in Vec::from_iter(sender.waiting().take_while(is_expired).copied()) {
            warn!(%id, code = "mail-waits", "an expired mail is deleted unsent");
            sender.remove(&id);
            self.paths.remove(&id);
        }
        self.paths.retain(|id, _path| !sender.book.is_done(id));
        let mut gone = Vec::<PathBuf>::new();
        for (path, ids) in &mut self.files {
            ids.retain(|id| self.paths.contains_key(id));
            gone.extend(ids.is_empty().then(|| path.to_path_buf()));
        }
        for path in gone {
            ignore_not_found(fs::remove_file(&path))?;
            self.files.remove(path.as_path());
        }
        Ok(())
    }

    fn status(&self, sender: &MailSender, config: &Config) -> MailStatus {
        let age = |id: &MailId| wall_clock().0.saturating_sub(id.time.0) / 1000;
        let sent_by = |member| sender.book.sent_by(member) as u64;
        MailStatus {
            waiting: self.paths.len() as u64,
            oldest_seconds: self.paths.keys().next().map_or(0, age),
            given_up: sender.book.given_up() as u64,
            sent: config.committee().replicas().map(sent_by).collect(),
            error: self.error.clone(),
        }
    }

    fn task_of(&mut self, action: MailAction) -> Task {
        match action {
            MailAction::Connect => Task::Connect,
            MailAction::Order(note) => Task::Order(note),
            MailAction::Transfer(id) => Task::Transfer(Outgoing { id, mail: self.mail_of(&id) }),
            MailAction::Disconnect => {
                self.last = None;
                Task::Disconnect
            }
        }
    }

    fn mail_of(&mut self, id: &MailId) -> Option<Arc<SpooledMail>> {
        let path = self.paths.get(id)?;
        if self.last.as_ref().is_none_or(|(last, _mail)| last != path) {
            self.last = Some((path.clone(), MailSpool::read(path).ok()??.into()));
        }
        self.last.as_ref().map(|(_path, mail)| mail.clone())
    }
}

fn time_of(item: &LogItem) -> io::Result<UnixMillis> {
    Ok(Entry::parse(&item.entry).map_err(io::Error::other)?.time)
}

fn newest_time(log: &PublishedLog) -> io::Result<UnixMillis> {
    let newest = log.items(Index(log.size().saturating_sub(1))).next().and_then(Result::ok);
    newest.map_or(Ok(UnixMillis(0)), |(_entry, item)| time_of(&item))
}

/// Reads new entries, once there has been any mail. Returns whether it has reached the log's end.
fn read_notes(
    book: &mut MailBook,
    first: Option<Index>,
    config: &Config,
    log: &PublishedLog,
) -> io::Result<bool> {
    let end = Index(log.size());
    // No earlier note concerns this member's first mail.
    if let Some(first) = first.filter(|first| book.next() == Index(0) && *first < end)
        && let Some(item) = log.items(first).next()
    {
        let (_entry, item) = item.map_err(|refusal| io::Error::other(refusal.detail))?;
        book.add(MailRecord::Horizon(time_of(&item)?));
        book.add(MailRecord::Read(first));
    }
    if book.next() == Index(0) || book.next() >= end {
        return Ok(true);
    }
    let mut next = book.next();
    let mut missed = None;
    for item in log.items(next).take(ENTRIES_PER_STEP) {
        let (entry, item) = item.map_err(|refusal| io::Error::other(refusal.detail))?;
        let policy = config.policies().covering(entry.next().0);
        let note = item.exchange.as_ref().and_then(|it| Note::signed_in(&it.request, policy));
        if let Some(note) = note {
            book.on_note(note, time_of(&item)?, policy.witnesses().len() as u16);
        } else if is_stripped(&item) {
            missed = Some(time_of(&item)?);
        }
        next = entry.next();
    }
    // Any of those entries may have been a note, so the earlier mail is left to the others.
    missed.into_iter().for_each(|time| book.add(MailRecord::Horizon(time)));
    book.add(MailRecord::Read(next));
    Ok(next >= end)
}

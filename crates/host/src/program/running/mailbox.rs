//! Gives each mail of a program to a call, and to each of its recipients an ID.
//!
//! Under `timers`, a program rests between two calls. So all instances have written the same mail
//! by then, and it belongs to the earlier call. That of a start belongs to the first one.
//!
//! During a long job, calls go on without that rest, and instances differ on the call. So from
//! edition 6 on, the ID of a further image's mail comes from the last call that followed a rest.

use super::Program;
use crate::agreed::ProgramSecret;
use quorate_replica::mail::MailId;
use quorate_sandbox::{MailFile, WrittenMail};
use quorate_store::{MailSpool, SpooledMail};
use quorate_types::{Call, Index, UnixMillis};
use quorate_version::FilesError;
use ring::hmac;
use std::{
    collections::{BTreeMap, VecDeque},
    future::pending,
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// How often an idle instance looks for mail.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// After so long without a rest, a job's mail takes a later call, so that none is born expired.
const JOB_MS_MAX: u64 = 12 * 60 * 60 * 1000;

/// The entry of a call, and its time.
type Caller = (Index, UnixMillis);

/// The calls from which a mail can get its ID.
#[derive(Clone, Copy, Debug)]
struct Calls {
    last: Caller,
    /// The one at which the work since the last rest has begun.
    of_job: Caller,
}

/// The mail of one start.
#[derive(Debug)]
pub(super) struct Mailbox {
    file: Arc<MailFile>,
    key: hmac::Key,
    /// The mail before this offset has its call.
    assigned_end: u64,
    last_call: Option<Calls>,
    assigned: VecDeque<(Calls, Range<u64>)>,
    /// For the calls of the last mail that was moved: how many mails each tag has had.
    counted: BTreeMap<Index, BTreeMap<[u8; 16], u32>>,
}

impl Mailbox {
    pub(super) fn new(file: MailFile, secret: Option<ProgramSecret>) -> Self {
        let secret = secret.map(|secret| secret.secret).unwrap_or_default();
        Self {
            file: Arc::new(file),
            key: hmac::Key::new(hmac::HMAC_SHA256, &[b"quorate-mail/1", &secret[..]].concat()),
            assigned_end: 0,
            last_call: None,
            assigned: VecDeque::new(),
            counted: Default::default(),
        }
    }

    fn assign(&mut self) {
        let Some(call) = self.last_call else { return };
        while let Some(range) = self.file.mail_at(self.assigned_end) {
            self.assigned_end = range.end;
            self.assigned.push_back((call, range));
        }
    }

    fn begin_call(&mut self, last: Caller, is_during_job: bool) {
        self.assign();
        let goes_on = |(_, begun): &Caller| is_during_job && last.1.0 < begun.0 + JOB_MS_MAX;
        let of_job = self.last_call.map(|calls| calls.of_job).filter(goes_on).unwrap_or(last);
        self.last_call = Some(Calls { last, of_job });
    }

    /// Whether the start has written mail, which waits for a call.
    pub(super) fn lacks_call(&self) -> bool {
        self.last_call.is_none() && self.file.mail_at(0).is_some()
    }

    fn tag(&self, entry: Index, address: &str) -> [u8; 16] {
        let text = format!("{entry} {}", address.to_lowercase());
        let hash = hmac::sign(&self.key, text.as_bytes());
        std::array::from_fn(|at| hash.as_ref()[at])
    }

    /// Returns whether there was a mail of a call before `end`.
    fn move_one(&mut self, end: Index, spool: &MailSpool) -> Result<bool, FilesError> {
        self.assign();
        let first = self.assigned.front().filter(|(calls, _range)| calls.last.0 < end);
        let Some((Calls { last, of_job }, range)) = first.cloned() else { return Ok(false) };
        let WrittenMail { sender, recipients, body, is_further } =
            self.file.read(&range).map_err(FilesError::at(spool.path()))?;
        self.counted.retain(|entry, _counts| [last.0, of_job.0].contains(entry));
        let (entry, time) = if is_further { of_job } else { last };
        let counts = self.counted.get(&entry);
        let with_id = |address: String| {
            let tag = self.tag(entry, &address);
            let number = counts.and_then(|counts| counts.get(&tag)).copied().unwrap_or(0);
            (MailId { time, tag, number }, address)
        };
        let recipients = recipients.into_iter().map(with_id).collect();
        let mail = SpooledMail { entry: of_job.0, sender, recipients, body };
        spool.add(&mail)?;
        let counts = mail.recipients.iter().map(|(id, _address)| (id.tag, id.number + 1));
        self.counted.entry(entry).or_default().extend(counts);
        self.assigned.pop_front();
        self.file.erase_before(range.end);
        Ok(true)
    }
}

impl Program {
    /// Announces a call of the log. The mail so far belongs to the previous one.
    pub(crate) async fn begin_call(&mut self, call: &Call) {
        if self.mailbox.is_some() {
            self.settle().await;
            let is_during_job =
                self.has_unfinished_timers().await && self.plan.behaviour().names_mail_by_job;
            if let Some(mailbox) = &mut self.mailbox {
                mailbox.begin_call((call.index, call.time), is_during_job);
            }
        }
        self.begin_request(call.time, call.seed).await;
    }

    /// Moves a mail of a call before `end` to the spool. Returns whether there was one.
    pub(crate) fn move_one_mail(
        &mut self,
        end: Index,
        spool: &MailSpool,
    ) -> Result<bool, FilesError> {
        self.mailbox.as_mut().map_or(Ok(false), |mailbox| mailbox.move_one(end, spool))
    }

    /// Returns a future that ends a little after a call has mail that is not in the spool.
    pub(crate) fn wait_for_mail(&self) -> impl Future<Output = ()> + use<> {
        let called = self.mailbox.as_ref().filter(|mailbox| mailbox.last_call.is_some());
        let watched = called.map(|it| (it.file.clone(), it.assigned_end, it.assigned.is_empty()));
        async move {
            let Some((file, offset, is_empty)) = watched else { return pending().await };
            sleep(POLL_PERIOD).await;
            while is_empty && file.mail_at(offset).is_none() {
                sleep(POLL_PERIOD).await;
            }
        }
    }

    /// Whether it has written any mail since its start, if nothing collects that.
    pub(crate) fn has_written_mail(&self) -> bool {
        self.mailbox.as_ref().is_some_and(|mailbox| mailbox.file.mail_at(0).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::Store;
    use std::{collections::BTreeSet, path::PathBuf};

    /// Takes calls with their entries, a `+` if they begin during a job, and mails between them.
    /// One to `w` is a worker's. Returns the IDs.
    fn ids_of(steps: &str) -> Vec<MailId> {
        let folder = tempfile::tempdir().unwrap();
        let spool = Store::at(folder.path()).mail();
        let file = MailFile::create(folder.path()).unwrap();
        let mut sink = MailFile::open(&file.path()).unwrap();
        let mut mailbox = Mailbox::new(file, None);
        for step in steps.split(' ') {
            if let Ok(entry) = step.parse() {
                mailbox
                    .begin_call((Index(entry), UnixMillis(entry * 60_000)), step.starts_with('+'));
                while mailbox.move_one(Index(entry), &spool).unwrap() {}
            } else {
                let (recipients, is_further) = (vec![step.to_owned()], step == "w");
                sink.append(&WrittenMail { recipients, is_further, ..Default::default() }).unwrap();
            }
        }
        let id_in = |path: &PathBuf| MailSpool::read(path).unwrap().unwrap().recipients[0].0;
        BTreeSet::from_iter(spool.list().unwrap().iter().map(id_in)).into_iter().collect()
    }

    #[test]
    fn a_long_jobs_mail_has_the_same_ids_however_far_it_has_got_at_each_call() {
        let ids = ids_of("5 w w w +6 a +7 a 8 w 9");
        assert_eq!(ids, ids_of("5 w +6 w a +7 a w 8 w 9"));
        assert_eq!(Vec::from_iter(ids.iter().map(|id| id.time.0 / 60_000)), [5, 5, 5, 6, 7, 8]);
        assert_eq!(ids_of("5 +6 w"), [], "its call may still go unanswered");
        assert_eq!(ids_of("5 +724 +725 +726 w 727")[0].time.0, 725 * 60_000);
    }

    #[test]
    fn a_mail_has_the_same_ids_whenever_it_is_collected_but_only_after_its_call_is_confirmed() {
        let spooled = [false, true].map(|is_eager| {
            let folder = tempfile::tempdir().unwrap();
            let spool = Store::at(folder.path()).mail();
            let file = MailFile::create(folder.path()).unwrap();
            let mut sink = MailFile::open(&file.path()).unwrap();
            let mut mailbox = Mailbox::new(file, None);
            for step in ["a", "5", "A b", "6", "a"] {
                if let Ok(entry) = step.parse() {
                    mailbox.begin_call((Index(entry), UnixMillis(7)), false);
                    assert!(!mailbox.move_one(Index(5), &spool).unwrap());
                } else {
                    let recipients = step.split(' ').map(str::to_owned).collect();
                    sink.append(&WrittenMail { recipients, ..WrittenMail::default() }).unwrap();
                }
                assert_eq!(mailbox.lacks_call(), mailbox.last_call.is_none());
                while is_eager && mailbox.move_one(Index(9), &spool).unwrap() {}
            }
            while mailbox.move_one(Index(9), &spool).unwrap() {}
            let read = |path: &PathBuf| MailSpool::read(path).unwrap().unwrap();
            let mut mails = Vec::from_iter(spool.list().unwrap().iter().map(read));
            mails.sort_by_key(|mail| (mail.entry, mail.recipients.len()));
            mails
        });
        assert_eq!(spooled[0], spooled[1]);
        let ids = Vec::from_iter(spooled[0].iter().map(|mail| mail.recipients[0].0));
        assert_eq!(Vec::from_iter(spooled[0].iter().map(|mail| mail.entry.0)), [5, 5, 6]);
        assert_eq!(ids[1], MailId { number: 1, ..ids[0] });
        assert!(ids[2].number == 0 && ids[2].tag != ids[0].tag);
    }
}

//! Gives each mail of a program to a call, and to each of its recipients an ID.
//!
//! Under `timers`, a program rests between two calls. So all instances have written the same mail
//! by then, and it belongs to the earlier call. That of a start belongs to the first one.

use super::Program;
use crate::{
    agreed::ProgramSecret,
    program::{FilesError, MailSpool, SpooledMail, mail_file::MailFile},
};
use quorate_replica::mail::MailId;
use quorate_types::{Call, Index, UnixMillis};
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

/// The entry of a call, and its time.
type Caller = (Index, UnixMillis);

/// The mail of one start.
#[derive(Debug)]
pub(super) struct Mailbox {
    file: Arc<MailFile>,
    key: hmac::Key,
    /// The mail before this offset has its call.
    assigned_end: u64,
    last_call: Option<Caller>,
    assigned: VecDeque<(Caller, Range<u64>)>,
    /// The entry of the last mail that was moved, and how many of its mails each tag has had.
    counted: (Index, BTreeMap<[u8; 16], u32>),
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

    fn begin_call(&mut self, call: Caller) {
        self.assign();
        self.last_call = Some(call);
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
        let first = self.assigned.front().filter(|((entry, _time), _range)| *entry < end);
        let Some(((entry, time), range)) = first.cloned() else { return Ok(false) };
        let mail = self.file.read(&range).map_err(FilesError::at(spool.path()))?;
        if self.counted.0 != entry {
            self.counted = (entry, BTreeMap::new());
        }
        let with_id = |address: String| {
            let tag = self.tag(entry, &address);
            let number = self.counted.1.get(&tag).copied().unwrap_or(0);
            (MailId { time, tag, number }, address)
        };
        let recipients = mail.recipients.into_iter().map(with_id).collect();
        let mail = SpooledMail { entry, sender: mail.sender, recipients, body: mail.body };
        spool.add(&mail)?;
        self.counted.1.extend(mail.recipients.iter().map(|(id, _address)| (id.tag, id.number + 1)));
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
        }
        if let Some(mailbox) = &mut self.mailbox {
            mailbox.begin_call((call.index, call.time));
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
    use crate::program::mail_file::WrittenMail;

    #[test]
    fn a_mail_has_the_same_ids_whenever_it_is_collected_but_only_after_its_call_is_confirmed() {
        let spooled = [false, true].map(|is_eager| {
            let folder = tempfile::tempdir().unwrap();
            let spool = MailSpool::beside(&folder.path().join("program"));
            let file = MailFile::create(folder.path()).unwrap();
            let mut sink = MailFile::open(&file.path()).unwrap();
            let mut mailbox = Mailbox::new(file, None);
            for step in ["a", "5", "A b", "6", "a"] {
                if let Ok(entry) = step.parse() {
                    mailbox.begin_call((Index(entry), UnixMillis(7)));
                    assert!(!mailbox.move_one(Index(5), &spool).unwrap());
                } else {
                    let recipients = step.split(' ').map(str::to_owned).collect();
                    sink.append(&WrittenMail { recipients, ..WrittenMail::default() }).unwrap();
                }
                assert_eq!(mailbox.lacks_call(), mailbox.last_call.is_none());
                while is_eager && mailbox.move_one(Index(9), &spool).unwrap() {}
            }
            while mailbox.move_one(Index(9), &spool).unwrap() {}
            let read = |path: &std::path::PathBuf| MailSpool::read(path).unwrap().unwrap();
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

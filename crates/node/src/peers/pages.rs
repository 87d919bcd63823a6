//! Reads pages of the log for lagging peers, on a separate thread.

use crate::{link::Links, peers::faults::Faults};
use bytes::Bytes;
use quorate_ledger::{FileDisk, LogReader, Seal};
use quorate_replica::{
    Signatures,
    entries::{EntriesRequest, answer},
    message::Sync,
};
use quorate_types::ReplicaId;
use std::{
    io,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
};
use tracing::debug;

/// How many requests may wait, for all peers together. A peer repeats a request that is dropped.
const WAITING_MAX: usize = 32;

/// Passes requests for pages to the thread.
pub(crate) struct PageSender(SyncSender<PageRequest>);

struct PageRequest {
    to: ReplicaId,
    question: EntriesRequest,
}

/// Answers requests for pages.
pub(crate) struct PageReader {
    pub(crate) reader: LogReader<FileDisk>,
    pub(crate) links: Links,
    pub(crate) faults: Arc<Faults>,
    /// Encodes a page as a frame.
    pub(crate) encode: Box<dyn Fn(Sync) -> Bytes + Send>,
}

impl PageSender {
    /// Starts the thread.
    pub(crate) fn start(pages: PageReader) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        thread::Builder::new().name("pages".into()).spawn(move || pages.run(&receiver))?;
        Ok(Self(sender))
    }

    /// Queues a request for a page, unless too many wait.
    pub(crate) fn send(&self, to: ReplicaId, question: EntriesRequest) {
        if self.0.try_send(PageRequest { to, question }).is_err() {
            debug!(%to, "dropped a request for a page: too many wait");
        }
    }
}

impl PageReader {
    fn run(&self, requests: &Receiver<PageRequest>) {
        while let Ok(PageRequest { to, question }) = requests.recv() {
            let item = |index| self.reader.item(index).ok().flatten();
            let path = |index, size| self.reader.path(index, size).ok().flatten();
            let seal = |position| {
                let Seal { size, signatures } = self.reader.seal_after(position)?;
                Some((size, Signatures::from_digest(signatures)))
            };
            match answer(question, item, path, seal) {
                Some(answer) => self.faults.send(&self.links, to, (self.encode)(answer)),
                None => debug!(%to, ?question, "a requested page is not in the log"),
            }
        }
    }
}

//! Reads pages of the log for lagging peers, on a separate thread.

use crate::peers::{carrier::BodyCarrier, faults::Faults};
use quorate_ledger::{FileDisk, LogReader, Seal};
use quorate_replica::{
    Message, Signatures,
    entries::{EntriesRequest, answer},
    message::Sync,
};
use quorate_types::ReplicaId;
use std::{
    io,
    sync::{
        Arc,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
};
use tracing::debug;

/// How many requests may wait, for all peers together. A peer repeats a request that is dropped.
const WAITING_MAX: usize = 32;

/// Passes requests for pages to the thread.
pub(crate) struct PageSender(SyncSender<(ReplicaId, EntriesRequest)>);

impl PageSender {
    /// Starts the thread.
    pub(crate) fn start(
        log: LogReader<FileDisk>,
        carrier: Arc<BodyCarrier>,
        faults: Arc<Faults>,
    ) -> io::Result<Self> {
        let (sender, requests) = sync_channel(WAITING_MAX);
        thread::Builder::new().name("pages".into()).spawn(move || {
            for (to, request) in requests {
                match read_page(&log, request) {
                    Some(page) => faults.send(to, carrier.encode(&Message::Sync(page))),
                    None => debug!(%to, question = ?request, "a requested page is not in the log"),
                }
            }
        })?;
        Ok(Self(sender))
    }

    /// Queues a request for a page, unless too many wait.
    pub(crate) fn send(&self, to: ReplicaId, request: EntriesRequest) {
        if self.0.try_send((to, request)).is_err() {
            debug!(%to, "dropped a request for a page: too many wait");
        }
    }
}

fn read_page(log: &LogReader<FileDisk>, request: EntriesRequest) -> Option<Sync> {
    let item = |index| log.item(index).ok().flatten();
    let path = |index, size| log.path(index, size).ok().flatten();
    let seal = |position| {
        let Seal { size, signatures } = log.seal_after(position)?;
        Some((size, Signatures::from_digest(signatures)))
    };
    answer(request, item, path, seal)
}

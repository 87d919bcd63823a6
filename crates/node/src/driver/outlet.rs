//! What the replica's effects do to the world: the log of entries, the links, the gateway.

use crate::{
    cometbft::CometBft,
    counter::CounterProcess,
    driver::{barrier, replies::Replies},
    error::fatal::Fatal,
    link::Links,
    peers::{faults::Faults, pages::PageSender},
    status::BarrierMetrics,
    storage::{full_disk::retry_while_full, log_writer::LogWriter, snapshots::SnapshotSaver},
};
use bytes::Bytes;
use quorate_crypto::counter::{Certified, CounterError, Request};
use quorate_host::Host;
use quorate_ledger::Seal;
use quorate_protocol::{To, orderer::ToOrderer};
use quorate_replica::{Reply, Signatures, Snapshot, Ticket, entries::Question};
use quorate_system::files;
use quorate_types::{Batch, Call, Index, LogItem, ReplicaId, Slot, StableCertificate};
use std::{io::ErrorKind, path::PathBuf, sync::Arc};
use tracing::{debug, warn};

/// One thing that leaves the replica.
#[derive(Debug)]
pub(crate) enum Action {
    /// Append to the log of entries.
    Append { from: Index, items: Arc<Vec<LogItem>> },
    /// Cut the log of entries.
    Truncate { size: u64 },
    /// Keep a certificate.
    Certify(Arc<StableCertificate>),
    /// Save a snapshot.
    Snapshot(Arc<Snapshot>),
    /// Send a message in its wire form.
    Send { to: To, bytes: Bytes },
    /// Have the trusted counter certify something.
    Attest(Request),
    /// Read a page of the log, and send it.
    SendPage { to: ReplicaId, question: Question },
    /// Keep what the clients' signatures come to at a size of the log.
    Seal { size: u64, signatures: Signatures },
    /// Have the own instance of the service execute a slot's calls.
    Call { slot: Slot, calls: Arc<Vec<Call>> },
    /// Tell whether the own instance kept up in a slot.
    Agreed { slot: Slot, kept_up: bool },
    /// The replica lost its disk.
    DiskLost,
    /// It has a vote log from here on, and votes.
    Voting,
    /// Answer a gateway.
    Reply { ticket: Ticket, reply: Reply },
    /// End the process.
    Halt(String),
    /// Tell the program that orders in the engine's place.
    ToOrderer(ToOrderer<Batch>),
}

/// Who hears what the trusted counter says.
pub(crate) type AttestationSink =
    Box<dyn Fn(Request, Result<Certified, CounterError>) + Send + Sync + 'static>;

/// See the module.
pub(crate) struct Outlet {
    pub(crate) me: ReplicaId,
    pub(crate) n: u16,
    pub(crate) log: Arc<LogWriter>,
    pub(crate) links: Links,
    pub(crate) faults: Arc<Faults>,
    pub(crate) replies: Arc<Replies>,
    pub(crate) snapshots: SnapshotSaver,
    pub(crate) fatal: Fatal,
    pub(crate) pages: PageSender,
    pub(crate) host: Option<Host>,
    /// The trusted counter, where the engine needs one, and who hears what it says.
    pub(crate) counter: Option<(CounterProcess, AttestationSink)>,
    pub(crate) cometbft: Option<CometBft>,
    pub(crate) metrics: Arc<BarrierMetrics>,
    /// Where to note that the keys have voted, if anywhere.
    pub(crate) voted_note: Option<PathBuf>,
}

impl Outlet {
    fn append(&self, from: Index, items: &[LogItem]) {
        let mut log = self.log.lock();
        if log.size() != from.0 {
            let size = log.size();
            drop(log);
            let reason = format!("the log has {size} entries, and is to go on at {from}");
            self.fatal.halt("log-gap", reason);
            return;
        }
        if let Err(error) = retry_while_full(&self.metrics.stuck, || log.append(items)) {
            self.fatal.halt(error.code(), error.to_string());
        }
        drop(log);
        if let Some(host) = &self.host {
            host.grown();
        }
    }

    /// Notes beside the keys that they have voted. Never before there is a vote log: a crash
    /// between the two would make a first start a lost disk, of all if their power fails at once.
    pub(crate) fn note_vote(&self) {
        const TEXT: &str =
            "These keys have voted. Without a vote log, their replica lost its disk.\n";
        let Some(path) = &self.voted_note else { return };
        match files::write_new(path, TEXT) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                // The others know it, too, as long as not all data is lost at once.
                let path = path.display();
                warn!(%path, %error, code = "keys-not-noted", "cannot note that the keys vote");
            }
            _ => {}
        }
    }

    /// Without its counter a replica says nothing that counts: it starts again, with another one.
    fn attest(&self, request: Request) {
        let Some((counter, attested)) = &self.counter else { return };
        match counter.certify(&request) {
            Err(CounterError::Gone(reason)) => {
                let message = format!("the trusted counter does not answer: {reason}");
                self.fatal.halt("counter-lost", message);
            }
            answer => attested(request, answer),
        }
    }

    fn send(&self, to: &To, bytes: &Bytes) {
        let one = |replica| {
            if replica != self.me {
                self.faults.send(&self.links, replica, bytes.clone());
            }
        };
        match to {
            To::All => (0..self.n).map(ReplicaId).for_each(one),
            To::Group(replicas) => replicas.iter().copied().for_each(one),
            To::One(replica) => one(*replica),
        }
    }
}

impl barrier::Outlet<Action> for Outlet {
    fn release(&self, action: Action) {
        // What follows may rest on what failed.
        if self.fatal.reason().is_some() {
            return;
        }
        match action {
            Action::Append { from, items } => self.append(from, &items),
            Action::Truncate { size } => {
                if let Err(error) = self.log.truncate(size) {
                    self.fatal.halt(error.code(), error.to_string());
                }
            }
            Action::Certify(certificate) => {
                if let Err(error) = self.log.lock().put_certificate(&certificate) {
                    // The next certificate covers this one's entries too.
                    warn!(%error, code = error.code(), "a certificate was not stored");
                    if error.is_fatal() {
                        self.fatal.halt(error.code(), error.to_string());
                    }
                } else if let Some(cometbft) = &self.cometbft {
                    cometbft.certified(&certificate);
                }
            }
            Action::Snapshot(snapshot) => self.snapshots.save(snapshot),
            Action::Send { to, bytes } => self.send(&to, &bytes),
            Action::Attest(request) => self.attest(request),
            Action::SendPage { to, question } => self.pages.send(to, question),
            Action::Seal { size, signatures } => {
                let seal = Seal { size, signatures: signatures.digest() };
                if let Err(error) = self.log.lock().put_seal(seal) {
                    // The next one does as well.
                    debug!(%error, code = error.code(), "a seal was not stored");
                }
            }
            Action::Call { slot, calls } => {
                // The replica calls nobody without an instance.
                if let Some(host) = &self.host {
                    host.call(slot, calls);
                }
            }
            Action::Voting => self.note_vote(),
            Action::DiskLost => {
                if let Some(host) = &self.host {
                    host.lose();
                }
            }
            Action::Agreed { slot, kept_up } => {
                if let Some(host) = &self.host {
                    host.agreed(slot, kept_up);
                }
            }
            Action::Reply { ticket, reply } => self.replies.answer(ticket, reply),
            Action::Halt(reason) => self.fatal.halt("halted", reason),
            Action::ToOrderer(command) => {
                if let Some(cometbft) = &self.cometbft {
                    cometbft.handle(command);
                }
            }
        }
    }

    fn sync_log(&self) -> bool {
        let synced = retry_while_full(&self.metrics.stuck, || self.log.sync());
        if let Err(error) = &synced {
            self.fatal.halt(error.code(), error.to_string());
        }
        synced.is_ok()
    }

    fn halt(&self, code: &'static str, reason: String) {
        self.fatal.halt(code, reason);
    }
}

//! Carries out the replica's effects on the log of entries, the links and the gateway.

use super::read_instance::ReadInstance;
use crate::{
    cometbft::CometBft,
    counter::CounterProcess,
    driver::{barrier, replies::Replies},
    error::fatal::Fatal,
    inbox::{Inbox, Notice},
    ordering_group::OrderingGroup,
    peers::{faults::Faults, pages::PageSender, sequencers::ServerFeed},
    status::{BarrierMetrics, NodeStatus},
    storage::{full_disk::retry_while_full, log_writer::LogWriter, snapshots::SnapshotSaver},
};
use bytes::Bytes;
use quorate_crypto::counter::{CertifyRequest, CounterError};
use quorate_host::Host;
use quorate_ledger::Seal;
use quorate_proof::PolicyChain;
use quorate_protocol::{To, orderer::ToOrderer};
use quorate_replica::{
    Reply, Signatures, Snapshot, Ticket, entries::EntriesRequest, instance::Hint,
};
use quorate_rollup::base::server::ServerInput;
use quorate_system::files;
use quorate_types::{
    Batch, Call, Committee, Epoch, Index, LogItem, ReplicaId, Slot, StableCertificate,
};
use std::{io::ErrorKind, path::PathBuf, sync::Arc};
use tracing::{debug, warn};

/// An effect that the barrier has released.
#[derive(Debug)]
pub(crate) enum Action {
    /// Append to the log of entries.
    Append {
        from: Index,
        items: Arc<Vec<LogItem>>,
    },
    /// Truncate the log of entries.
    Truncate {
        size: u64,
    },
    /// Store a certificate.
    Certify(Arc<StableCertificate>),
    /// Save a snapshot.
    Snapshot(Arc<Snapshot>),
    /// Send a message in its wire form.
    Send {
        to: To,
        bytes: Bytes,
    },
    /// Have the trusted counter certify something.
    Attest(CertifyRequest),
    /// Read a page of the log, and send it.
    SendPage {
        to: ReplicaId,
        request: EntriesRequest,
    },
    /// Store the digest of the clients' signatures up to a size of the log.
    Seal {
        size: u64,
        signatures: Signatures,
    },
    /// Have this replica's service instance execute a slot's calls.
    Call {
        slot: Slot,
        calls: Arc<Vec<Call>>,
    },
    /// Let the instance execute the next slot's calls early.
    CallAhead(Hint),
    /// End the wait of a returning instance for partners.
    Resume {
        slot: Slot,
        may_execute: bool,
    },
    /// Have the read instance answer reads, after this many log entries.
    ReadCalls {
        id: u64,
        size: u64,
        calls: Vec<Call>,
    },
    /// Tell the host whether its instance gave the agreed responses in a slot.
    Agreed {
        slot: Slot,
        kept_up: bool,
    },
    /// The replica lost its disk.
    DiskLost,
    /// The replica now has a vote log, and votes.
    Voting,
    /// Answer a gateway.
    Reply {
        ticket: Ticket,
        reply: Reply,
    },
    /// End the process.
    Halt(String),
    EndEpoch(Arc<PolicyChain>),
    /// Pass a command to CometBFT, or a request to the ordering group.
    ToOrderer(ToOrderer<Batch>),
}

/// Receives entries once they are in the log. It must not block.
pub(crate) type AppendHook = Box<dyn Fn(Index, Arc<Vec<LogItem>>) + Send + std::marker::Sync>;

/// The destinations of the replica's effects.
pub(crate) struct Outlet {
    pub(crate) me: ReplicaId,
    pub(crate) committee: Committee,
    pub(crate) epoch: Epoch,
    pub(crate) status: Arc<NodeStatus>,
    pub(crate) log: Arc<LogWriter>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) faults: Arc<Faults>,
    pub(crate) replies: Arc<Replies>,
    pub(crate) snapshots: SnapshotSaver,
    pub(crate) fatal: Fatal,
    pub(crate) pages: PageSender,
    pub(crate) host: Option<Arc<Host>>,
    pub(crate) read_instance: ReadInstance,
    /// The trusted counter, if the engine needs one.
    pub(crate) counter: Option<CounterProcess>,
    pub(crate) cometbft: Option<CometBft>,
    pub(crate) ordering_group: Option<Arc<OrderingGroup>>,
    pub(crate) metrics: Arc<BarrierMetrics>,
    /// The file that records that the keys have voted, if there is one.
    pub(crate) voted_marker: Option<PathBuf>,
    pub(crate) sequencers: Option<ServerFeed>,
    pub(crate) on_append: Option<AppendHook>,
}

impl Outlet {
    fn append(&self, from: Index, items: &[LogItem]) {
        let mut log = self.log.lock();
        if log.size() != from.0 {
            let size = log.size();
            drop(log);
            let reason = format!("the log has {size} entries, but the replica appends at {from}");
            return self.fatal.halt("log-gap", reason);
        }
        if let Err(error) = retry_while_full(&self.metrics.disk, || log.append(items)) {
            self.fatal.halt(error.code(), error.to_string());
        }
        drop(log);
        if let Some(instance) = self.status.instance() {
            instance.note_full_slots(from, items);
        }
        self.status.work.end_before(from.0 + items.len() as u64);
        self.with_host(Host::on_log_grown);
        self.read_instance.advance(from.0 + items.len() as u64);
    }

    fn certify(&self, certificate: Arc<StableCertificate>) {
        let stored = self.metrics.disk.time(|| self.log.lock().put_certificate(&certificate));
        if let Err(error) = stored {
            // The next certificate covers this one's entries too.
            warn!(%error, code = error.code(), "a certificate was not stored");
            if error.is_fatal() {
                self.fatal.halt(error.code(), error.to_string());
            }
            return;
        }
        self.status.stored_size.send_replace(certificate.head.size);
        // A fetched state replaces entries that are never appended.
        self.status.work.end_before(certificate.head.size);
        if certificate.record.epoch == self.epoch {
            let _ = self.status.epoch.begun.set(());
        }
        if let Some(cometbft) = &self.cometbft {
            cometbft.certified(&certificate);
        }
        if let Some(sequencers) = &self.sequencers {
            sequencers.send(ServerInput::Certified(certificate));
        }
    }

    /// Only a replica with a service instance has a host.
    fn with_host(&self, action: impl FnOnce(&Host)) {
        if let Some(host) = &self.host {
            action(host);
        }
    }

    /// Records beside the keys that they have voted. The vote log must exist first. Otherwise a
    /// crash in between would look like a lost disk, at all replicas if their power fails at once.
    pub(crate) fn mark_voted(&self) {
        const TEXT: &str =
            "These keys have voted. Without a vote log, their replica lost its disk.\n";
        let Some(path) = &self.voted_marker else { return };
        match files::write_new(path, TEXT) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                // The peers know it too, unless all replicas lose their data at once.
                let path = path.display();
                warn!(%path, %error, code = "keys-not-noted", "cannot record that the keys vote");
            }
            _ => {}
        }
    }

    /// Without its counter a replica cannot vote, so it halts. Its next start gets a new counter.
    fn attest(&self, request: CertifyRequest) {
        let Some(counter) = &self.counter else { return };
        match counter.certify(&request) {
            Err(CounterError::Gone(reason)) => {
                let message = format!("the trusted counter does not answer: {reason}");
                self.fatal.halt("counter-lost", message);
            }
            answer => self.inbox.notify(Notice::Attested { request, answer }),
        }
    }

    fn send(&self, to: &To, bytes: &Bytes) {
        let one = |replica| {
            if replica != self.me {
                self.faults.send(replica, bytes.clone());
            }
        };
        match to {
            To::All => self.committee.replicas().for_each(one),
            To::Group(replicas) => replicas.iter().copied().for_each(one),
            To::One(replica) => one(*replica),
        }
    }
}

impl barrier::Outlet<Action> for Outlet {
    fn release(&self, action: Action) {
        // A later action may depend on the one that failed.
        if self.fatal.reason().is_some() {
            return;
        }
        match action {
            Action::Append { from, items } => {
                self.append(from, &items);
                if let Some(hook) = &self.on_append {
                    hook(from, items);
                }
            }
            Action::Truncate { size } => {
                self.status.work.end_before(u64::MAX);
                if let Err(error) = self.log.truncate(size) {
                    self.fatal.halt(error.code(), error.to_string());
                }
            }
            Action::Certify(certificate) => self.certify(certificate),
            Action::Snapshot(snapshot) => self.snapshots.save(snapshot),
            Action::Send { to, bytes } => self.send(&to, &bytes),
            Action::Attest(request) => self.attest(request),
            Action::SendPage { to, request } => self.pages.send(to, request),
            Action::Seal { size, signatures } => {
                let seal = Seal { size, signatures: signatures.digest() };
                if let Err(error) = self.log.lock().put_seal(seal) {
                    // The next seal can replace this one.
                    debug!(%error, code = error.code(), "a seal was not stored");
                }
            }
            Action::Call { slot, calls } => self.with_host(|host| {
                self.status.work.begin(&calls);
                host.call(slot, calls);
            }),
            Action::CallAhead(hint) => self.with_host(|host| host.call_ahead(hint)),
            Action::Resume { slot, may_execute } => {
                self.with_host(|host| host.resume(slot, may_execute))
            }
            Action::ReadCalls { id, size, calls } => self.read_instance.read(id, size, calls),
            Action::Voting => self.mark_voted(),
            Action::DiskLost => self.with_host(Host::on_disk_lost),
            Action::Agreed { slot, kept_up } => self.with_host(|it| it.on_agreed(slot, kept_up)),
            Action::Reply { ticket, reply } => self.replies.answer(ticket, reply),
            Action::EndEpoch(chain) => self.status.epoch.end_with(chain, None),
            Action::Halt(reason) => self.fatal.halt("halted", reason),
            Action::ToOrderer(ToOrderer::Ring(request)) => {
                if let Some(group) = &self.ordering_group {
                    group.send(request);
                }
            }
            Action::ToOrderer(command) => {
                if let Some(cometbft) = &self.cometbft {
                    cometbft.handle(command);
                }
            }
        }
    }

    fn sync_log(&self) -> bool {
        let synced = retry_while_full(&self.metrics.disk, || self.log.sync());
        if let Err(error) = &synced {
            self.fatal.halt(error.code(), error.to_string());
        }
        synced.is_ok()
    }

    fn halt(&self, code: &'static str, reason: String) {
        self.fatal.halt(code, reason);
    }
}

//! An instance's connection: reads its messages in batches, and keeps what belongs to it.
//!
//! A batch ends at Sync, at Flush, after a Query, and after a statement whose outcome decides what
//! the next messages mean. It never ends because of how bytes arrive, so instances make equal ones.

use super::{
    cancel::Cancel,
    core::Core,
    entry::Entered,
    listen::Listening,
    operation::{Action, Batch, Outcome, Phase},
    plan::{Edits, Kind, Names, Plan, ends_batch},
    private::Private,
    settings::{Defaults, Settings},
    signed::{Chunks, Claims},
    sql::{Effect, Form, HIDDEN_LISTEN, Script, Space},
    state::Leftovers,
    transaction::Transaction,
    wire::{Asked, Frames, MESSAGE_BYTES_MAX, Value, error, frames, put_ready},
};
use crate::tls::Socket;
use bytes::{Bytes, BytesMut};
use quorate_types::ReplicaId;
use std::{io, sync::Arc};
use tokio::{
    io::{AsyncWriteExt as _, ReadHalf, WriteHalf},
    time::sleep,
};

/// After how many executions, and how many messages in all, a batch ends without a Sync.
const EXECUTIONS_MAX: usize = 1_000;
const MESSAGES_MAX: usize = 20_000;

/// How many things of earlier requests are remembered.
const LOST_MAX: usize = 1_000;

/// The connection cannot go on.
pub(super) enum Ended {
    Socket,
    Told(Bytes),
}

impl Ended {
    pub(super) fn fatal(code: &str, message: &str, hint: &str) -> Self {
        Self::Told(error("FATAL", code, message, hint))
    }
}

impl From<io::Error> for Ended {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::fatal("08P01", &error.to_string(), ""),
            _ => Self::Socket,
        }
    }
}

pub(super) struct Connection {
    pub(super) core: Arc<Core>,
    pub(super) replica: ReplicaId,
    pub(super) settings: Arc<Settings>,
    /// The request for which it works.
    pub(super) request: Option<String>,
    /// The database connection that it last used, and for which request.
    pub(super) slot: Option<(u64, Arc<str>)>,
    pub(super) leftovers: Leftovers,
    /// Whether the program discarded the slot's state.
    pub(super) drops_slot: bool,
    /// What ended with earlier requests, although PostgreSQL would have kept it.
    lost: Leftovers,
    /// Whether an earlier request had a slot.
    pub(super) has_served: bool,
    pub(super) transaction: Transaction,
    pub(super) private: Option<Private>,
    pub(super) names: Names,
    /// The text that runs, and how many of its statements have completed.
    pub(super) running: Option<(Arc<Script>, usize)>,
    pub(super) listening: Listening,
    pub(super) cancel: Cancel,
    pub(super) claims: Claims,
    pub(super) out: BytesMut,
    frames: Frames<ReadHalf<Box<dyn Socket>>>,
    socket: WriteHalf<Box<dyn Socket>>,
    /// A Parse that took a snapshot, until the driver's next Sync.
    prepared: Option<Arc<Batch>>,
    /// The settings that PostgreSQL reported at a Sync of the gate's own.
    reported: BytesMut,
    ahead: Option<Asked>,
    /// After an error, messages are ignored until Sync.
    is_skipping: bool,
    _defaults: Arc<Defaults>,
}

impl Connection {
    pub(super) fn new(core: Arc<Core>, entered: Entered) -> Self {
        let Entered { replica, frames, socket, defaults, settings, request, cancel } = entered;
        Self {
            claims: Claims::new(core.verifying.get(replica.position()).copied()),
            core,
            replica,
            settings,
            request,
            slot: None,
            leftovers: Leftovers::default(),
            drops_slot: false,
            lost: Leftovers::default(),
            has_served: false,
            transaction: Transaction::default(),
            private: None,
            names: Names::default(),
            running: None,
            listening: Listening::default(),
            cancel,
            out: BytesMut::new(),
            frames,
            socket,
            prepared: None,
            reported: BytesMut::new(),
            ahead: None,
            is_skipping: false,
            _defaults: defaults,
        }
    }

    /// Serves the instance until it goes.
    pub(super) async fn run(mut self) {
        let ended = loop {
            if let Err(ended) = Box::pin(self.serve_batch()).await {
                break ended;
            }
        };
        self.leave_transaction().await;
        self.leave_slot().await;
        if let Ended::Told(error) = ended {
            self.out.extend_from_slice(&error);
            let _ = self.flush().await;
        }
    }

    async fn flush(&mut self) -> Result<(), Ended> {
        if !self.out.is_empty() {
            self.socket.write_all(&std::mem::take(&mut self.out)).await?;
            self.socket.flush().await?;
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Asked, Ended> {
        if let Some(asked) = self.ahead.take() {
            return Ok(asked);
        }
        loop {
            let frame = tokio::select! {
                biased;
                frame = self.frames.next() => frame?.ok_or(Ended::Socket)?,
                heard = self.listening.next(), if self.transaction.is_idle() => {
                    let reason = "notifications are lost: the database went away, or too many \
                                  were not read";
                    let lost = || Ended::fatal("08006", reason, "connect and LISTEN again");
                    self.out.extend_from_slice(&heard.ok_or_else(lost)?);
                    self.flush().await?;
                    continue;
                }
                () = sleep(self.core.idle_timeout), if self.private.is_some() => {
                    let reason = "the transaction or cursor was idle for too long";
                    return Err(Ended::fatal("25P03", reason, "see the gate's --idle-time"));
                }
            };
            let message = format!("a message of kind `{}` makes no sense", char::from(frame.tag()));
            match Asked::read(&frame) {
                Ok(Asked::Terminate) => return Err(Ended::Socket),
                Ok(Asked::Signature(signature)) => self.claims.add_signature(signature),
                Ok(Asked::Other(tag)) if tag != b'F' => {
                    return Err(Ended::fatal("08P01", &message, ""));
                }
                Ok(asked) => return Ok(asked),
                Err(_) => return Err(Ended::fatal("08P01", &message, "texts have to be UTF-8")),
            }
        }
    }

    async fn serve_batch(&mut self) -> Result<(), Ended> {
        let mut plan = self.read_batch().await?;
        let ends_query = self.transaction.phase == Phase::Copying { is_simple: true };
        let is_synced = plan.batch.is_synced() || ends_query;
        self.follow_snapshot(&plan.batch);
        let is_ready = self.transaction.phase == Phase::Ready;
        let is_empty = plan.batch.0.iter().all(|it| matches!(it, Action::Sync));
        // What needs no Sync gets one, so that instances that leave it out are in the same state.
        let is_complete = plan.batch.only_prepares()
            || plan.batch.forms() == [Form::Begin] && plan.batch.is_closed();
        if is_ready && !is_synced && is_complete {
            plan.push(Action::Sync, &Edits::default());
        }
        let batch = Arc::new(std::mem::take(&mut plan.batch));
        self.listen_early(&batch).await?;
        let outcome = if batch.0.is_empty() || is_empty && is_ready {
            let (status, phase) = (self.transaction.status, self.transaction.phase);
            let mut ready = BytesMut::new();
            put_ready(&mut ready, status);
            let parts = vec![ready.freeze(); batch.0.len()];
            Ok((
                Arc::new(Outcome {
                    batch: Arc::clone(&batch),
                    parts,
                    status,
                    phase,
                    ..Outcome::default()
                }),
                false,
            ))
        } else {
            self.cancel.forget_earlier();
            self.route(&batch).await?
        };
        let has_failed = match outcome {
            Ok((outcome, is_elsewhere)) => {
                let outcome = self.in_own_protocol(outcome, &batch).await?;
                self.report(&outcome, is_synced);
                let has_failed = self.reply(&plan, &outcome).await?;
                if is_elsewhere
                    && outcome.batch.0.iter().any(|it| matches!(it, Action::Bind { .. }))
                {
                    self.names.portals.entry(String::new()).and_modify(|it| it.is_lost = true);
                }
                self.transaction.phase = outcome.phase;
                has_failed
            }
            Err(error) => {
                self.out.extend_from_slice(&error);
                if is_synced {
                    put_ready(&mut self.out, self.transaction.status);
                }
                self.transaction.phase = Phase::Ready;
                true
            }
        };
        self.is_skipping |= has_failed && !is_synced;
        self.end_batch(has_failed).await?;
        self.flush().await
    }

    async fn listen_early(&mut self, batch: &Batch) -> Result<(), Ended> {
        let is_in_block = self.transaction.status != b'I';
        let listening = self.listening.anticipate(&self.core, self.replica, batch, is_in_block);
        listening.await.map_err(|reason| {
            let hint = "use one connection for all channels";
            Ended::fatal("08006", &format!("LISTEN failed: {reason}"), hint)
        })
    }

    /// Keeps the settings that a Sync of the gate's own reported, until the driver sends its Sync.
    fn report(&mut self, outcome: &Outcome, is_synced: bool) {
        if is_synced {
            self.out.extend_from_slice(&self.reported.split());
        } else if outcome.batch.is_synced() {
            let last = outcome.parts.last().into_iter().flat_map(frames);
            last.filter(|it| it.tag() == b'S').for_each(|it| self.reported.extend(it.bytes()));
        }
    }

    /// Without a Sync between them, a Parse of a query keeps `BEGIN` from setting its modes.
    fn follow_snapshot(&mut self, batch: &Batch) {
        let is_idle = self.transaction.is_idle();
        if let Some(prepared) = self.prepared.take_if(|_| is_idle && batch.any(|it| it.sets_modes))
        {
            self.transaction.remember(&prepared);
            self.transaction.phase = Phase::Unsynced;
        }
        if is_idle && self.prepared.is_some() && batch.forms() == [Form::Begin] {
            self.transaction.note_query_before_begin();
        }
        if batch.is_synced() || !batch.forms().is_empty() {
            self.prepared = None;
        } else if is_idle && batch.only_prepares() && batch.takes_snapshot() {
            self.prepared = Some(Arc::new(batch.clone()));
        }
    }

    async fn end_batch(&mut self, has_failed: bool) -> Result<(), Ended> {
        self.claims.clear();
        self.transaction.has_failed |= has_failed;
        if !self.transaction.is_idle() {
            return Ok(());
        }
        let has_failed = std::mem::take(&mut self.transaction).has_failed;
        self.names.end_transaction();
        self.listening.end_transaction(!has_failed);
        if std::mem::take(&mut self.drops_slot) && self.leftovers.is_empty() {
            self.leave_slot().await;
        }
        self.follow_request().await;
        self.listening.apply(&self.core, self.replica).await.map_err(|reason| {
            let message = format!("the transaction is committed, but its LISTEN failed: {reason}");
            Ended::fatal("08006", &message, "use one connection for all channels")
        })
    }

    /// Gives the slot up once the connection works for another request.
    async fn follow_request(&mut self) {
        let is_other = self.slot.as_ref().is_some_and(|it| Some(&*it.1) != self.request.as_deref());
        if is_other && self.transaction.voted.is_none() {
            let Leftovers { temporary, has_locks, has_settings, .. } = self.leftovers.clone();
            self.lost.temporary.extend(temporary);
            self.lost.temporary.extend(
                self.names.own.iter().filter(|it| it.1.1).map(|it| (it.0.1.clone(), false)),
            );
            self.lost.temporary.truncate(LOST_MAX);
            self.lost.has_locks |= has_locks;
            self.lost.has_settings |= has_settings;
            self.names.own.retain(|_, it| !it.1);
            self.has_served = true;
            self.leave_slot().await;
        }
    }

    pub(super) async fn leave_slot(&mut self) {
        self.leftovers = Leftovers::default();
        if let Some((id, _)) = self.slot.take() {
            self.core.slots.leave(id, self.replica).await;
        }
    }

    /// Takes the request that a text names, and refuses one that expects what an earlier one left.
    async fn see(&mut self, plan: &mut Plan, script: &Script, values: &[Value]) {
        if let Some(name) = script.request(values) {
            self.request = Some(name).filter(|it| !it.is_empty());
            self.follow_request().await;
        }
        let catalog = self.core.catalog();
        if catalog.listens(script) {
            return plan.refuse_feature(HIDDEN_LISTEN);
        }
        if self.lost.is_empty() || script.is_naming(values) {
            return;
        }
        if script.statements.iter().any(|it| it.effect == Effect::DiscardAll) {
            self.lost = Leftovers::default();
        }
        self.lost.has_locks &= !script.has(&["pg_advisory_unlock_all"]);
        let resets = script.has(&["reset"]) && script.has(&["all"]);
        self.lost.has_settings &= !resets && !catalog.computes_settings(script);
        let creates = script.has(&["create", "declare"])
            || script.names.iter().any(|it| it.is_new && it.space == Space::Statement);
        let keeps = script.has(&["exists"]) && !script.has(&["drop"]);
        self.lost.temporary.retain(|(name, has_rows)| {
            let is_replaced = creates && !(keeps && *has_rows)
                || script.has(&["drop"]) && script.has(&["exists"]);
            !(script.words.contains(name) && is_replaced)
        });
        let named = self.lost.temporary.iter().position(|it| script.words.contains(&it.0));
        let what = match named {
            Some(at) => {
                format!("the temporary object or cursor \"{}\"", self.lost.temporary.remove(at).0)
            }
            None if script.has_form(&[Form::Begin, Form::Rollback]) => return,
            None if std::mem::take(&mut self.lost.has_locks) => "an advisory lock".to_owned(),
            None if self.lost.has_settings && catalog.may_read_settings(script) => {
                self.lost.has_settings = false;
                "a setting with a computed name".to_owned()
            }
            None => return,
        };
        let message = format!("{what} belonged to an earlier request, and ended with it");
        plan.refuse("QU005", &message, "keep state that outlives a request in a table");
    }

    async fn read_batch(&mut self) -> Result<Plan, Ended> {
        if matches!(self.transaction.phase, Phase::Copying { .. }) {
            return self.read_copy().await;
        }
        let (mut plan, mut executions, mut bytes) = (Plan::default(), 0, 0);
        self.claims.chunks = Chunks::default();
        for _ in 0..MESSAGES_MAX {
            let asked = self.next().await?;
            self.is_skipping &= asked != Asked::Sync;
            match &asked {
                _ if self.is_skipping => continue,
                Asked::CopyData(_) | Asked::CopyEnd(_) => continue,
                Asked::Query(_) | Asked::Other(_) if !plan.steps.is_empty() => {
                    self.ahead = Some(asked);
                    break;
                }
                Asked::Query(_) | Asked::Other(_) => return Ok(self.plan_query(asked).await),
                Asked::Flush => break,
                Asked::Parse { sql, .. } => bytes += sql.len(),
                Asked::Bind { statement, values, .. } => {
                    bytes += values.iter().flat_map(|it| &it.bytes).map(Bytes::len).sum::<usize>();
                    if let Some(prepared) = plan.prepared(&self.names, statement) {
                        bytes += prepared.script.text.len();
                        self.see(&mut plan, &prepared.script, values).await;
                        self.claims.add(
                            &self.request,
                            &prepared.script.text,
                            &prepared.types,
                            values,
                        );
                    }
                }
                _ => {}
            }
            let (is_sync, is_parse) = (asked == Asked::Sync, matches!(asked, Asked::Parse { .. }));
            let executed = plan.add(&mut self.names, asked);
            if is_parse && let Some(Action::Prepare(sql)) = plan.batch.0.last() {
                let name = sql.script.request(&[]).filter(|_| !sql.script.sets);
                self.request = name.or(self.request.take()).filter(|it| !it.is_empty());
                self.follow_request().await;
            }
            executions += usize::from(executed.is_some());
            let is_long = executions == EXECUTIONS_MAX || bytes > MESSAGE_BYTES_MAX;
            let is_copy = executed.as_ref().is_some_and(|it| it.has_form(&[Form::Copy]));
            if is_sync || is_copy || bytes > 4 * MESSAGE_BYTES_MAX {
                break;
            }
            if executed.is_some_and(|it| is_long || ends_batch(&it)) {
                self.ahead = Some(self.next().await?);
                if self.ahead != Some(Asked::Sync) {
                    break;
                }
            }
        }
        Ok(plan)
    }

    async fn plan_query(&mut self, asked: Asked) -> Plan {
        let mut plan = Plan::default();
        let text = if let Asked::Query(text) = asked {
            text
        } else {
            let hint = "large objects and calls by number are not possible: use `bytea`";
            plan.refuse("0A000", "the gate does not do this", hint);
            String::new()
        };
        let script = Script::read(&text);
        self.see(&mut plan, &script, &[]).await;
        self.claims.add(&self.request, &text, &[], &[]);
        plan.query(&mut self.names, script);
        if let Some(Action::Query(sql)) = plan.batch.0.last() {
            self.running = Some((Arc::clone(&sql.script), 0));
        }
        plan
    }

    /// The next piece of a `COPY`. Pieces have one length, however the driver cuts its data.
    async fn read_copy(&mut self) -> Result<Plan, Ended> {
        let (data, end) = loop {
            if let Some(data) = self.claims.chunks.next() {
                break (data, None);
            }
            match self.next().await? {
                Asked::CopyData(data) => self.claims.chunks.add(&data),
                Asked::CopyEnd(end) => break (self.claims.chunks.rest(), Some(end)),
                Asked::Flush | Asked::Sync => {}
                _ => return Err(Ended::fatal("08P01", "unexpected message during COPY", "")),
            }
        };
        self.claims.add_data(&self.request, &data);
        let (mut plan, is_last) = (Plan::default(), end.is_some());
        let part = plan.push(Action::Copy { data, end }, &Edits::default());
        if is_last {
            plan.steps.push(super::plan::Step { part, kind: Kind::Plain });
        }
        Ok(plan)
    }
}

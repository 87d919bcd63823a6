//! An instance's connection: reads its messages in batches, and holds its state.
//!
//! A batch ends at Sync, at Flush, after a Query, and after a statement whose outcome decides what
//! the next messages mean. The timing of bytes never ends a batch, so instances form equal batches.

use super::{
    cancel::CancelListener,
    handshake::Accepted,
    listen::Subscriptions,
    plan::{BatchPlan, DriverNames, Step, StepKind, TextEdits, ends_batch},
};
use crate::gate::{
    audit::signed::{CopyChunks, SignedStatements},
    core::Core,
    database::{
        settings::{IDLE_TIMEOUT, Settings, StartupSettings},
        state::LocalState,
    },
    run::{private::PrivateConnection, transaction::Transaction},
    sql::{Effect, HIDDEN_LISTEN, Namespace, Script, SqlForm},
    vote::operation::{Action, Batch, Outcome, Phase},
    wire::{MESSAGE_BYTES_MAX, PgMessage, Reader, Value, Writer, error, frames, put_ready},
};
use bytes::{Bytes, BytesMut};
use quorate_types::ReplicaId;
use std::{io, sync::Arc, time::Duration};
use tokio::{io::AsyncWriteExt as _, time::sleep};

/// A batch ends without a Sync after this many executions, or this many messages.
const EXECUTIONS_MAX: usize = 1_000;
const MESSAGES_MAX: usize = 20_000;

/// How many names of temporary objects that ended with earlier requests are remembered.
const LOST_MAX: usize = 1_000;

/// The reason why a connection closes: its socket, or a fatal error for the driver.
pub(crate) enum Disconnect {
    Socket,
    Fatal(Bytes),
}

impl Disconnect {
    pub(crate) fn fatal(code: &str, message: &str, hint: &str) -> Self {
        Self::Fatal(error("FATAL", code, message, hint))
    }
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::fatal("08P01", &error.to_string(), ""),
            _ => Self::Socket,
        }
    }
}

pub(crate) struct Connection {
    pub(crate) core: Arc<Core>,
    pub(crate) replica: ReplicaId,
    pub(crate) settings: Arc<Settings>,
    /// The name of the request that it serves.
    pub(crate) request: Option<String>,
    /// The id of the owned connection that it last used, and the request that owns it.
    pub(crate) owned_id: Option<(u64, Arc<str>)>,
    /// The temporary tables, locks and other state that it has on that owned connection.
    pub(crate) leftovers: LocalState,
    /// Whether the program ran `DISCARD`, so that it may no longer need the owned connection.
    pub(crate) drops_owned: bool,
    /// The state that the gate dropped when earlier requests ended. PostgreSQL would have kept it.
    lost: LocalState,
    /// Whether it used an owned connection for an earlier request.
    pub(crate) has_served: bool,
    pub(crate) transaction: Transaction,
    pub(crate) private: Option<PrivateConnection>,
    pub(crate) names: DriverNames,
    /// The text that is running, and how many of its statements have completed.
    pub(crate) running: Option<(Arc<Script>, usize)>,
    pub(crate) listening: Subscriptions,
    pub(crate) cancel: CancelListener,
    pub(crate) signed: SignedStatements,
    pub(crate) out: BytesMut,
    frames: Reader,
    socket: Writer,
    /// A Parse that took a snapshot outside a transaction. It is kept until the driver's next Sync.
    prepared: Option<Arc<Batch>>,
    /// The settings that PostgreSQL reported at a Sync that the gate added.
    parameter_status: BytesMut,
    peeked: Option<PgMessage>,
    /// After an error, messages are ignored until Sync.
    is_skipping: bool,
    /// Keeps the connection's startup settings registered.
    _registration: Arc<StartupSettings>,
}

impl Connection {
    pub(crate) fn new(core: Arc<Core>, accepted: Accepted) -> Self {
        let Accepted { replica, frames, socket, registration, settings, request, cancel } =
            accepted;
        Self {
            signed: SignedStatements::new(core.verifying_keys.get(replica.position()).copied()),
            core,
            replica,
            settings,
            request,
            owned_id: None,
            leftovers: LocalState::default(),
            drops_owned: false,
            lost: LocalState::default(),
            has_served: false,
            transaction: Transaction::default(),
            private: None,
            names: DriverNames::default(),
            running: None,
            listening: Subscriptions::default(),
            cancel,
            out: BytesMut::new(),
            frames,
            socket,
            prepared: None,
            parameter_status: BytesMut::new(),
            peeked: None,
            is_skipping: false,
            _registration: registration,
        }
    }

    /// Serves the instance until the connection closes.
    pub(crate) async fn run(mut self) {
        let end = loop {
            if let Err(end) = Box::pin(self.serve_batch()).await {
                break end;
            }
        };
        self.leave_transaction().await;
        self.leave_owned().await;
        if let Disconnect::Fatal(error) = end {
            self.out.extend_from_slice(&error);
            let _ = self.flush().await;
        }
    }

    async fn flush(&mut self) -> Result<(), Disconnect> {
        if !self.out.is_empty() {
            self.socket.write_all(&std::mem::take(&mut self.out)).await?;
            self.socket.flush().await?;
        }
        Ok(())
    }

    /// PostgreSQL sees no transaction before its first vote, so the gate applies this timeout too.
    /// If the transaction may have changed the setting, only PostgreSQL knows its value.
    fn transaction_idle_timeout(&self) -> Option<Duration> {
        let Transaction { status, phase, history, has_hidden_change, .. } = &self.transaction;
        if *status == b'I' || *phase != Phase::Ready || *has_hidden_change {
            return None;
        }
        let timeout = self.settings.idle_timeout(&self.core.modes)?;
        let may_set = |it: &Script| it.has(&[IDLE_TIMEOUT, "set_config", "reset"]);
        (!history.iter().any(|batch| batch.any(may_set))).then_some(timeout)
    }

    async fn next(&mut self) -> Result<PgMessage, Disconnect> {
        if let Some(message) = self.peeked.take() {
            return Ok(message);
        }
        loop {
            let idle_timeout = self.transaction_idle_timeout();
            let frame = tokio::select! {
                biased;
                frame = self.frames.next() => frame?.ok_or(Disconnect::Socket)?,
                notification = self.listening.next(), if self.transaction.is_idle() => {
                    let reason = "notifications are lost: the database disconnected, or too many \
                                  were not read";
                    let lost = || Disconnect::fatal("08006", reason, "connect and LISTEN again");
                    self.out.extend_from_slice(&notification.ok_or_else(lost)?);
                    self.flush().await?;
                    continue;
                }
                () = sleep(idle_timeout.unwrap_or_default()), if idle_timeout.is_some() => {
                    let reason = "terminating connection due to idle-in-transaction timeout";
                    return Err(Disconnect::fatal("25P03", reason, ""));
                }
                () = sleep(self.core.idle_timeout), if self.private.is_some() => {
                    let reason = "the transaction or cursor was idle for too long";
                    return Err(Disconnect::fatal("25P03", reason, "see the gate's --idle-time"));
                }
            };
            let message = format!("invalid message of type `{}`", char::from(frame.tag()));
            let invalid = |hint| Disconnect::fatal("08P01", &message, hint);
            match PgMessage::parse(&frame) {
                Ok(PgMessage::Terminate) => return Err(Disconnect::Socket),
                Ok(PgMessage::Signature(signature)) => self.signed.add_signature(signature),
                Ok(PgMessage::Request(name)) => {
                    self.request = Some(name).filter(|it| !it.is_empty());
                    self.release_owned_of_old_request().await;
                }
                Ok(PgMessage::Other(tag)) if tag != b'F' => return Err(invalid("")),
                Ok(message) => return Ok(message),
                Err(_) if b"QPB".contains(&frame.tag()) => return Ok(PgMessage::invalid(&frame)),
                Err(_) => return Err(invalid("strings must be valid UTF-8")),
            }
        }
    }

    async fn serve_batch(&mut self) -> Result<(), Disconnect> {
        let mut plan = self.read_batch().await?;
        let ends_query = self.transaction.phase == Phase::Copying { is_simple: true };
        let is_synced = plan.batch.is_synced() || ends_query;
        self.track_snapshot(&plan.batch);
        let is_ready = self.transaction.phase == Phase::Ready;
        let is_empty = plan.batch.0.iter().all(|it| matches!(it, Action::Sync));
        // Drivers may omit this Sync. Add it, so that all instances reach the same state.
        let is_complete = plan.batch.only_prepares()
            || plan.batch.forms() == [SqlForm::Begin] && plan.batch.is_self_contained();
        if is_ready && !is_synced && is_complete {
            plan.push(Action::Sync, &TextEdits::default());
        }
        let batch = Arc::new(std::mem::take(&mut plan.batch));
        self.listen_early(&batch).await?;
        let outcome = if batch.0.is_empty() || is_empty && is_ready {
            let (status, phase) = (self.transaction.status, self.transaction.phase);
            let mut ready = BytesMut::new();
            put_ready(&mut ready, status);
            let parts = vec![ready.freeze(); batch.0.len()];
            Ok((Arc::new(Outcome::local(&batch, parts, status, phase)), false))
        } else {
            self.cancel.clear_pending();
            self.route(&batch).await?
        };
        let has_failed = match outcome {
            Ok((outcome, ran_elsewhere)) => {
                let outcome = self.to_driver_protocol(outcome, &batch).await?;
                self.buffer_parameter_status(&outcome, is_synced);
                let has_failed = self.reply(&plan, &outcome).await?;
                if ran_elsewhere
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

    async fn listen_early(&mut self, batch: &Batch) -> Result<(), Disconnect> {
        let is_in_block = self.transaction.status != b'I';
        let listening =
            self.listening.listen_before_commit(&self.core, self.replica, batch, is_in_block);
        listening.await.map_err(|reason| {
            let hint = "use one connection for all channels";
            Disconnect::fatal("08006", &format!("LISTEN failed: {reason}"), hint)
        })
    }

    /// Holds back the settings reported at a Sync that the gate added, until the driver's Sync.
    fn buffer_parameter_status(&mut self, outcome: &Outcome, is_synced: bool) {
        if is_synced {
            self.out.extend_from_slice(&self.parameter_status.split());
        } else if outcome.batch.is_synced() {
            let last = outcome.parts.last().into_iter().flat_map(frames);
            let reported = last.filter(|it| it.tag() == b'S');
            reported.for_each(|it| self.parameter_status.extend(it.bytes()));
        }
    }

    /// Remembers a Parse that took a snapshot. Until a Sync, PostgreSQL then refuses to let `BEGIN`
    /// set transaction modes, and the gate has to reproduce that error.
    fn track_snapshot(&mut self, batch: &Batch) {
        let is_idle = self.transaction.is_idle();
        if let Some(prepared) = self.prepared.take_if(|_| is_idle && batch.any(|it| it.sets_modes))
        {
            self.transaction.remember(&prepared);
            self.transaction.phase = Phase::Unsynced;
        }
        if is_idle && self.prepared.is_some() && batch.forms() == [SqlForm::Begin] {
            self.transaction.note_query_before_begin();
        }
        if batch.is_synced() || !batch.forms().is_empty() {
            self.prepared = None;
        } else if is_idle && batch.only_prepares() && batch.takes_snapshot() {
            self.prepared = Some(Arc::new(batch.clone()));
        }
    }

    async fn end_batch(&mut self, has_failed: bool) -> Result<(), Disconnect> {
        self.signed.clear();
        self.transaction.has_failed |= has_failed;
        if !self.transaction.is_idle() {
            return Ok(());
        }
        let has_failed = std::mem::take(&mut self.transaction).has_failed;
        self.names.end_transaction();
        self.listening.end_transaction(!has_failed);
        if std::mem::take(&mut self.drops_owned) && self.leftovers.is_empty() {
            self.leave_owned().await;
        }
        self.release_owned_of_old_request().await;
        self.listening.apply(&self.core, self.replica).await.map_err(|reason| {
            let message = format!("the transaction is committed, but its LISTEN failed: {reason}");
            Disconnect::fatal("08006", &message, "use one connection for all channels")
        })
    }

    /// Leaves the owned connection once the driver serves another request. Records the lost state.
    async fn release_owned_of_old_request(&mut self) {
        let is_other =
            self.owned_id.as_ref().is_some_and(|it| Some(&*it.1) != self.request.as_deref());
        if is_other && self.transaction.voted.is_none() {
            let LocalState { temporary, has_locks, has_settings, .. } = self.leftovers.clone();
            self.lost.temporary.extend(temporary);
            let lasting = self.names.aliases.iter().filter(|it| it.1.1);
            self.lost.temporary.extend(lasting.map(|it| (it.0.1.clone(), false)));
            self.lost.temporary.truncate(LOST_MAX);
            self.lost.has_locks |= has_locks;
            self.lost.has_settings |= has_settings;
            self.names.aliases.retain(|_, it| !it.1);
            self.has_served = true;
            self.leave_owned().await;
        }
    }

    pub(crate) async fn leave_owned(&mut self) {
        self.leftovers = LocalState::default();
        if let Some((id, _)) = self.owned_id.take() {
            self.core.owned.leave(id, self.replica).await;
        }
    }

    /// Switches to the request that a text names. Refuses a text that needs state in `self.lost`.
    async fn inspect(&mut self, plan: &mut BatchPlan, script: &Script, values: &[Value]) {
        if let Some(name) = script.request(values) {
            self.request = Some(name).filter(|it| !it.is_empty());
            self.release_owned_of_old_request().await;
        }
        let catalog = self.core.catalog();
        if catalog.listens(script) {
            return plan.refuse_feature(HIDDEN_LISTEN);
        }
        if self.lost.is_empty() || script.only_names_the_request(values) {
            return;
        }
        if script.statements.iter().any(|it| it.effect == Effect::DiscardAll) {
            self.lost = LocalState::default();
        }
        self.lost.has_locks &= !script.has(&["pg_advisory_unlock_all"]);
        let resets = script.has(&["reset"]) && script.has(&["all"]);
        self.lost.has_settings &= !resets && !catalog.computes_settings(script);
        let creates = script.has(&["create", "declare"])
            || script.names.iter().any(|it| it.is_new && it.space == Namespace::Statement);
        let keeps = script.has(&["exists"]) && !script.has(&["drop"]);
        self.lost.temporary.retain(|(name, has_rows)| {
            let is_replaced = creates && !(keeps && *has_rows)
                || script.has(&["drop"]) && script.has(&["exists"]);
            !(script.words.contains(name) && is_replaced)
        });
        let named = self.lost.temporary.iter().position(|it| script.words.contains(&it.0));
        let description = match named {
            Some(index) => {
                let (name, _) = self.lost.temporary.remove(index);
                format!("the temporary object or cursor \"{name}\"")
            }
            None if script.has_form(&[SqlForm::Begin, SqlForm::Rollback]) => return,
            None if std::mem::take(&mut self.lost.has_locks) => "an advisory lock".to_owned(),
            None if self.lost.has_settings && catalog.may_read_settings(script) => {
                self.lost.has_settings = false;
                "a setting with a computed name".to_owned()
            }
            None => return,
        };
        let message = format!("{description} belonged to an earlier request, and ended with it");
        plan.refuse("QU005", &message, "keep state that outlives a request in a table");
    }

    async fn read_batch(&mut self) -> Result<BatchPlan, Disconnect> {
        if matches!(self.transaction.phase, Phase::Copying { .. }) {
            return self.read_copy().await;
        }
        let (mut plan, mut executions, mut bytes) = (BatchPlan::default(), 0, 0);
        self.signed.chunks = CopyChunks::default();
        for _ in 0..MESSAGES_MAX {
            let message = self.next().await?;
            self.is_skipping &= message != PgMessage::Sync;
            match &message {
                _ if self.is_skipping => continue,
                PgMessage::CopyData(_) | PgMessage::CopyEnd(_) => continue,
                _ if message.is_simple() && !plan.steps.is_empty() => {
                    self.peeked = Some(message);
                    break;
                }
                _ if message.is_simple() => {
                    return Ok(self.plan_query(message).await);
                }
                PgMessage::Flush => break,
                PgMessage::Parse { sql, .. } => bytes += sql.len(),
                PgMessage::Bind { statement, values, .. } => {
                    bytes += values.iter().flat_map(|it| &it.bytes).map(Bytes::len).sum::<usize>();
                    if let Some(prepared) = plan.statement(&self.names, statement) {
                        bytes += prepared.script.text.len();
                        self.inspect(&mut plan, &prepared.script, values).await;
                        let sql = &prepared.script.text;
                        self.signed.add(&self.request, sql, &prepared.types, values);
                    }
                }
                _ => {}
            }
            let is_sync = message == PgMessage::Sync;
            let is_parse = matches!(message, PgMessage::Parse { .. });
            let executed = plan.add(&mut self.names, message);
            if is_parse && let Some(Action::Prepare(sql)) = plan.batch.0.last() {
                let name = sql.script.request(&[]).filter(|_| !sql.script.sets);
                self.request = name.or(self.request.take()).filter(|it| !it.is_empty());
                self.release_owned_of_old_request().await;
            }
            executions += usize::from(executed.is_some());
            let is_long = executions == EXECUTIONS_MAX || bytes > MESSAGE_BYTES_MAX;
            let is_copy = executed.as_ref().is_some_and(|it| it.has_form(&[SqlForm::Copy]));
            if is_sync || is_copy || bytes > 4 * MESSAGE_BYTES_MAX {
                break;
            }
            if executed.is_some_and(|it| is_long || ends_batch(&it)) {
                self.peeked = Some(self.next().await?);
                if self.peeked != Some(PgMessage::Sync) {
                    break;
                }
            }
        }
        Ok(plan)
    }

    async fn plan_query(&mut self, message: PgMessage) -> BatchPlan {
        let mut plan = BatchPlan::default();
        if let PgMessage::Invalid { code, reason, .. } = message {
            plan.refuse(code, reason, "");
            plan.push_plain(Action::Sync, StepKind::Plain);
            return plan;
        }
        let text = if let PgMessage::Query(text) = message {
            text
        } else {
            let hint = "large objects and FunctionCall are not supported: use `bytea`";
            plan.refuse("0A000", "the gate does not support this", hint);
            String::new()
        };
        let script = Script::parse(&text);
        self.inspect(&mut plan, &script, &[]).await;
        self.signed.add(&self.request, &text, &[], &[]);
        plan.query(&mut self.names, script);
        if let Some(Action::Query(sql)) = plan.batch.0.last() {
            self.running = Some((Arc::clone(&sql.script), 0));
        }
        plan
    }

    /// Reads the next chunk of a `COPY`. Its size does not depend on the driver's messages.
    async fn read_copy(&mut self) -> Result<BatchPlan, Disconnect> {
        let (data, end) = loop {
            if let Some(data) = self.signed.chunks.next() {
                break (data, None);
            }
            match self.next().await? {
                PgMessage::CopyData(data) => self.signed.chunks.add(&data),
                PgMessage::CopyEnd(end) => break (self.signed.chunks.rest(), Some(end)),
                PgMessage::Flush | PgMessage::Sync => {}
                _ => return Err(Disconnect::fatal("08P01", "unexpected message during COPY", "")),
            }
        };
        self.signed.add_data(&self.request, &data);
        let (mut plan, is_last) = (BatchPlan::default(), end.is_some());
        let part = plan.push(Action::Copy { data, end }, &TextEdits::default());
        if is_last {
            plan.steps.push(Step { part, kind: StepKind::Plain });
        }
        Ok(plan)
    }
}

//! Lets PostgreSQL keep work without a vote from writing, whatever the gate takes it for.
//!
//! Only control statements without parameters run bare. Everything else runs in a read-only
//! transaction or savepoint, which lasts until the next Sync and is then rolled back. Settings and
//! cursors have to survive, so their batches are kept, but only if PostgreSQL has assigned no
//! transaction id. `docs/modes/session.md` lists what this does not stop.

use super::pieces::{Piece, controls_transaction, needs_guard, split};
use crate::gate::{
    database::upstream::Upstream,
    sql::{Script, SqlForm},
    vote::operation::{Action, Batch, Outcome, Phase},
    wire::{frames, put, put_ready, put_text},
};
use bytes::{Bytes, BytesMut};
use std::{collections::BTreeMap, future::pending, io, pin::pin, sync::Arc};

pub(crate) const OPEN_SAVEPOINT: [&str; 2] =
    ["SAVEPOINT quorate", "SET LOCAL transaction_read_only = on"];
pub(crate) const UNDO_SAVEPOINT: [&str; 2] = ["ROLLBACK TO quorate", "RELEASE quorate"];
/// After the first query, PostgreSQL refuses to make a transaction writable.
pub(crate) const OPEN_TRANSACTION: [&str; 2] = ["BEGIN READ ONLY", "SELECT"];

pub(crate) const NO_ROW_SECURITY: &str = "SET LOCAL row_security = off";

const LOWER_ISOLATION: &str = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ";
const TRANSACTION_ID: &str = "SELECT pg_catalog.pg_current_xact_id_if_assigned()";

/// What a caller needs of the guard around one batch.
#[derive(Clone, Copy, Default)]
pub(crate) struct GuardOptions {
    /// Lowers `SERIALIZABLE`, at which a read could abort another transaction.
    pub(crate) lowers_isolation: bool,
    /// Makes row security raise an error, because its policies may see other settings.
    pub(crate) is_late: bool,
}

/// An open read-only transaction or savepoint.
struct Enclosure {
    is_savepoint: bool,
    is_kept: bool,
    has_held_cursor: bool,
}

/// What a driver was told at its last Sync.
struct Reported {
    status: u8,
    parameters: BTreeMap<String, String>,
}

/// The guard of one connection. All batches on that connection have to pass it.
#[derive(Default)]
pub(crate) struct Guard {
    enclosure: Option<Enclosure>,
    /// `Some` if the guard has sent statements since the driver's last Sync.
    reported: Option<Reported>,
}

impl Guard {
    pub(crate) fn is_open(&self) -> bool {
        self.enclosure.is_some()
    }

    /// Runs a batch, and cancels it once `interrupt` is ready. The outcome shows nothing of the
    /// guard. An error closes the connection, which rolls everything back.
    pub(crate) async fn run(
        &mut self,
        upstream: &mut Upstream,
        batch: &Arc<Batch>,
        options: GuardOptions,
        interrupt: impl Future<Output = ()>,
    ) -> io::Result<Outcome> {
        if self.reported.is_none() && !needs_guard(batch) {
            return upstream.run(batch, interrupt).await;
        }
        let reported = self.reported.take().unwrap_or_else(|| Reported {
            status: upstream.status,
            parameters: upstream.parameters.clone(),
        });
        let outcome = self.run_pieces(upstream, batch, options, interrupt).await;
        let mut outcome = outcome.inspect_err(|_| upstream.close())?;
        let replies = batch.0.iter().map(|it| it.reply_end_tags().len()).sum();
        outcome.parts.resize(replies, Bytes::new());
        if let Some(last) = outcome.parts.last_mut().filter(|_| batch.is_synced()) {
            *last = [without_ready(last), reported.changes(upstream)].concat().into();
            (outcome.status, outcome.phase) = (upstream.status, Phase::Ready);
        } else {
            (outcome.status, outcome.phase) = (reported.status, Phase::Unsynced);
            self.reported = Some(reported);
        }
        Ok(outcome)
    }

    /// Runs the pieces of a batch up to the first error, and joins their replies.
    async fn run_pieces(
        &mut self,
        upstream: &mut Upstream,
        batch: &Arc<Batch>,
        options: GuardOptions,
        interrupt: impl Future<Output = ()>,
    ) -> io::Result<Outcome> {
        let unguardable = || io::Error::other("these statements cannot run without a vote");
        let mut outcome = Outcome { batch: Arc::clone(batch), ..Outcome::default() };
        let encoding = upstream.parameters.get("client_encoding").cloned();
        let (mut interrupt, mut is_interrupted) = (pin!(interrupt), false);
        for Piece { batch: piece, continues_query } in split(batch).ok_or_else(unguardable)? {
            self.prepare_for(upstream, &piece, options).await?;
            // In another encoding, PostgreSQL could find other statements in the text.
            if upstream.parameters.get("client_encoding") != encoding.as_ref() {
                return Err(unguardable());
            }
            let interrupt = async {
                if !is_interrupted {
                    interrupt.as_mut().await;
                    is_interrupted = true;
                }
            };
            let mut ran = upstream.run(&Arc::new(piece), interrupt).await?;
            if let Some(earlier) = outcome.parts.pop_if(|_| continues_query)
                && let Some(first) = ran.parts.first_mut()
            {
                *first = [&without_ready(&earlier), &first[..]].concat().into();
            }
            outcome.failed = ran.failed.map(|index| outcome.parts.len() + index);
            outcome.parts.append(&mut ran.parts);
            if outcome.failed.is_some() {
                break;
            }
        }
        if batch.is_synced() {
            self.close(upstream).await?;
        }
        Ok(outcome)
    }

    /// Opens or closes the enclosure, as the next piece requires.
    async fn prepare_for(
        &mut self,
        upstream: &mut Upstream,
        piece: &Batch,
        options: GuardOptions,
    ) -> io::Result<()> {
        if self.is_open() && controls_transaction(piece) {
            self.close(upstream).await?;
        } else if !self.is_open() && needs_guard(piece) {
            self.open(upstream, options).await?;
        }
        if let Some(enclosure) = &mut self.enclosure {
            let holds = |it: &Script| it.has_form(&[SqlForm::Cursor]) && it.has(&["hold"]);
            enclosure.has_held_cursor |= piece.any(holds);
            enclosure.is_kept |= piece.any(|it| it.sets)
                || piece.has_form(&[SqlForm::Session, SqlForm::Cursor])
                || enclosure.is_savepoint && may_leave_portal(piece);
        }
        Ok(())
    }

    async fn open(&mut self, upstream: &mut Upstream, options: GuardOptions) -> io::Result<()> {
        learn_status(upstream).await?;
        // A failed transaction runs nothing but the statements that end it.
        if upstream.status == b'E' {
            return Ok(());
        }
        let is_savepoint = upstream.status == b'T';
        let mut statements = if is_savepoint { OPEN_SAVEPOINT } else { OPEN_TRANSACTION }.to_vec();
        if options.lowers_isolation {
            statements.insert(usize::from(!is_savepoint), LOWER_ISOLATION);
        }
        statements.extend(options.is_late.then_some(NO_ROW_SECURITY));
        self.enclosure = Some(Enclosure { is_savepoint, is_kept: false, has_held_cursor: false });
        upstream.execute(&statements).await
    }

    async fn close(&mut self, upstream: &mut Upstream) -> io::Result<()> {
        learn_status(upstream).await?;
        let Some(enclosure) = self.enclosure.take() else { return Ok(()) };
        let has_failed = upstream.status == b'E';
        if enclosure.is_kept && !has_failed {
            return enclosure.keep(upstream).await;
        }
        if !enclosure.is_savepoint {
            return upstream.execute(&["ROLLBACK"]).await;
        }
        upstream.execute(&UNDO_SAVEPOINT).await?;
        if has_failed {
            // Without the guard, the error would have failed the driver's transaction.
            upstream.run(&Arc::new(Batch(vec![Action::Fail, Action::Sync])), pending()).await?;
        }
        Ok(())
    }
}

impl Enclosure {
    /// Ends it without a rollback, unless it has written.
    async fn keep(self, upstream: &mut Upstream) -> io::Result<()> {
        if upstream.query(TRANSACTION_ID, &[]).await? != [[""]] {
            return Err(io::Error::other("a statement without a vote wrote, and was rolled back"));
        }
        let statements: &[&str] = match (self.is_savepoint, self.has_held_cursor) {
            (false, _) => &["COMMIT"],
            (true, false) => &["RELEASE quorate"],
            // The driver's COMMIT will run the cursor's query.
            (true, true) => &["RELEASE quorate", "SET TRANSACTION READ ONLY"],
        };
        upstream.execute(statements).await
    }
}

impl Reported {
    /// Returns the messages that bring the driver up to date, in PostgreSQL's order.
    fn changes(&self, upstream: &Upstream) -> Vec<u8> {
        let mut changed: Vec<_> = upstream.parameters.iter().collect();
        changed.retain(|(name, value)| self.parameters.get(*name) != Some(value));
        changed.sort_by_key(|(name, _)| name.to_ascii_lowercase());
        let mut out = BytesMut::new();
        for (name, value) in changed {
            put(&mut out, b'S', |out| [name, value].iter().for_each(|it| put_text(out, it)));
        }
        put_ready(&mut out, upstream.status);
        out.into()
    }
}

/// PostgreSQL reports the transaction's status only after a Sync.
async fn learn_status(upstream: &mut Upstream) -> io::Result<()> {
    if upstream.phase != Phase::Ready {
        upstream.sync().await?;
    }
    Ok(())
}

/// Whether a later batch may use one of its portals, which a rollback would close.
fn may_leave_portal(piece: &Batch) -> bool {
    piece.0.iter().any(|it| matches!(it, Action::Bind { .. }))
}

/// Removes the ParameterStatus and ReadyForQuery messages from a reply.
fn without_ready(reply: &Bytes) -> Vec<u8> {
    let mut rest = Vec::with_capacity(reply.len());
    for frame in frames(reply).filter(|it| !matches!(it.tag(), b'S' | b'Z')) {
        rest.extend_from_slice(frame.bytes());
    }
    rest
}

/// Runs a batch that ends with Sync under a guard of its own.
pub(crate) async fn run_guarded(
    upstream: &mut Upstream,
    batch: &Arc<Batch>,
) -> io::Result<Outcome> {
    Guard::default().run(upstream, batch, GuardOptions::default(), pending()).await
}

//! Places a read that gets no equal vote.
//!
//! The state of the driver's connection decides, and never the words of the read. The first row
//! that matches applies.
//!
//! | the driver's connection | the read |
//! |---|---|
//! | its transaction ended without it | is detached |
//! | has a voted transaction | borrows that connection, or waits |
//! | has temporary tables, locks or other local state | borrows its connection, or waits |
//! | is in a transaction, before any vote | is detached |
//! | has an owned connection | borrows it; is late and private if it cannot do so in time |
//! | otherwise | runs privately |
//!
//! A *detached* read runs outside its transaction, to fill caches. Its instance's later votes in
//! that transaction do not count. A read is *late* if the other instances have passed it. It may
//! see other settings, so row security raises an error. Neither result goes to other instances.

use super::{
    guard::{NO_ROW_SECURITY, OPEN_SAVEPOINT, OPEN_TRANSACTION, UNDO_SAVEPOINT},
    owned::OwnedConnection,
    private::{stays_read_only, with_sync, without_sync},
};
use crate::gate::{
    database::{settings::Settings, state::LocalState, upstream::Upstream},
    driver::connection::Connection,
    sql::{Namespace, SqlForm, class::BatchClass},
    vote::{
        TransactionState,
        operation::{Action, Batch, Outcome, Phase},
    },
};
use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;

/// How long a read may run on a borrowed connection.
const BORROW_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection on which a read runs without a vote.
#[derive(Clone, Copy)]
enum ReadPlace {
    Owned(u64),
    Private { is_late: bool },
}

/// The result of a read without a vote.
pub(crate) struct LoneRead {
    pub(crate) outcome: Arc<Outcome>,
    pub(crate) is_detached: bool,
    pub(crate) is_late: bool,
}

impl Connection {
    /// Returns `None` if no connection has the state that a read needs.
    fn read_place(&self, is_overdue: bool) -> Option<ReadPlace> {
        let transaction = &self.transaction;
        if let Some((request, position)) = &transaction.voted {
            let ballot = request.ballot();
            if ballot.transaction_state(position.transaction) == TransactionState::Open {
                return ballot.owned_id(position.transaction).map(ReadPlace::Owned);
            }
            let can_replay = !transaction.is_opaque && self.leftovers.is_empty();
            return can_replay.then_some(ReadPlace::Private { is_late: true });
        }
        let owned = &self.core.owned;
        match self.owned_id.as_ref().map(|it| it.0).filter(|id| owned.exists(*id)) {
            id if !self.leftovers.is_empty() => id.map(ReadPlace::Owned),
            Some(id) if transaction.is_idle() => {
                let gives_up = is_overdue || owned.is_barred(id, self.replica);
                Some(if gives_up {
                    ReadPlace::Private { is_late: true }
                } else {
                    ReadPlace::Owned(id)
                })
            }
            _ => Some(ReadPlace::Private { is_late: false }),
        }
    }

    /// Runs a read without a vote. Returns `None` if that is unsafe or could change its result.
    pub(crate) async fn read_unvoted(
        &mut self,
        batch: &Arc<Batch>,
        class: BatchClass,
        is_overdue: bool,
    ) -> Option<LoneRead> {
        if !stays_read_only(batch, false) || !self.is_harmless(batch, class.is_lookup).await.ok()? {
            return None;
        }
        let place = self.read_place(is_overdue);
        let has_lost_writes = self.transaction.has_changed
            && self.transaction.voted_state() == Some(TransactionState::Aborted);
        let read = match place.filter(|_| class.is_lookup || !has_lost_writes) {
            Some(ReadPlace::Owned(id)) => self.read_on_owned(id, batch).await,
            Some(ReadPlace::Private { is_late }) => {
                let is_late = is_late && !batch.only_prepares();
                self.read_on_private(batch, is_late).await.map(|it| (it, is_late))
            }
            None => None,
        };
        let (outcome, is_late) = match read {
            Some(read) => read,
            None => (self.describe_privately(batch).await?, true),
        };
        self.core.counters.private.fetch_add(1, Ordering::Relaxed);
        let is_inside = outcome.owned_id.is_some() && self.transaction.voted.is_some();
        let outcome = self.with_driver_status(without_sync(outcome, batch), batch);
        Some(LoneRead { outcome, is_detached: !is_inside && !self.transaction.is_idle(), is_late })
    }

    /// A description depends on no rows, and Bind checks it. So any connection can give it, as long
    /// as names mean the same there.
    async fn describe_privately(&mut self, batch: &Arc<Batch>) -> Option<Outcome> {
        let mut names = batch.0.iter().filter_map(Action::sql).flat_map(|it| &it.script.names);
        let LocalState { temporary, has_settings, .. } = &self.leftovers;
        let has_own_names = names.any(|it| it.space != Namespace::Savepoint)
            || !temporary.is_empty()
            || *has_settings
            || self.transaction.has_hidden_change;
        if !batch.only_prepares() || has_own_names {
            return None;
        }
        self.read_on_private(batch, false).await.filter(|it| it.failed.is_none())
    }

    /// Borrows an owned connection for a read. Also returns whether the read was late.
    async fn read_on_owned(&self, id: u64, batch: &Arc<Batch>) -> Option<(Outcome, bool)> {
        // The read-only login cannot help here, because a query can undo `SET ROLE`.
        let is_trusted = !self.core.has_reader() || self.core.was_voted(batch);
        if !batch.only_prepares() && (self.transaction.is_serializable || !is_trusted) {
            return None;
        }
        let mut owned = self.core.owned.borrow(id, self.replica)?;
        // No step can run while the connection is lent, so this holds until the read ends.
        let voted = self.transaction.voted.as_ref();
        let is_late = voted.is_some_and(|(request, at)| request.ballot().has_passed(*at));
        let result = match self.is_in_driver_state(&owned, batch) {
            true => self.run_borrowed(id, &mut owned.pooled.upstream, batch, is_late).await,
            false => Ok(None),
        };
        let Ok(outcome) = result else {
            owned.pooled.upstream.must_discard = true;
            self.core.abort(owned).await;
            return None;
        };
        self.core.owned.park(owned).await;
        Some((Outcome { owned_id: Some(id), ..outcome? }, is_late))
    }

    /// Whether a read finds the driver's state on a connection, and leaves no trace there.
    fn is_in_driver_state(&self, owned: &OwnedConnection, batch: &Batch) -> bool {
        let (transaction, upstream) = (&self.transaction, &owned.pooled.upstream);
        match (transaction.voted_state(), upstream.status, upstream.phase) {
            // One instance may not choose the time of the snapshot, or replace the unnamed portal.
            (Some(TransactionState::Open), b'T', Phase::Ready) => {
                transaction.has_voted_query && (batch.only_prepares() || !owned.has_portal)
            }
            (None, b'I', Phase::Ready) => {
                transaction.history.iter().all(|it| it.forms() == [SqlForm::Begin])
                    && can_undo(&upstream.settings, &self.settings)
            }
            _ => false,
        }
    }

    /// Runs a read and rolls it back. Cancels it once a voted operation needs the connection.
    async fn run_borrowed(
        &self,
        id: u64,
        upstream: &mut Upstream,
        batch: &Arc<Batch>,
        is_late: bool,
    ) -> io::Result<Option<Outcome>> {
        let (is_idle, settings) = (upstream.is_idle(), Arc::clone(&upstream.settings));
        let mut guard = if is_idle { OPEN_TRANSACTION } else { OPEN_SAVEPOINT }.to_vec();
        guard.extend((is_late && !batch.only_prepares()).then_some(NO_ROW_SECURITY));
        upstream.execute(&guard).await?;
        let (mut outcome, mut is_interrupted) = (None, false);
        if !is_idle || upstream.apply(&self.settings).await.is_ok() {
            let interrupt = async {
                let claimed = self.core.owned.wait_for_claim(id, self.replica);
                let _ = timeout(BORROW_TIMEOUT, claimed).await;
                is_interrupted = true;
            };
            outcome = upstream.run_bounded(&with_sync(batch), interrupt).await?;
        }
        upstream.execute(if is_idle { &["ROLLBACK"] } else { &UNDO_SAVEPOINT }).await?;
        upstream.settings = settings;
        Ok(outcome.filter(|it| !is_interrupted || it.failed.is_none()))
    }
}

/// Whether a rollback undoes a change of settings. It removes no custom name, and a timeout could
/// close the connection before it.
fn can_undo(current: &Settings, wanted: &Settings) -> bool {
    let mut timeouts = wanted.values.iter().filter(|it| it.0.ends_with("_timeout"));
    wanted.defined.is_subset(&current.defined)
        && timeouts.all(|(name, value)| current.values.get(name) == Some(value))
}

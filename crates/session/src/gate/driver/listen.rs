//! `LISTEN`: each driver connection that listens gets a dedicated database connection.
//!
//! PostgreSQL runs `LISTEN` and `UNLISTEN` like other statements. The gate tracks those that
//! commit, and listens to the same channels. `NOTIFY` is an operation like any other.

use crate::gate::{
    core::Core,
    database::{pool::PooledConnection, settings::Settings},
    sql::{Effect, SqlForm},
    vote::operation::Batch,
    wire::BodyReader,
};
use bytes::Bytes;
use quorate_types::ReplicaId;
use std::{collections::BTreeSet, io};
use tokio::sync::{mpsc, oneshot};

/// How many notifications may wait for an instance. Beyond that it loses its connection: otherwise
/// it could fill the database's queue, and `NOTIFY` would fail for all.
const NOTIFICATIONS_MAX: usize = 10_000;

/// How many channels are tracked, and how many changes and savepoints of one transaction.
const TRACKED_MAX: usize = 10_000;

/// Statements for the database, and the channel that confirms that they ran.
type Command = (String, oneshot::Sender<()>);

/// The channels to which a connection listens.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    /// The changes that take effect at the commit, and the savepoints between them.
    pending: Vec<Effect>,
    wanted: BTreeSet<String>,
    channels: BTreeSet<String>,
    has_overflowed: bool,
    relay: Option<(mpsc::Sender<Command>, mpsc::Receiver<Bytes>)>,
}

impl Subscriptions {
    /// Waits for the next notification. Returns `None` if some were lost.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        match &mut self.relay {
            Some((_, notifications)) => loop {
                let notification = notifications.recv().await?;
                // The channel follows the message's tag and length, and the sender's process id.
                let channel = BodyReader(notification.slice(notification.len().min(9)..)).text();
                if channel.is_ok_and(|it| self.wanted.contains(&it)) {
                    return Some(notification);
                }
            },
            None => std::future::pending().await,
        }
    }

    /// Tracks a statement that completed.
    pub(crate) fn track(&mut self, effect: &Effect) {
        let find = |name: &String| {
            self.pending.iter().rposition(|it| matches!(it, Effect::Savepoint(it) if it == name))
        };
        match effect {
            Effect::RollbackTo(name) => self.pending.truncate(find(name).map_or(0, |it| it + 1)),
            Effect::Release(name) => {
                let mut later = self.pending.split_off(find(name).unwrap_or(0));
                later.retain(|it| !matches!(it, Effect::Savepoint(_)));
                self.pending.extend(later);
            }
            Effect::Listen(_) | Effect::Unlisten(_) if self.pending.len() >= TRACKED_MAX => {
                self.has_overflowed = true;
            }
            _ if self.pending.len() >= TRACKED_MAX => {}
            Effect::Listen(_) | Effect::Unlisten(_) | Effect::Savepoint(_) => {
                self.pending.push(effect.clone());
            }
            Effect::DiscardAll => self.pending.push(Effect::Unlisten(None)),
            _ => {}
        }
    }

    pub(crate) fn end_transaction(&mut self, is_committed: bool) {
        for effect in std::mem::take(&mut self.pending).into_iter().filter(|_| is_committed) {
            match effect {
                Effect::Listen(channel) => drop(self.wanted.insert(channel)),
                Effect::Unlisten(Some(channel)) => drop(self.wanted.remove(&channel)),
                Effect::Unlisten(None) => self.wanted.clear(),
                _ => {}
            }
        }
    }

    /// Starts to listen before a batch that may commit a `LISTEN`, so that the driver also gets the
    /// notifications that the same transaction sends.
    pub(crate) async fn listen_before_commit(
        &mut self,
        core: &Core,
        replica: ReplicaId,
        batch: &Batch,
        is_in_block: bool,
    ) -> io::Result<()> {
        let in_batch = batch.bound().flat_map(|it| &it.0.statements).map(|it| &it.effect);
        let listened = self.pending.iter().chain(in_batch).filter_map(|it| match it {
            Effect::Listen(channel) => Some(channel.clone()),
            _ => None,
        });
        let mut channels: BTreeSet<_> = listened.take(TRACKED_MAX).collect();
        if channels.is_empty() || is_in_block && !batch.has_form(&[SqlForm::Commit]) {
            return Ok(());
        }
        channels.extend(self.wanted.iter().cloned());
        self.listen_to(channels, core, replica).await
    }

    /// Makes the database connection listen to exactly the channels that the driver has committed.
    pub(crate) async fn apply(&mut self, core: &Core, replica: ReplicaId) -> io::Result<()> {
        if self.has_overflowed || self.wanted.len() > TRACKED_MAX {
            return Err(io::Error::other("it has too many channels"));
        }
        match self.wanted == self.channels {
            true => Ok(()),
            false => self.listen_to(self.wanted.clone(), core, replica).await,
        }
    }

    async fn listen_to(
        &mut self,
        channels: BTreeSet<String>,
        core: &Core,
        replica: ReplicaId,
    ) -> io::Result<()> {
        let sql = |verb: &str, it: &String| format!("{verb} \"{}\";", it.replace('"', "\"\""));
        let added = channels.difference(&self.channels).map(|it| sql("LISTEN", it));
        let removed = self.channels.difference(&channels).map(|it| sql("UNLISTEN", it));
        let sql: String = added.chain(removed).collect();
        self.channels = channels;
        if self.channels.is_empty() {
            self.relay = None;
        } else if self.relay.is_none() {
            let pool =
                core.listener_pools.get(replica.position()).ok_or(io::ErrorKind::NotFound)?;
            let pooled = pool.take(&Settings::default()).await?;
            let (commands, receiver) = mpsc::channel(1);
            let (sender, notifications) = mpsc::channel(NOTIFICATIONS_MAX);
            tokio::spawn(relay(pooled, receiver, sender));
            self.relay = Some((commands, notifications));
        }
        let Some((commands, _)) = &self.relay else { return Ok(()) };
        let (done, finished) = oneshot::channel();
        let _ = commands.send((sql, done)).await;
        finished.await.map_err(|_| io::Error::other("the listening connection broke"))
    }
}

/// Forwards notifications until the instance or the database is gone. Never waits for the instance.
async fn relay(
    mut pooled: PooledConnection,
    mut commands: mpsc::Receiver<Command>,
    sender: mpsc::Sender<Bytes>,
) -> Option<()> {
    let (upstream, mut waiting) = (&mut pooled.upstream, None);
    loop {
        tokio::select! {
            command = commands.recv() => {
                let (sql, done) = command?;
                postgres_protocol::message::frontend::query(&sql, &mut upstream.out).ok()?;
                upstream.send().await.ok()?;
                waiting = Some(done);
            }
            frame = upstream.next() => match frame.ok()? {
                frame if frame.tag() == b'A' => sender.try_send(frame.bytes().clone()).ok()?,
                frame if frame.tag() == b'Z' => waiting.take()?.send(()).ok()?,
                frame if frame.tag() == b'E' => return None,
                _ => {}
            },
        }
    }
}

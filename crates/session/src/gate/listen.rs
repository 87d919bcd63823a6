//! `LISTEN`: a replica's connection that listens has a connection to the database for itself.
//!
//! Listening changes nothing, so there is no vote. `NOTIFY` is an operation like any other.

use super::{
    connection::{Connection, Transaction},
    pool::Taken,
    statement::Done,
};
use bytes::Bytes;
use std::io;
use tokio::sync::{mpsc, oneshot};

/// How many notifications wait for a replica. Beyond that it loses its connection: otherwise it
/// could fill the database's queue, and `NOTIFY` would fail for all.
pub(super) const NOTIFICATIONS_MAX: usize = 10_000;

/// How many changes wait for the end of a transaction.
const PENDING_MAX: usize = 1_000;

/// Statements for the database, and whom to tell that they ran.
type Command = (String, oneshot::Sender<()>);

/// What a connection listens to.
#[derive(Debug, Default)]
pub(super) struct Listening {
    /// Statements that take effect with the commit.
    pub(super) pending: Vec<String>,
    relay: Option<(mpsc::Sender<Command>, mpsc::Receiver<Bytes>)>,
}

impl Listening {
    /// The next notification; `None` where some are lost.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        match &mut self.relay {
            Some((_, notifications)) => notifications.recv().await,
            None => std::future::pending().await,
        }
    }
}

impl Connection {
    /// `LISTEN` or `UNLISTEN`, for a channel or for all.
    pub(super) async fn listen(&mut self, verb: &str, channel: Option<&str>) -> Done {
        if self.listening.pending.len() >= PENDING_MAX {
            return self.refuse("54000", "the transaction listens to too many channels", "");
        }
        // The gate writes the statement, since it runs outside of a read-only transaction.
        let channel =
            channel.map_or("*".to_owned(), |it| format!("\"{}\"", it.replace('"', "\"\"")));
        self.listening.pending.push(format!("{verb} {channel}"));
        if matches!(self.transaction, Transaction::None)
            && let Err(reason) = self.commit_listening().await
        {
            let hint = "a replica can listen on few connections: use one for all channels";
            return self.refuse("08006", &format!("the database: {reason}"), hint);
        }
        self.tag(verb)
    }

    /// Carries out the changes that waited.
    pub(super) async fn commit_listening(&mut self) -> io::Result<()> {
        for sql in std::mem::take(&mut self.listening.pending) {
            if sql == "UNLISTEN *" {
                self.listening.relay = None;
            } else if self.listening.relay.is_none() && sql.starts_with("LISTEN") {
                let pool = self.core.listeners.get(self.replica.position());
                let taken = pool.ok_or(io::ErrorKind::NotFound)?.take(&self.settings).await?;
                let (commands, asked) = mpsc::channel(1);
                let (heard, notifications) = mpsc::channel(NOTIFICATIONS_MAX);
                tokio::spawn(relay(taken, asked, heard));
                self.listening.relay = Some((commands, notifications));
            }
            if let Some((commands, _)) = &self.listening.relay {
                let (done, ran) = oneshot::channel();
                let _ = commands.send((sql, done)).await;
                ran.await.map_err(|_| io::Error::other("the connection that listens broke"))?;
            }
        }
        Ok(())
    }
}

/// Reads from the database whatever the replica does, until either is gone.
async fn relay(
    mut taken: Taken,
    mut commands: mpsc::Receiver<Command>,
    heard: mpsc::Sender<Bytes>,
) -> Option<()> {
    let upstream = &mut taken.upstream;
    loop {
        tokio::select! {
            command = commands.recv() => {
                let (sql, done) = command?;
                upstream.text(&sql).await.ok()?;
                done.send(()).ok()?;
            }
            frame = upstream.next() => drop(frame.ok()?),
        }
        for notification in upstream.notifications.drain(..) {
            heard.try_send(notification).ok()?;
        }
    }
}

//! The sockets through which CometBFT asks its application.

use super::{
    Notices,
    abci::{Answer, Ask, Judged, Request, Response},
    application::{Application, Reaction},
    bodies::BlockBodies,
    frames::next_message,
    home::Home,
};
use crate::driver::wall_clock;
use bytes::BytesMut;
use prost::Message as _;
use std::{
    io,
    mem::take,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
    sync::watch,
};
use tracing::warn;

/// How much is read at a time, at least.
const READ_BYTES: usize = 64 << 10;

/// What all connections share.
pub(super) struct Server {
    pub(super) application: Application,
    pub(super) home: Arc<Home>,
    pub(super) bodies: Arc<BlockBodies>,
    pub(super) notices: Notices,
    /// The last block that the replica passed on whole; nothing before it was started.
    pub(super) passed: watch::Receiver<Option<u64>>,
    /// The process that started CometBFT.
    pub(super) guard: Arc<AtomicU32>,
}

/// The process that started another one, as the kernel tells it.
fn parent_of(process: i32) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // Its name stands in parentheses, and may hold anything.
    let (_, rest) = text.rsplit_once(") ")?;
    rest.split(' ').nth(1)?.parse().ok()
}

impl Server {
    /// Takes CometBFT's connections for as long as the process lives, and nobody else's: a
    /// service's program, which runs as the same user, could else tell all replicas alike what was
    /// ordered.
    pub(super) async fn serve(self: Arc<Self>, listener: UnixListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let peer = stream.peer_cred().ok().and_then(|it| it.pid());
            if peer.and_then(parent_of) != Some(self.guard.load(Relaxed)) {
                warn!(
                    peer,
                    code = "cometbft-stranger",
                    "another process than CometBFT was refused"
                );
                continue;
            }
            let server = Arc::clone(&self);
            tokio::spawn(async move {
                // It ends with CometBFT, which is started again.
                if let Err(error) = server.converse(stream).await {
                    warn!(%error, code = "cometbft-connection", "a connection of CometBFT failed");
                }
            });
        }
    }

    async fn converse(&self, mut stream: UnixStream) -> io::Result<()> {
        let (mut arrived, mut answers) = (BytesMut::new(), Vec::new());
        // The last block that came over this connection.
        let mut last = 0;
        loop {
            while let Some(message) = next_message(&mut arrived).map_err(io::Error::other)? {
                let ask = Request::decode(message).map_err(io::Error::other)?.ask;
                if matches!(ask, Some(Ask::Commit(_))) {
                    // It may take a while, and what was answered before is waited for.
                    stream.write_all(&answers).await?;
                    answers.clear();
                }
                let answer = Response { answer: Some(self.answer(ask, &mut last).await?) };
                answer.encode_length_delimited(&mut answers).map_err(io::Error::other)?;
            }
            stream.write_all(&answers).await?;
            answers.clear();
            arrived.reserve(READ_BYTES);
            if stream.read_buf(&mut arrived).await? == 0 {
                return Ok(());
            }
        }
    }

    async fn answer(&self, mut ask: Option<Ask>, last: &mut u64) -> io::Result<Answer> {
        let next = || self.home.height().saturating_add(1);
        match &mut ask {
            Some(Ask::PrepareProposal(it)) => it.txs = self.bodies.vouch(next(), take(&mut it.txs)),
            Some(Ask::ProcessProposal(it)) if !self.bodies.secure(next(), &it.txs).await => {
                return Ok(Answer::ProcessProposal(Judged::REJECT));
            }
            Some(Ask::FinalizeBlock(it)) => self.bodies.decided(it.height.unsigned_abs(), &it.txs),
            _ => {}
        }
        Ok(match self.application.react(ask, wall_clock()) {
            Reaction::Answer(answer) => answer,
            Reaction::Info => {
                let passed = self.wait_for(0).await?;
                // State transfer may have brought the replica beyond what its CometBFT has, which
                // would refuse to start for good.
                self.application.info(passed.min(self.home.height()))
            }
            Reaction::Decided(mut block, outlines, answer) => {
                *last = block.number;
                self.home.note_height(block.number)?;
                for (place, outline) in outlines {
                    tokio::select! {
                        biased;
                        // The log has got past it, and perhaps nobody keeps its bodies.
                        passed = self.wait_for(block.number) => {
                            passed?;
                            block.batches.retain(Option::is_some);
                            break;
                        }
                        batch = self.bodies.batch(block.number, outline) => {
                            block.batches[place] = batch?;
                        }
                    }
                }
                (self.notices)(super::Notice::Decided(block));
                answer
            }
            Reaction::Commit => {
                self.wait_for(*last).await?;
                Answer::Commit(super::abci::Nothing {})
            }
        })
    }

    /// Waits until the replica has passed on all blocks through this one; tells how many it has.
    async fn wait_for(&self, block: u64) -> io::Result<u64> {
        let mut passed = self.passed.clone();
        let is_there = |it: &Option<u64>| it.is_some_and(|passed| passed >= block);
        let passed = passed.wait_for(is_there).await.map_err(io::Error::other)?;
        Ok(passed.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests;

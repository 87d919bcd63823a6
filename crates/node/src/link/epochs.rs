//! The end of a handshake between two epochs (rule `links-stay-in-one-epoch`).
//!
//! The later side sends one frame: a line with its stable slot, and the part of the policy chain
//! that the other lacks. Then both close the connection.
//!
//! # Rule `links-stay-in-one-epoch`
//!
//! A peer of an earlier epoch gets the policy chain, and nothing else.

use super::frame::{put_frame, read_bytes, read_length};
use quorate_config::settings::SharedSettings;
use quorate_proof::{PolicyChain, Strict};
use quorate_types::{Epoch, PublicKey, ReplicaId, Slot};
use std::{collections::BTreeMap, io, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// The setting that names the epoch, from epoch 1 on.
pub(super) const EPOCH_FIELD: &str = "epoch";

#[derive(Debug, thiserror::Error)]
#[error("the peer is in epoch {0}")]
pub(super) struct OtherEpoch(Epoch);

/// What a replica's handshakes know about epochs.
pub(crate) struct EpochHandshake {
    pub(crate) policies: Arc<PolicyChain>,
    /// This member's cosigner key, which selects its half at a split.
    pub(crate) cosigner: Option<PublicKey>,
    /// The TLS keys of earlier members. They get the chain, and no link.
    pub(crate) former: Vec<PublicKey>,
    /// The TLS keys of the current ones. Only they may send a chain, and each only one at a time.
    pub(crate) members: BTreeMap<PublicKey, (ReplicaId, tokio::sync::Mutex<()>)>,
    pub(crate) stable_slot: Box<dyn Fn() -> Slot + Send + Sync>,
    /// Gets a peer's longer chain, and the stable slot that it claims.
    pub(crate) on_later: Box<dyn Fn(ReplicaId, Slot, PolicyChain) + Send + Sync>,
}

impl EpochHandshake {
    /// Fails unless both sides are in one epoch, after the chain has passed between them.
    pub(super) async fn check(
        &self,
        link: &mut (impl AsyncRead + AsyncWrite + Unpin),
        peer: &PublicKey,
        theirs: &SharedSettings,
    ) -> io::Result<()> {
        let named = theirs.get(EPOCH_FIELD).unwrap_or("0").trim_matches('"');
        let epoch = Epoch(named.parse().map_err(io::Error::other)?);
        if epoch == self.policies.epoch() {
            return Ok(());
        }
        if let Some(missing) = self.policies.since(epoch) {
            let mut buffer = Vec::new();
            put_frame(
                &mut buffer,
                format!("{}\n{}", (self.stable_slot)(), missing.text()).as_bytes(),
            );
            link.write_all(&buffer).await?;
            link.shutdown().await?;
        } else if let Some((id, turn)) = self.members.get(peer) {
            let _turn = turn.lock().await;
            let length = read_length(link).await?.unwrap_or(0);
            let (stable, chain) = self
                .extended(&read_bytes(link, length).await?)
                .ok_or_else(|| io::Error::other("the peer does not prove its epoch"))?;
            (self.on_later)(*id, stable, chain);
        }
        Err(io::Error::other(OtherEpoch(epoch)))
    }

    fn extended(&self, frame: &[u8]) -> Option<(Slot, PolicyChain)> {
        let (stable, text) = str::from_utf8(frame).ok()?.split_once('\n')?;
        let sequel = PolicyChain::of(self.policies.newest().clone())
            .ok()?
            .parse_sequel(text, &Strict)
            .ok()?;
        let mut chain = PolicyChain::clone(&self.policies);
        let own = self.cosigner.and_then(|key| sequel.for_member(chain.group(), &key));
        chain.merge(own.or(sequel.chains().first())?).ok()?;
        (chain.epoch() > self.policies.epoch()).then_some((Slot(stable.parse().ok()?), chain))
    }
}

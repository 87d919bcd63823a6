//! Compares the settings that must be equal at all replicas, before a link carries any message.
//!
//! The dialler sends its settings in a frame, the acceptor responds with its own, and both compare.
//! Earlier releases lack this step, so their links check only the digest of the policy. A sequencer
//! has only some of the settings, and its links compare only those.

use super::{
    epochs::EpochHandshake,
    frame::{put_frame, read_bytes, read_length},
    tls::OtherPolicy,
};
use quorate_config::settings::{SettingDifference, SharedSettings};
use quorate_types::PublicKey;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tracing::warn;

/// The longest accepted text, which is enough for the largest cluster.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The setting that holds the digest of the policy.
pub(super) const POLICY_FIELD: &str = "policy";

/// The peer is a member of this chain with the same policy, but one of its settings differs.
#[derive(Debug, thiserror::Error)]
#[error("{0}; it must be equal at all members")]
pub(super) struct SettingsDiffer(SettingDifference);

/// The settings that a link compares.
#[derive(Clone, Copy, Debug)]
pub(super) enum Compared {
    /// All, between two replicas.
    All,
    /// Those that this sequencer states to a replica.
    Ours,
    /// Those that a sequencer states to this replica.
    Theirs,
    /// Those that both sequencers state.
    Common,
}

impl Compared {
    fn includes(self, difference: &SettingDifference) -> bool {
        let SettingDifference { field, ours, theirs } = difference;
        field == POLICY_FIELD
            || match self {
                Self::All => true,
                Self::Ours => ours.is_some(),
                Self::Theirs => theirs.is_some(),
                Self::Common => ours.is_some() && theirs.is_some(),
            }
    }
}

/// Exchanges settings with the peer of a new link, and compares them.
pub(super) async fn compare(
    link: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ours: &SharedSettings,
    compared: Compared,
    epochs: Option<(&EpochHandshake, PublicKey)>,
    dials: bool,
) -> io::Result<()> {
    if dials {
        send(link, ours).await?;
    }
    let length = read_length(link).await?.filter(|length| *length <= TEXT_BYTES_MAX);
    let length = length.ok_or_else(malformed)?;
    let bytes = read_bytes(link, length).await?;
    if !dials {
        send(link, ours).await?;
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| malformed())?;
    let theirs = SharedSettings::parse(text).ok_or_else(malformed)?;
    if let Some((epochs, peer)) = epochs {
        epochs.check(link, &peer, &theirs).await?;
    }
    let mut differences = ours.differences(&theirs);
    differences.retain(|difference| compared.includes(difference));
    let is_policy = differences.iter().any(|difference| difference.field == POLICY_FIELD);
    for difference in differences {
        if !difference.is_tuning() && is_policy {
            return Err(io::Error::other(OtherPolicy(difference)));
        }
        if !difference.is_tuning() {
            return Err(io::Error::other(SettingsDiffer(difference)));
        }
        warn!(%difference, code = "link-pace-differs", "a setting should be equal at all members");
    }
    Ok(())
}

async fn send(link: &mut (impl AsyncWrite + Unpin), ours: &SharedSettings) -> io::Result<()> {
    let mut buffer = Vec::new();
    put_frame(&mut buffer, ours.text().as_bytes());
    link.write_all(&buffer).await?;
    link.flush().await
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the peer sent no valid settings")
}

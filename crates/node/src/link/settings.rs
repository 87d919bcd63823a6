//! What replicas show each other before anything else: the settings that all must have alike.
//!
//! The dialler sends its text in a frame, the acceptor answers with its own, and each compares.
//! A released build does not know this, and is linked with by the digest of its policy alone.

use super::{
    frame::{put_frame, read_bytes, read_length},
    tls::OtherPolicy,
};
use quorate_config::settings::{Difference, SharedSettings};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tracing::warn;

/// The longest text that is read, which a cluster of the most members has room in.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The digest of the policy, among the settings.
pub(super) const POLICY_FIELD: &str = "policy";

/// The peer is a member of this chain under the same policy, and has another setting.
#[derive(Debug, thiserror::Error)]
#[error("{0}; all members must have it alike")]
pub(super) struct SettingsDiffer(Difference);

/// Shows the own settings to the other side of a new link, and takes its own.
pub(super) async fn compare(
    link: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ours: &SharedSettings,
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
    let differences = ours.differences(&theirs);
    let is_policy = differences.iter().any(|difference| difference.field == POLICY_FIELD);
    for difference in differences {
        if !difference.is_pace() && is_policy {
            return Err(io::Error::other(OtherPolicy(Some(difference))));
        }
        if !difference.is_pace() {
            return Err(io::Error::other(SettingsDiffer(difference)));
        }
        warn!(%difference, code = "link-pace-differs", "a setting should be alike at all members");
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
    io::Error::new(io::ErrorKind::InvalidData, "the peer shows no settings")
}

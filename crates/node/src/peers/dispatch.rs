//! Decodes the frames from the links, and passes them to the inbox or to their own handlers.

use crate::{
    inbox::{Inbox, Notice},
    link::Receive,
    peers::{
        carrier::{self, BodyCarrier},
        checkpoints::Checkpoints,
        secret_copies::SecretCopies,
        secret_shares::SecretShares,
        versions::VersionExchange,
    },
    status::NodeStatus,
};
use bytes::Bytes;
use quorate_config::FRAME_BYTES_MAX;
use quorate_replica::{
    checkpoints::{StateMessage, versions::VersionMessage},
    packing::Packed,
};
use quorate_types::{ReplicaId, Wire};
use std::{io, sync::Arc, time::Duration};
use tokio::time::timeout;
use tracing::debug;

/// How long a link pauses while its peer's budget in the inbox is used up. Its message is then
/// dropped, so that its heartbeats are still read.
const INBOX_TIMEOUT: Duration = Duration::from_secs(2);

/// The destinations of incoming frames.
pub(crate) struct Dispatcher<M> {
    pub(crate) inbox: Arc<Inbox<M>>,
    pub(crate) carrier: Arc<BodyCarrier<M>>,
    pub(crate) status: Arc<NodeStatus>,
    /// `None` in clusters that were created without shares.
    pub(crate) shares: Option<Arc<SecretShares>>,
    pub(crate) secret: Option<Arc<SecretCopies>>,
    /// `None` if the replica runs no program.
    pub(crate) checkpoints: Option<Arc<Checkpoints>>,
    /// Likewise.
    pub(crate) versions: Option<Arc<VersionExchange>>,
}

impl<M> Dispatcher<M> {
    /// A member whose operator runs the instance ignores these frames.
    fn receive_version(&self, from: ReplicaId, frame: &[u8]) -> bool {
        match &self.versions {
            Some(versions) => versions.receive(from, frame),
            None => VersionMessage::from_frame(frame).is_some(),
        }
    }
}

impl<M: Wire + Send + 'static> Receive for Dispatcher<M> {
    fn is_bulk(frame: &[u8]) -> bool {
        carrier::is_piece(frame) || StateMessage::is_part(frame) || VersionMessage::is_part(frame)
    }

    fn is_new(frame: &[u8]) -> bool {
        quorate_replica::message::is_ready(frame)
    }

    async fn receive(&self, from: ReplicaId, bytes: Bytes) -> io::Result<()> {
        if self.carrier.receive(from, &bytes)
            || self.secret.as_ref().is_some_and(|it| it.receive(from, &bytes))
            || self.status.reachability.is_member(from)
                && self.shares.as_ref().is_some_and(|shares| shares.receive(from, &bytes))
            || self.checkpoints.as_ref().is_some_and(|it| it.receive(from, &bytes))
            || self.receive_version(from, &bytes)
            || self.status.deadlines.receive(from, &bytes)
        {
            return Ok(());
        }
        // A damaged frame stays packed, and so fails to decode.
        let unpacked = Packed::parse(&bytes, FRAME_BYTES_MAX).and_then(Packed::unpack);
        let bytes = unpacked.map_or(bytes, Bytes::from);
        let message = M::from_wire(&bytes, FRAME_BYTES_MAX).map_err(|error| {
            self.status.metrics.messages_malformed.inc();
            io::Error::new(io::ErrorKind::InvalidData, error.to_string())
        })?;
        match timeout(INBOX_TIMEOUT, self.inbox.reserve(from, bytes.len())).await {
            Ok(Some(permit)) => self.inbox.put(from, message, permit),
            Ok(None) => return Err(io::Error::other("the sender has no budget in the inbox")),
            Err(_) => debug!(%from, "a message was dropped: the sender's budget is used up"),
        }
        Ok(())
    }

    fn round_trip(&self, peer: ReplicaId, time: Duration) {
        if self.status.reachability.is_member(peer) {
            self.inbox.notify(Notice::RoundTrip { peer, time });
        }
    }

    fn link(&self, peer: ReplicaId, up: bool) {
        if self.status.reachability.is_member(peer) {
            self.status.reachability.link(peer, up);
            self.inbox.notify(Notice::Link { peer, up });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        inbox::Round,
        status::{evidence::Evidence, reachability::Reachability},
    };
    use quorate_types::{Committee, FaultModel, Slot};
    use std::path::Path;

    #[tokio::test]
    async fn a_malformed_frame_closes_the_link_and_is_counted() {
        let inbox = Arc::new(Inbox::<Vec<Slot>>::new(2, 1));
        let evidence = Evidence::open(Path::new("/nonexistent"));
        let (me, committee) = (ReplicaId(0), Committee::new(4, FaultModel::Bft).unwrap());
        let reach = Reachability::new(me, committee);
        let status = Arc::new(NodeStatus::new(Arc::default(), evidence, None, reach));
        let peers = Dispatcher {
            inbox: Arc::clone(&inbox),
            status: Arc::clone(&status),
            carrier: BodyCarrier::new(carrier::CarrierParts {
                inline_bytes: quorate_replica::bodies::LARGE_BYTES,
                me,
                committee,
                outlines: true,
                inbox: Arc::clone(&inbox),
                malformed: status.metrics.messages_malformed.clone(),
                is_forward: |_| false,
                is_transfer: |_| false,
            }),
            shares: None,
            secret: None,
            checkpoints: None,
            versions: None,
        };
        let slots: Vec<_> = (0..5_000).map(Slot).collect();
        let wire = slots.to_wire();
        let packed = quorate_replica::packing::pack(&wire).unwrap();
        let longer = [&wire[..], &[0]].concat();
        let malformed = [
            &wire[..wire.len() - 1],
            &longer,
            &packed[..99],
            b"GET / HTTP/1.1\r\n\r\n",
            b"quorate-body/1 x",
        ];
        for bytes in malformed {
            let received = peers.receive(ReplicaId(1), Bytes::copy_from_slice(bytes)).await;
            assert!(received.is_err(), "{bytes:?}");
        }
        assert_eq!(status.metrics.messages_malformed.get(), malformed.len() as u64);
        peers.receive(ReplicaId(1), wire.clone().into()).await.unwrap();
        peers.receive(ReplicaId(1), packed.into()).await.unwrap();
        assert!(peers.receive(ReplicaId(2), wire.into()).await.is_err(), "an unknown peer");
        let mut round = Round::default();
        inbox.take(None, &mut round);
        let received: Vec<_> = round.messages.iter().map(|arrived| &arrived.message).collect();
        assert_eq!(received, [&slots; 2], "only the messages arrived");
    }

    #[test]
    fn of_the_frames_about_checkpoints_only_parts_are_bulk() {
        let state = quorate_replica::checkpoints::PackedState {
            next: quorate_types::Index(1),
            digest: quorate_types::Digest::ZERO,
            bytes: 1,
        };
        let messages = [
            StateMessage::Part { state, from: 0, bytes: vec![1] },
            StateMessage::Ask { state, from: 0 },
        ];
        assert_eq!(
            messages.map(|message| Dispatcher::<u8>::is_bulk(&message.frame())),
            [true, false]
        );
    }
}

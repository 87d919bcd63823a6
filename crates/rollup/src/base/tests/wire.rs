use super::{
    log::Log,
    net::{SECRET, salt},
};
use crate::{
    base::wire::{FromReplica, MESSAGE_BYTES_MAX, ToReplica},
    ticker::tick,
};
use proptest::{collection::vec, prelude::*, sample};
use quorate_replica::checkpoints::PackedState;
use quorate_service::Cursor;
use quorate_types::{Digest, Index, Refusal, Slot, Wire};
use std::{fmt::Debug, sync::LazyLock};

/// At least one message of each kind.
static MESSAGES: LazyLock<(Vec<ToReplica>, Vec<FromReplica>)> = LazyLock::new(|| {
    let (mut log, request) = (Log::new(""), tick(salt(0)));
    let (proven, certificate) = (log.order(request.clone()), log.certificate.clone().unwrap());
    let state = PackedState { next: Index(9), digest: Digest::ZERO, bytes: 1 };
    let (slot, from) = (Slot(1), Cursor::START);
    let to_replica = vec![
        ToReplica::Order { id: 1, request },
        ToReplica::AskEntries { from: Index(1), until: 2 },
        ToReplica::AskSignature(Index(1)),
        ToReplica::AskSnapshot,
        ToReplica::AskState { slot, from },
        ToReplica::AskCheckpointPart { state, from: 0 },
        ToReplica::AskSecret,
        ToReplica::AskCurrent(1),
    ];
    let from_replica = vec![
        FromReplica::Certificate(certificate.clone()),
        FromReplica::Ordered { id: 1, result: Ok(proven) },
        FromReplica::Ordered { id: 1, result: Err(Refusal::new(503, "overloaded", "x").into()) },
        log.page(Index(1), 2).unwrap(),
        FromReplica::Pruned(Index(1)),
        FromReplica::Signature(Index(1), None),
        FromReplica::Snapshot(certificate),
        FromReplica::State { slot, from, page: Box::new(log.state.page(from, 1 << 20).unwrap()) },
        FromReplica::Checkpoints(vec![state]),
        FromReplica::CheckpointPart { state, from: 0, bytes: vec![1] },
        FromReplica::Secret(SECRET),
        FromReplica::Current(1),
    ];
    (to_replica, from_replica)
});

/// Checks that bytes are either refused, or are the one encoding of their message.
fn check_bytes<T: Wire>(bytes: &[u8]) {
    if let Ok(message) = T::from_wire(bytes, MESSAGE_BYTES_MAX) {
        assert_eq!(message.to_wire(), bytes);
    }
}

fn check_damage<T: Debug + PartialEq + Wire>(messages: &[T], at: sample::Index, byte: u8) {
    for message in messages {
        let mut bytes = message.to_wire();
        assert_eq!(T::from_wire(&bytes, MESSAGE_BYTES_MAX).as_ref(), Ok(message));
        let at = at.index(bytes.len());
        assert!(T::from_wire(&bytes[..at], MESSAGE_BYTES_MAX).is_err(), "it is truncated");
        bytes[at] = byte;
        check_bytes::<T>(&bytes);
    }
}

proptest! {
    #[test]
    fn any_bytes_are_refused_or_canonical(kind in 0..12_u8, rest in vec(any::<u8>(), 0..64)) {
        let bytes = [vec![kind], rest].concat();
        check_bytes::<ToReplica>(&bytes);
        check_bytes::<FromReplica>(&bytes);
    }

    #[test]
    fn a_damaged_message_is_refused_or_canonical(at: sample::Index, byte: u8) {
        check_damage(&MESSAGES.0, at, byte);
        check_damage(&MESSAGES.1, at, byte);
    }
}

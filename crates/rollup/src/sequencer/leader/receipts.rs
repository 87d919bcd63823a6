//! Builds soft answers, each with the receipt in which the leader promises it.

use crate::{
    answers::{CachedAnswer, SealedRecords},
    port::SoftAnswer,
    sequencer::{context::Context, reader::Reader, tail::Tail},
    units::{Position, SealRange as _},
};
use quorate_proof::receipt::{Seal, SoftReceipt, Word};
use quorate_types::{Digest, Signature};

pub(super) fn build_answer(
    position: Position,
    sealed: &SealedRecords,
    promise: Signature,
    path: Vec<Digest>,
    tail: &Tail,
    cx: &Context,
) -> Option<SoftAnswer> {
    let answer = tail.answers().get(position)?;
    let name = |sequencer: u8| {
        let sequencer = cx.settings.sequencers.all.get(usize::from(sequencer));
        sequencer.map(|sequencer| sequencer.name.clone()).unwrap_or_default()
    };
    let second = sealed.signatures.iter().find(|(sequencer, _)| *sequencer != cx.settings.me);
    // Clients refuse the name of a removed sequencer.
    let second = second.filter(|(it, _)| !cx.settings.sequencers.removed.contains(it));
    let receipt = SoftReceipt {
        id: answer.id.to_string(),
        place: position.0,
        time: answer.time,
        salt: answer.salt,
        path,
        seal: sealed.seal,
        promise: (name(cx.settings.me), promise),
        second: second.map(|(sequencer, signature)| (name(*sequencer), *signature)),
    };
    Some(SoftAnswer { id: answer.id, response: answer.response.clone(), receipt })
}

/// Rebuilds an earlier answer, with this sequencer's promise.
pub(super) fn soft_answer(position: Position, tail: &Tail, cx: &Context) -> Option<SoftAnswer> {
    let sealed = tail.answers().get(position)?.sealed.clone()?;
    // A leader seals before it syncs. So its seal in an inherited piece shows no second disk.
    let is_inherited = sealed.signatures.first().is_some_and(|(it, _)| *it != cx.settings.me);
    if is_inherited && position >= tail.settled() {
        return None;
    }
    let promise = cx.sign(&sealed.seal, Word::Promise);
    let path = crate::answers::path(&sealed.leaves, position.since(sealed.seal.first()));
    build_answer(position, &sealed, promise, path, tail, cx)
}

/// Promises a final answer that no seal covers. A checkpoint may have dropped its record.
pub(super) fn final_answer(
    position: Position,
    tail: &Tail,
    base: &Reader,
    cx: &Context,
) -> Option<SoftAnswer> {
    let CachedAnswer { leaf, chain, .. } = *tail.answers().get(position)?;
    let deadline = tail.chain().record(position).map_or(base.layer().clock, |it| it.deadline);
    let seal = Seal {
        epoch: base.layer().term,
        first: position.0,
        next: (position + 1).0,
        chain,
        outcomes: leaf,
        clock: base.layer().clock.min(deadline).0,
        end: deadline.0,
        hold: deadline.0,
        synced: cx.settings.synced,
    };
    let sealed = SealedRecords { seal, leaves: vec![leaf], signatures: Vec::new() };
    build_answer(position, &sealed, cx.sign(&seal, Word::Promise), Vec::new(), tail, cx)
}

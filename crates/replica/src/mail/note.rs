//! The request in which a member says which mail it has sent.
//!
//! From edition 5 on, replicas answer it instead of the program. Only its signature counts.

use super::MailId;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Cosigner, Domain};
use quorate_proof::{Policy, SignatureCheck as _, Strict};
use quorate_types::{Exchange, ReplicaId, Request, Response, Salt, Signature, Wire as _};

/// The path of notes. Gateways take no such request from clients.
pub const MAIL_PATH: &str = "/.well-known/quorate/mail";

/// More bytes than any valid note has.
const BYTES_MAX: usize = 8 << 10;

/// What a member says of a mail.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum Progress {
    /// Its relay has accepted it.
    Sent,
    /// Its relay has not replied yet, and may have delivered it.
    Slow,
}

/// What one member says of some mails. It may name none.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Note {
    /// That member.
    pub member: ReplicaId,
    /// The mails.
    pub items: Vec<(MailId, Progress)>,
}

#[derive(BorshDeserialize, BorshSerialize)]
struct SignedNote {
    note: Note,
    signature: Signature,
}

impl SignedNote {
    fn in_request(request: &Request) -> Option<Self> {
        let is_one = request.path == MAIL_PATH && request.method == "POST";
        let signed = is_one.then(|| Self::from_wire(&request.body, BYTES_MAX).ok())??;
        (signed.note.items.len() <= Note::ITEMS_MAX).then_some(signed)
    }
}

impl Note {
    /// The most mails in one note.
    pub const ITEMS_MAX: usize = 256;

    /// Ids change hands, so a note holds under one policy.
    fn statement(&self, policy: &Policy) -> Vec<u8> {
        Domain::of(policy).statement("quorate-mail-note/1", &(policy.digest(), self))
    }

    /// Returns the request that holds it.
    #[must_use]
    pub fn into_request(self, policy: &Policy, cosigner: &Cosigner, salt: Salt) -> Request {
        let signature = cosigner.cosign(&self.statement(policy));
        Request {
            method: "POST".to_owned(),
            path: MAIL_PATH.to_owned(),
            query: "?".to_owned(),
            fields: Vec::new(),
            body: SignedNote { note: self, signature }.to_wire().into(),
            salt,
            signature: None,
        }
    }

    /// Returns the note in a request, if its member has signed it under this policy.
    #[must_use]
    pub fn signed_in(request: &Request, policy: &Policy) -> Option<Self> {
        let SignedNote { note, signature } = SignedNote::in_request(request)?;
        let signer = policy.witnesses().get(note.member.position())?;
        Strict.check(&signer.key, &note.statement(policy), &signature).then_some(note)
    }

    /// Whether a request has the form of a note.
    #[must_use]
    pub fn is_in(request: &Request) -> bool {
        SignedNote::in_request(request).is_some()
    }
}

/// The answer that a replica gives instead of its instance, if the request is a note.
#[must_use]
pub fn recorded(request: &Request) -> Option<Response> {
    let text = "the note on mail is in the log\n";
    Note::is_in(request).then(|| Response::new(200).with_body("text/plain; charset=utf-8", text))
}

/// Whether the replicas have answered in that way. An older edition's program gets the request.
pub(crate) fn is_recorded(Exchange { request, response }: &Exchange) -> bool {
    recorded(request).is_some_and(|it| it.status == response.status && it.body == response.body)
}

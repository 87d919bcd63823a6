//! Numbers and names the messages. A name omits which quorum signed a certificate, because no
//! engine looks at that. Messages that differ only there count as one.

use super::super::*;
use quorate_crypto::Verified;

/// A message of the model.
pub(super) type MessageId = u32;

/// A message as it is delivered.
#[derive(Clone, Debug)]
pub(super) struct KnownMessage {
    pub(super) name: String,
    pub(super) via: ReplicaId,
    pub(super) signer: ReplicaId,
    pub(super) message: Verified<Message<TestCommand>>,
}

/// All messages that were or could have been sent, in order of appearance.
#[derive(Debug, Default)]
pub(super) struct MessageTable {
    known: Vec<KnownMessage>,
    by_name: BTreeMap<String, MessageId>,
}

impl MessageTable {
    pub(super) fn message(&self, number: MessageId) -> &KnownMessage {
        &self.known[number as usize]
    }

    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// The number of a message. `via` delivers it if it has no signer.
    pub(super) fn number(
        &mut self,
        cluster: &MacCluster,
        via: ReplicaId,
        body: Body<TestCommand>,
    ) -> MessageId {
        let name = name(&cluster.config(via), &body);
        if let Some(number) = self.by_name.get(&name) {
            return *number;
        }
        let message = cluster.message(body);
        let via = message.signer().unwrap_or(via);
        let Delivery { signer, via, message } =
            cluster.verified(via, message).expect("a valid one");
        let number = MessageId::try_from(self.known.len()).unwrap();
        self.known.push(KnownMessage { name: name.clone(), via, signer, message });
        self.by_name.insert(name, number);
        number
    }
}

/// Formats a command as a letter, and the no-op as a dash.
pub(super) fn letter(digest: Digest) -> char {
    let word = |word| digest_of(Some(&TestCommand(word))) == digest;
    let letters = ('a'..='f').zip(1..);
    letters.into_iter().find(|(_, it)| word(*it)).map_or('-', |(letter, _)| letter)
}

fn header(header: Header) -> String {
    format!("v{} s{} {}", header.view, header.slot, letter(header.digest))
}

/// Formats a certificate, with the number of signers if they are no quorum.
pub(super) fn certified(prepared: &Prepared) -> String {
    let votes = (prepared.prepares.len() + 1).min(3);
    format!("{} by {votes}", header(prepared.header))
}

pub(super) fn view_change(view_change: &ViewChange) -> String {
    let prepared: Vec<String> = view_change.prepared.iter().map(certified).collect();
    format!("ViewChange v{} by {} [{}]", view_change.view, view_change.signer, prepared.join(", "))
}

/// Names a new-view message by its result and its signers.
pub(super) fn new_view(config: &OrderingConfig, new_view: &NewView) -> String {
    let signers: Vec<String> =
        new_view.view_changes.iter().map(|it| it.signer.to_string()).collect();
    let chosen = choose(&new_view.view_changes, digest_of::<TestCommand>(None));
    let slots = chosen.implied.iter().map(|(slot, digest)| format!("s{slot} {}", letter(*digest)));
    let slots = slots.collect::<Vec<_>>().join(", ");
    let valid = if PHASES.is_valid_new_view(config, new_view) { "" } else { " invalid" };
    let view = new_view.view;
    let by = new_view.signer;
    format!("NewView v{view} by {by} [{slots}] of {}{valid}", signers.join("+"))
}

/// Returns the name that identifies a message.
pub(super) fn name(config: &OrderingConfig, body: &Body<TestCommand>) -> String {
    let vote =
        |word: &str, vote: &Vote| format!("{word} {} by {}", header(vote.header), vote.signer);
    match body {
        Body::PrePrepare(it) => vote("PrePrepare", &it.vote),
        Body::Prepare(it) => vote("Prepare", it),
        Body::Commit(it) => vote("Commit", it),
        Body::ViewChange(it) => view_change(it),
        Body::NewView(it) => new_view(config, it),
        Body::Decided(it) => {
            let signers: Vec<String> = it.commits.iter().map(|it| it.signer.to_string()).collect();
            format!("Decided {} by {}", header(it.header), signers.join("+"))
        }
        Body::Payload(it) => format!("Payload s{} {}", it.slot, letter(it.digest)),
        Body::Prepares(it) => format!("Prepares {}", certified(it)),
        Body::Collected(it) => {
            format!("Collected {} by {:?}", header(it.header), Vec::from_iter(it.votes.signers()))
        }
        _ => format!("{body:?}"),
    }
}

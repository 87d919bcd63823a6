//! The lines of a trace. Each begins with the time in milliseconds.

use super::{links::Message, run::Run};
use quorate_proof::receipt::Seal;
use quorate_rollup::{
    base::wire::{FromReplica, ToReplica},
    layer::LayerState,
    message::{BaseAnswer, Batch, PREFIX, SignedStep},
    port::PeerMessage,
};
use quorate_types::{Exchange, Request, Wire as _};

/// The length at which a line is cut.
const LINE_CHARS_MAX: usize = 400;

impl Run {
    pub(super) fn trace(&mut self, line: impl FnOnce() -> String) {
        let now = self.now_ms();
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{now:>6}  {:.LINE_CHARS_MAX$}", line()));
        }
    }

    /// Traces a message that arrives, unless it is a periodic one.
    pub(super) fn trace_message(&mut self, message: &Message) {
        match message {
            Message::Peer(_, PeerMessage::Hello { .. })
            | Message::ToReplica(.., ToReplica::AskCurrent(_))
            | Message::FromReplica(.., FromReplica::Certificate(_) | FromReplica::Current(_)) => {}
            Message::Peer(to, message) => {
                self.trace(|| format!("s{} -> s{to}: {}", 1 - to, peer_message(message)));
            }
            Message::ToReplica(id, replica, message) => self.trace(|| match message {
                ToReplica::Order { id: order, request } => {
                    format!("s{id} -> {replica}: Order {order}, {}", describe(request))
                }
                other => format!("s{id} -> {replica}: {other:?}"),
            }),
            Message::FromReplica(id, replica, message) => {
                self.trace(|| format!("{replica} -> s{id}: {}", replica_message(message)));
            }
        }
    }

    /// Traces the newest entry of the log.
    pub(super) fn trace_entry(&mut self) {
        let entry = self.order.log.last().filter(|_| self.lines.is_some());
        let Some(Exchange { request, response }) = entry.and_then(|it| it.exchange.clone()) else {
            return;
        };
        let answer = BaseAnswer::parse(&String::from_utf8_lossy(&response.body));
        let result = match answer.map(|answer| answer.skipped) {
            Some(Some(reason)) => format!("skipped as {reason}"),
            Some(None) => "executed".to_owned(),
            None => response.status.to_string(),
        };
        let LayerState { clock, term, leader, pair, next, .. } = self.order.layer;
        let (index, is_paired) = (self.order.log.len() - 1, pair.is_some());
        self.trace(|| {
            format!(
                "entry {index}: {}: {result}; clock {clock}, term {term}, leader {leader:?}, \
                 paired: {is_paired}, next {next}",
                describe(&request)
            )
        });
    }
}

fn describe(request: &Request) -> String {
    let path = request.path.trim_start_matches(PREFIX);
    if let Ok(SignedStep { step, sequencer, term, .. }) = SignedStep::from_wire(&request.body, 4096)
    {
        return format!("{step:?} by s{sequencer} in term {term}");
    }
    match Batch::from_wire(&request.body, usize::MAX) {
        Ok(Batch { first, seal, signatures, .. }) => {
            let signers: Vec<_> = signatures.iter().map(|(signer, _)| signer).collect();
            format!("batch {first}..{} in term {} by {signers:?}", seal.next, seal.epoch)
        }
        Err(_) => {
            format!("{} {path} {}", request.method, request.field("idempotency-key").unwrap_or(""))
        }
    }
}

fn peer_message(message: &PeerMessage) -> String {
    let seal = |&Seal { epoch, first, next, chain, clock, end, hold, .. }: &Seal| {
        let chain = chain.to_string();
        format!(
            "{first}..{next} in term {epoch}, {chain:.8}, clock {clock}, end {end}, hold {hold}"
        )
    };
    match message {
        PeerMessage::Piece(piece) => format!("Piece {}", seal(&piece.seal)),
        PeerMessage::Ack { seal: acked, .. } => format!("Ack {}", seal(acked)),
        PeerMessage::Unconfirmed(refused) => format!("Unconfirmed {}", seal(refused)),
        PeerMessage::Settled(proof) => format!("Settled in entry {}", proof.facts.index),
        PeerMessage::Offer(requests) => format!("Offer of {}", requests.len()),
        other => format!("{:.60}", format!("{other:?}")),
    }
}

fn replica_message(message: &FromReplica) -> String {
    match message {
        FromReplica::Ordered { id, result: Ok(proven) } => {
            format!("Ordered {id} in entry {}", proven.facts.index)
        }
        FromReplica::Ordered { id, result: Err(refused) } => {
            format!("Refused {id}: {}", refused.code)
        }
        FromReplica::Entries { from, entries } => format!("{} entries from {from}", entries.len()),
        FromReplica::Checkpoints(states) => {
            format!("Checkpoints {:?}", states.iter().map(|it| it.next.0).collect::<Vec<_>>())
        }
        other => format!("{:.60}", format!("{other:?}")),
    }
}

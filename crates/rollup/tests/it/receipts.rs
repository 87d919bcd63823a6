//! A receipt is valid only for its own exchange, and only if it is unchanged.

use crate::{
    base::key,
    net::{Network, exchange},
};
use quorate_crypto::Role;
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Strict, parse_request, parse_response,
    receipt::{FinalReceipt, Seal, Word, final_receipt, verify_final, verify_soft},
};
use quorate_rollup::{layer::SkipReason, message::Evidence, sequencer::RequestStatus};
use quorate_types::{Digest, Wire as _};

/// Returns an answer of a pair, with both receipts.
fn answered() -> (Network, SentRequest, ReceivedResponse, FinalReceipt) {
    let mut net = Network::new(70);
    net.run(3_000);
    let leader = net.leader().unwrap();
    let tickets: Vec<_> = (0..5).map(|_| net.put(leader)).collect();
    net.run(1_000);
    let client = &net.requests[&tickets[2]];
    let Some(Ok(answer)) = &client.answer else { panic!("no answer: {:#?}", net.logs) };
    let (sent, received) = exchange(&client.request, answer);
    let RequestStatus::Final(receipt) = net.sequencer(leader).request_status(&answer.id) else {
        panic!("not final")
    };
    (net, sent, received, *receipt)
}

fn soft(policy: &Policy, sent: &SentRequest, value: &str, received: &ReceivedResponse) -> bool {
    let mut received = received.clone();
    let header = received.fields.iter_mut().find(|(name, _)| name == "quorate-soft").unwrap();
    header.1 = value.to_owned();
    verify_soft(policy, &Strict, sent, &received).is_ok()
}

#[test]
fn a_soft_receipt_with_any_changed_byte_is_invalid() {
    let (net, sent, received, _) = answered();
    let value = received.fields.iter().find(|(name, _)| name == "quorate-soft").unwrap().1.clone();
    assert!(soft(&net.base.policy, &sent, &value, &received), "{value}");
    // The id only serves to request the final receipt, so no signature covers it.
    let covered = value.find(", place=").unwrap();
    for at in covered..value.len() {
        for byte in [b'0', b'A', b' '] {
            let mut changed = value.clone().into_bytes();
            if std::mem::replace(&mut changed[at], byte) == byte {
                continue;
            }
            let changed = String::from_utf8(changed).unwrap();
            assert!(!soft(&net.base.policy, &sent, &changed, &received), "{at}: {changed}");
        }
    }
}

#[test]
fn a_final_receipt_with_any_changed_byte_is_invalid() {
    let (net, sent, received, receipt) = answered();
    let text = receipt.text();
    let is_valid = |text: &str| {
        FinalReceipt::parse(text).is_ok_and(|receipt| {
            verify_final(&net.base.policy, &Strict, (&sent, &received), &receipt).is_ok()
        })
    };
    assert!(is_valid(&text), "{text}");
    for at in 0..text.len() {
        let mut changed = text.clone().into_bytes();
        changed[at] ^= 1;
        let Ok(changed) = String::from_utf8(changed) else { continue };
        assert!(!is_valid(&changed), "byte {at} of\n{text}");
    }
    assert!(!is_valid(&format!("{text}\n")) && !is_valid(&text[1..]));
}

#[test]
fn saved_receipts_stay_valid() {
    let file = |name: &str| {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../proof/testdata/layer2/");
        std::fs::read(format!("{folder}{name}")).unwrap()
    };
    let policy = Policy::parse(&String::from_utf8(file("policy.txt")).unwrap()).unwrap();
    let sent = parse_request(&file("request.http")).unwrap();
    let received = parse_response(&file("response.http"), &sent.method).unwrap();
    let receipt = final_receipt(&received).unwrap().unwrap();
    assert!(verify_final(&policy, &Strict, (&sent, &received), &receipt).is_ok());
    let soft = verify_soft(&policy, &Strict, &sent, &received).unwrap();
    assert_eq!((soft.receipt.place, soft.fresh), (receipt.place, true));
}

#[test]
fn a_receipt_is_about_one_request_and_one_response() {
    let (net, sent, received, receipt) = answered();
    let policy = &net.base.policy;
    let mut other = sent.clone();
    other.path.push('x');
    assert!(verify_soft(policy, &Strict, &other, &received).is_err());
    assert!(verify_final(policy, &Strict, (&other, &received), &receipt).is_err());
    let mut other = received.clone();
    other.status = 200;
    assert!(verify_soft(policy, &Strict, &sent, &other).is_err());
    assert!(verify_final(policy, &Strict, (&sent, &other), &receipt).is_err());
    let without: String = policy
        .text()
        .lines()
        .filter(|line| !line.contains("layer2"))
        .fold(String::new(), |text, line| text + line + "\n");
    let plain = Policy::parse(&without).unwrap();
    let error = verify_soft(&plain, &Strict, &sent, &received).unwrap_err();
    assert_eq!(error.code(), "receipt-no-layer");
    let error = verify_final(&plain, &Strict, (&sent, &received), &receipt).unwrap_err();
    assert_eq!(error.code(), "receipt-no-layer");
}

/// Rule `equivocation-bans`.
#[test]
fn two_signed_orders_for_one_position_convict_their_signer() {
    let (mut net, ..) = answered();
    let leader = net.leader().unwrap();
    let sequencer = u8::try_from(leader).unwrap();
    let origin = net.base.policy.origin_text().to_owned();
    let signed = |chain: u8, kind| {
        let seal = Seal {
            epoch: 3,
            first: 9,
            next: 10,
            chain: Digest([chain; 32]),
            outcomes: Digest::ZERO,
            clock: 1,
            end: 2,
            hold: 2,
            synced: true,
        };
        let signature = key(Role::Client, sequencer).sign(seal.text(kind, &origin).as_bytes());
        (seal, kind, signature)
    };
    let evidence = |a, b| Evidence { sequencer, seals: [a, b] }.to_wire();
    let same = evidence(signed(1, Word::Seal), signed(1, Word::Promise));
    let (answer, _) = net.base.post(net.now, "convict", &same);
    assert_eq!(answer.skipped, Some(SkipReason::Unsigned), "equal orders are no evidence");
    let mut forged = signed(2, Word::Seal);
    forged.0.chain = Digest([3; 32]);
    let (answer, _) = net.base.post(net.now, "convict", &evidence(signed(1, Word::Seal), forged));
    assert_eq!(answer.skipped, Some(SkipReason::Unsigned));
    let both = evidence(signed(1, Word::Seal), signed(2, Word::Promise));
    let (answer, _) = net.base.post(net.now, "convict", &both);
    assert_eq!(answer.skipped, None);
    // Its lease has ended, so the other sequencer takes over and answers.
    net.run(10_000);
    assert_eq!(net.leader(), Some(1 - leader), "{:#?}", net.logs);
    let before = net.soft().count();
    net.put(1 - leader);
    net.run(5_000);
    assert_eq!(net.soft().count(), before + 1);
}

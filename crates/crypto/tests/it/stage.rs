//! The verify stage accepts or refuses decoded messages.

use crate::world::{TestMessage, World, forged, inbound};
use proptest::prelude::*;
use quorate_crypto::{Claim, Claims, Domain, ForgedMessage, Inbound, MessageFault, verify_batch};
use quorate_types::{ReplicaId, Signature};
use std::time::Instant;

/// Returns the position and the fault of each refused message.
fn refused(world: &World, messages: &[Inbound<TestMessage>]) -> Vec<(usize, ForgedMessage)> {
    let results = world.verify(messages.to_vec());
    assert_eq!(results.len(), messages.len());
    let mut refused = Vec::new();
    for (position, (result, inbound)) in results.into_iter().zip(messages).enumerate() {
        match result {
            Ok(delivery) => {
                assert_eq!(delivery.message.get(), &inbound.message, "in order");
                assert_eq!(delivery.via, inbound.via);
                assert_eq!(delivery.signer, inbound.message.signer.unwrap_or(inbound.via));
            }
            Err(forged) => refused.push((position, forged)),
        }
    }
    refused
}

#[test]
fn a_forged_signature_among_a_hundred_messages_invalidates_only_its_own_message() {
    for position in [0, 1, 42, 98, 99] {
        for world in World::both(4) {
            let mut messages: Vec<_> = (0_u16..100)
                .map(|i| inbound(i % 4, Some(i % 4), vec![world.vote(i % 4, i.into())]))
                .collect();
            let claim = messages[position].message.claims.remove(0);
            messages[position].message.claims.push(forged(claim));
            let byzantine = messages[position].via;
            let expected = ForgedMessage {
                via: byzantine,
                signer: byzantine,
                fault: MessageFault::Vote(byzantine),
            };
            assert_eq!(refused(&world, &messages), [(position, expected)]);
        }
    }
}

#[test]
fn a_forgery_is_blamed_on_the_sender_and_not_on_the_claimed_signer() {
    for world in World::both(4) {
        let mut messages =
            vec![inbound(0, Some(0), vec![world.vote(0, 1)]), inbound(1, Some(1), vec![])];
        messages[1].message.claims.push(world.vote(1, 2));
        // r3 relays a vote that r2 signed, and forges a vote by r1.
        messages.push(inbound(3, Some(2), vec![world.vote(2, 3)]));
        messages.push(inbound(3, Some(1), vec![forged(world.vote(1, 4))]));
        let expected = ForgedMessage {
            via: ReplicaId(3),
            signer: ReplicaId(1),
            fault: MessageFault::Vote(ReplicaId(1)),
        };
        assert_eq!(refused(&world, &messages), [(3, expected)]);
    }
}

#[test]
fn a_message_whose_signer_claims_to_be_another_is_refused() {
    for world in World::both(4) {
        // The claim has r1's valid signature, but names r2.
        let Claim::Vote { bytes, signature, .. } = world.vote(1, 7) else { unreachable!() };
        let claim = Claim::Vote { signer: ReplicaId(2), bytes, signature };
        let fault = |signer: u16, fault| ForgedMessage {
            via: ReplicaId(1),
            signer: ReplicaId(signer),
            fault,
        };
        assert_eq!(
            refused(&world, &[inbound(1, Some(2), vec![claim])]),
            [(0, fault(2, MessageFault::Vote(ReplicaId(2))))]
        );
        // The message names r2, but holds only r1's vote or no vote.
        for claims in [vec![world.vote(1, 7)], vec![]] {
            assert_eq!(
                refused(&world, &[inbound(1, Some(2), claims)]),
                [(0, fault(2, MessageFault::Unsigned(ReplicaId(2))))]
            );
        }
        // A message that names no author belongs to its sender, whichever votes it relays.
        assert_eq!(refused(&world, &[inbound(1, None, vec![world.vote(2, 7)])]), []);
    }
}

#[test]
fn unknown_replicas_cannot_sign_deliver_or_vote() {
    for world in World::both(4) {
        let Claim::Vote { bytes, signature, .. } = world.vote(1, 7) else { unreachable!() };
        for unknown in [4, 5, u16::MAX] {
            let vote = Claim::Vote { signer: ReplicaId(unknown), bytes: bytes.clone(), signature };
            let messages = [
                inbound(1, Some(unknown), vec![vote.clone()]),
                inbound(unknown, Some(1), vec![world.vote(1, 7)]),
                inbound(1, None, vec![world.vote(1, 7), vote]),
                inbound(1, Some(1), vec![world.vote(1, 7)]),
            ];
            let refused = refused(&world, &messages);
            let positions: Vec<usize> = refused.iter().map(|(position, _)| *position).collect();
            assert_eq!(positions, [0, 1, 2]);
            for (_, forged) in refused {
                assert_eq!(forged.fault, MessageFault::UnknownReplica(ReplicaId(unknown)));
            }
        }
    }
}

#[test]
fn a_message_of_an_unknown_replica_is_refused_before_its_claims_are_listed() {
    struct Costly;
    impl Claims for Costly {
        fn signer(&self) -> Option<ReplicaId> {
            Some(ReplicaId(9))
        }
        fn claims(&self, _: &Domain, _: &mut Vec<Claim>) {
            panic!("the claims must not be listed");
        }
    }
    let world = World::mac(4);
    let messages = vec![Inbound { via: ReplicaId(0), message: Costly }];
    let results = verify_batch(&world.verifier, &world.domain, messages);
    assert!(matches!(
        results[..],
        [Err(ForgedMessage { fault: MessageFault::UnknownReplica(ReplicaId(9)), .. })]
    ));
}

#[test]
fn a_malformed_part_invalidates_the_message() {
    for world in World::both(4) {
        let claims = vec![world.vote(0, 1), Claim::Malformed("a slot occurs twice")];
        let [(0, forged)] = refused(&world, &[inbound(0, Some(0), claims)])[..] else { panic!() };
        assert_eq!(forged.fault, MessageFault::Malformed("a slot occurs twice"));
    }
}

#[test]
fn a_client_signature_is_valid_only_for_its_own_key() {
    for world in World::both(4) {
        let good = world.client(1, "a");
        let Claim::Client { key, .. } = world.client(2, "a") else { unreachable!() };
        let Claim::Client { bytes, signature, .. } = good.clone() else { unreachable!() };
        let others = Claim::Client { key, bytes, signature };
        let messages = [
            inbound(0, None, vec![good.clone(), world.client(2, "b")]),
            inbound(1, None, vec![good.clone(), others]),
            inbound(2, None, vec![forged(good)]),
        ];
        let refused = refused(&world, &messages);
        assert_eq!(refused.len(), 2);
        assert_eq!((refused[0].0, refused[0].1.fault), (1, MessageFault::Client(key)));
        assert!(matches!((refused[1].0, refused[1].1.fault), (2, MessageFault::Client(_))));
    }
}

#[test]
fn one_forged_claim_in_two_messages_invalidates_both() {
    for world in World::both(4) {
        let bad = forged(world.vote(2, 5));
        let messages: Vec<_> = (0..4)
            .map(|i| {
                let nested = if i % 2 == 0 { bad.clone() } else { world.vote(2, 5) };
                inbound(i, Some(i), vec![world.vote(i, 1), nested])
            })
            .collect();
        let positions: Vec<usize> =
            refused(&world, &messages).iter().map(|(position, _)| *position).collect();
        assert_eq!(positions, [0, 2]);
    }
}

#[test]
fn a_cached_signature_validates_no_other_claim() {
    for world in World::both(4) {
        let valid = world.vote(1, 1);
        let Claim::Vote { bytes, signature, .. } = valid.clone() else { unreachable!() };
        let signer = ReplicaId(1);
        for _ in 0..2 {
            assert_eq!(refused(&world, &[inbound(1, Some(1), vec![valid.clone()])]), []);
            let mut other_bytes = bytes.clone();
            other_bytes.push(0);
            let mut other_signature = signature;
            other_signature.0[63] ^= 1;
            for wrong in [
                Claim::Vote { signer, bytes: other_bytes, signature },
                Claim::Vote { signer, bytes: bytes.clone(), signature: other_signature },
                Claim::Vote { signer: ReplicaId(2), bytes: bytes.clone(), signature },
            ] {
                assert_eq!(refused(&world, &[inbound(1, None, vec![wrong])]).len(), 1);
            }
        }
        // Shifting the boundary between the signature and the bytes must not hit the cache.
        let Claim::Client { key, bytes, signature } = world.client(1, "text") else {
            unreachable!()
        };
        assert!(world.verifier.check(&[Claim::Client { key, bytes: bytes.clone(), signature }]));
        let mut shifted = signature.0.to_vec();
        shifted.extend(&bytes);
        let wrong = Claim::Client {
            key,
            signature: Signature(shifted[1..65].try_into().unwrap()),
            bytes: shifted[65..].to_vec(),
        };
        assert!(!world.verifier.check(&[wrong]));
    }
}

#[test]
fn a_vote_of_one_chain_is_invalid_in_another() {
    let world = World::ed25519(4);
    let elsewhere = Domain::new("dev.localhost/quorate/0000000000000000/bft");
    let signature = world.voters[1].sign(&elsewhere.statement("quorate-test/1", &1_u64));
    let bytes = world.domain.statement("quorate-test/1", &1_u64);
    let claim = Claim::Vote { signer: ReplicaId(1), bytes, signature };
    assert!(!world.verifier.check(&[claim]));
}

#[test]
fn empty_input_has_no_faults() {
    for world in World::both(4) {
        assert_eq!(refused(&world, &[]), []);
        assert!(world.verifier.check(&[]));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_batch_decides_every_message_as_it_would_be_decided_alone(
        shape in prop::collection::vec(
            (0_u16..4, 0_u64..12, prop::collection::vec(0_u8..8, 0..3)),
            0..24,
        )
    ) {
        for world in World::both(4) {
            let messages: Vec<_> = shape
                .iter()
                .map(|(via, number, more)| {
                    let mut claims = vec![world.vote(*via, *number)];
                    for kind in more {
                        claims.push(match kind {
                            0 => forged(world.vote((via + 1) % 4, *number)),
                            1 => forged(world.client(1, "a")),
                            2 => Claim::Malformed("test"),
                            3 | 4 => world.client(*kind, "a"),
                            _ => world.vote(u16::from(*kind) % 4, *number),
                        });
                    }
                    inbound(*via, Some(*via), claims)
                })
                .collect();
            let together = world.verify(messages.clone());
            let again = world.verify(messages.clone());
            prop_assert_eq!(&together, &again, "the cache changes no result");
            let alone = world.with_empty_cache();
            for (message, result) in messages.into_iter().zip(together) {
                prop_assert_eq!(alone.verify(vec![message]).remove(0), result);
            }
        }
    }
}

/// Measures how much the signature cache saves in a view change, and the cost of new votes.
#[test]
#[ignore = "slow"]
fn cost_of_a_view_change_with_and_without_the_cache_slow() {
    for n in [4, 7, 31] {
        let world = World::ed25519(n);
        let quorum = u16::try_from(world.committee.quorum()).unwrap();
        let slots = 64_u64;
        let votes: Vec<Inbound<TestMessage>> = (0..slots)
            .flat_map(|slot| (0..quorum).map(move |replica| (slot, replica)))
            .map(|(slot, replica)| inbound(replica, Some(replica), vec![world.vote(replica, slot)]))
            .collect();
        let nested: Vec<Claim> =
            votes.iter().flat_map(|vote| vote.message.claims.iter().cloned()).collect();
        let view_change = |replica: u16| {
            let mut claims = vec![world.vote(replica, 1000)];
            claims.extend(nested.iter().cloned());
            inbound(replica, Some(replica), claims)
        };
        let start = Instant::now();
        for chunk in votes.chunks(8) {
            assert!(world.verify(chunk.to_vec()).iter().all(Result::is_ok));
        }
        let first = start.elapsed();
        let start = Instant::now();
        for replica in 0..quorum {
            assert!(world.verify(vec![view_change(replica)]).iter().all(Result::is_ok));
        }
        let cached_time = start.elapsed();
        let uncached: Vec<World> = (0..quorum).map(|_| world.with_empty_cache()).collect();
        let start = Instant::now();
        for (replica, world) in (0..quorum).zip(uncached) {
            assert!(world.verify(vec![view_change(replica)]).iter().all(Result::is_ok));
        }
        let uncached_time = start.elapsed();
        println!(
            "n = {n}: {} votes on arrival {first:?}; {quorum} view changes that nest them \
             {cached_time:?} cached, {uncached_time:?} uncached",
            votes.len()
        );
    }
}

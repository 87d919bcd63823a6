//! Compares an aggregate proof with an ordinary one, in size and in the time to verify it.
//!
//! `cargo run --release -p quorate-gateway --example aggregate_cost`

use ed25519_dalek::{Signer as _, SigningKey};
use quorate_proof::{
    Checkpoint, Origin, Policy, Strict,
    aggregate::{AggregateSigner, Sum},
    checkpoint_text, cosignature_message, flat_policy, head_text, proof_text, sha256,
    verify_checkpoint,
};
use quorate_types::{Cosignature, Head, Index, PublicKey, ReplicaId, Signature, UnixMillis};
use std::error::Error;

const ORIGIN: &str = "shop.example/quorate/5f2c9a17d0e84b63/bft";
const LOG_BITS: usize = 24;

fn key(role: &str, replica: u16) -> SigningKey {
    SigningKey::from_bytes(&sha256(format!("{role} {replica}").as_bytes()).0)
}

/// Returns a policy, and one head with cosignatures and with their aggregate.
fn sign(replicas: u16, quorum: u16) -> Result<(Policy, [Checkpoint; 2]), Box<dyn Error>> {
    let name = |it| format!("org-{it}.example/r0");
    let public = |role, it| PublicKey(key(role, it).verifying_key().to_bytes());
    let signer = |it| AggregateSigner::derive(key("cosign", it).as_bytes());
    let members =
        Vec::from_iter((0..replicas).map(|it| (name(it), public("cosign", it), public("log", it))));
    let lines: String =
        (0..replicas).map(|it| signer(it).public().policy_line(&name(it))).collect();
    let policy =
        Policy::parse(&(lines + &flat_policy(&Origin::parse(ORIGIN)?, &members, quorum.into())))?;

    let head = Head { size: 1 << LOG_BITS, root: sha256(b"") };
    let text = head_text(ORIGIN, &head);
    let message = cosignature_message(&text, 0);
    let signature = |role, it, bytes: &[u8]| Signature(key(role, it).sign(bytes).to_bytes());
    let cosign =
        |it| Cosignature { replica: ReplicaId(it), signature: signature("cosign", it, &message) };
    let log = Some((ReplicaId(0), signature("log", 0, text.as_bytes())));
    let long = Checkpoint::parse(&checkpoint_text(
        &policy,
        &head,
        UnixMillis(0),
        log,
        &Vec::from_iter((0..quorum).map(cosign)),
    ))?;
    let shares = Vec::from_iter((0..quorum).map(|it| (ReplicaId(it), signer(it).sign(&message))));
    let short = Sum::of(&shares).and_then(|it| it.replace_cosignatures(&policy, long.clone()));
    Ok((policy, [long, short.ok_or("the shares have no sum")?]))
}

fn verify_ms(policy: &Policy, checkpoint: &Checkpoint) -> f64 {
    let started = std::time::Instant::now();
    assert!(verify_checkpoint(policy, &Strict, checkpoint).is_ok());
    started.elapsed().as_secs_f64() * 1e3
}

fn main() -> Result<(), Box<dyn Error>> {
    for replicas in [31, 97, 301] {
        let quorum = replicas * 2 / 3 + 1;
        let (policy, [long, short]) = sign(replicas, quorum)?;
        let header_bytes = |it: &Checkpoint| {
            proof_text(Index(0), &[it.head.root; LOG_BITS], &it.text()).len().div_ceil(3) * 4
        };
        let first_ms = verify_ms(&policy, &short);
        let mut ratios = [(); 101].map(|()| verify_ms(&policy, &short) / verify_ms(&policy, &long));
        ratios.sort_by(f64::total_cmp);
        println!(
            "{quorum} signers: {} bytes instead of {}, {:.2} of the time, {first_ms:.0} ms first",
            header_bytes(&short),
            header_bytes(&long),
            ratios[50]
        );
    }
    Ok(())
}

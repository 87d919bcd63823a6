//! Checks evidence that a sequencer contradicted itself or the quorum.

use super::{Conviction, malformed};
use crate::Failure;
use quorate_proof::{Policy, receipt::LayerSeats};
use quorate_rollup::{
    accusation::{Accusation, Contradiction, FALSE_ANSWER, TWO_ANSWERS},
    message::{Evidence, TWO_ORDERS},
};

/// The possible charges against a sequencer.
pub(super) const CHARGES: [&str; 3] = [TWO_ORDERS, TWO_ANSWERS, FALSE_ANSWER];

/// Checks that the two messages prove the charge against the sequencer.
pub(super) fn check(
    sequencer: u16,
    charge: &str,
    messages: &[Vec<u8>; 2],
    policy: &Policy,
) -> Result<Conviction, Failure> {
    let invalid = |reason: String| Failure::not_verified("evidence-wrong", reason);

    let sequencers = LayerSeats::parse(policy.text())
        .map_err(|error| Failure::not_verified(error.code(), &error))?
        .all;
    let accused = sequencers.get(usize::from(sequencer));
    let accused =
        accused.ok_or_else(|| invalid(format!("the policy has no sequencer {sequencer}")))?;
    let (charge, description) = if charge == TWO_ORDERS {
        let evidence = Evidence::from_messages(sequencer, messages)
            .ok_or_else(|| malformed("a message in the evidence is not a seal"))?;
        if !evidence.is_valid(&sequencers, policy.origin_text()) {
            let reason = format!("{} did not sign two orders of the same positions", accused.name);
            return Err(invalid(reason));
        }
        let (next, term) = (evidence.seals[0].0.next, evidence.seals[0].0.epoch);
        (TWO_ORDERS, format!("it signed two orders of the positions before {next} in term {term}"))
    } else {
        let accusation = Accusation::from_messages(sequencer, messages)
            .filter(|accusation| accusation.charge() == charge)
            .ok_or_else(|| malformed(format!("the messages do not fit the charge {charge}")))?;

        accusation.check(policy).map_err(|reason| invalid(reason.to_string()))?;
        (accusation.charge(), describe(&accusation))
    };
    Ok(Conviction {
        convicted: true,
        replica: sequencer,
        name: accused.name.clone(),
        charge,
        description,
        origin: policy.origin_text().to_owned(),
        development: policy.is_development(),
    })
}

fn describe(accusation: &Accusation) -> String {
    let (position, term) = (accusation.statement.position, accusation.statement.seal.epoch);
    match &accusation.contradiction {
        Contradiction::Own(_) => {
            format!("it signed two outcomes for position {position} in term {term}")
        }
        Contradiction::Quorum(outcome, _) => format!(
            "it signed an outcome for position {position} that differs from the quorum's in \
             entry {}",
            outcome.batch.facts.index
        ),
    }
}

//! `quorate policy chain`: prints the verified policies of all epochs.

use super::{PolicyArgument, block_on, parse_url};
use crate::{Console, Exit, Failure, policies};
use quorate_proof::{EpochProof, PolicyChain, PolicyTree};
use std::path::PathBuf;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate policy chain https://a.example:7400 --policy policy.txt > new-chain.txt\n  \
    quorate policy chain --policy g0.txt --trust g1.txt > new-chain.txt")]
pub(crate) struct Chain {
    #[command(flatten)]
    policy: PolicyArgument,
    /// A further policy file that you trust as much, such as that of another group's recovery
    #[arg(long, value_name = "FILE")]
    trust: Vec<PathBuf>,
    /// A gateway. Name several to find out whether they contradict each other
    #[arg(required_unless_present = "trust", value_name = "URL")]
    urls: Vec<String>,
}

impl Chain {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let urls = self.urls.iter().map(|it| parse_url(it)).collect::<Result<Vec<_>, _>>()?;
        let mut chain = match (urls.first(), self.policy.given()) {
            (Some(url), _) => match self.policy.find_if_any(&url.endpoint)? {
                Some(trusted) => policies::trusted(&trusted)?,
                None => {
                    console.note("note: without --policy, only the gateway vouches for this chain");
                    PolicyTree::of(block_on(self.policy.served(&url.endpoint))??)?
                }
            },
            (None, Some(path)) => policies::read(&path)?,
            (None, None) => policies::read(&self.trust[0])?,
        };
        for path in &self.trust {
            add_trusted(&mut chain, &policies::read(path)?)?;
        }
        for url in &urls {
            block_on(policies::follow(&mut chain, &url.endpoint, &self.policy.authorities()))??;
        }
        // A chain cannot begin where two groups list one key.
        quorate_proof::Policy::parse(chain.root().text()).map_err(|error| {
            Failure::usage(error.code(), error).hint("pass a file with the first policy")
        })?;
        console.bytes(chain.text().as_bytes());
        Ok(Exit::Done)
    }
}

fn add_trusted(tree: &mut PolicyTree, other: &PolicyTree) -> Result<(), Failure> {
    tree.merge_trusted(other)?;
    for theirs in other.chains() {
        if tree.overlapping(theirs.group()).any(|own| replaces(own, theirs)) {
            continue;
        }
        if tree.overlapping(theirs.group()).all(|own| replaces(theirs, own)) {
            *tree = tree.clone().replacing(theirs.clone());
        }
        let differs = |policy: &quorate_proof::Policy| policy != theirs.newest();
        if tree
            .overlapping(theirs.group())
            .all(|own| own.epoch() < theirs.epoch() || own.at(theirs.epoch()).is_some_and(differs))
        {
            let reason = format!("the files contradict each other about {}", theirs.group());
            return Err(Failure::not_verified("policy-changed", reason).hint(
                "recover one group after the other, each with the previous one's policy.txt",
            ));
        }
    }
    Ok(())
}

/// Whether the chains part at a recovery of the first, after which the second has no recovery.
fn replaces(recovered: &PolicyChain, lost: &PolicyChain) -> bool {
    let shared =
        recovered.proofs().zip(lost.proofs()).take_while(|(a, b)| a.next == b.next).count();
    recovered.first() == lost.first()
        && recovered.proofs().nth(shared).is_some_and(EpochProof::is_recovery)
        && !lost.proofs().skip(shared).any(EpochProof::is_recovery)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trusted_recovery_replaces_lost_epochs_but_no_other_recovery() {
        let read = |name: &str| {
            let vectors =
                concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/proof/testdata/epochs");
            policies::read(format!("{vectors}/lost-{name}.txt").as_ref()).unwrap()
        };
        for (first, second) in [("rival", "unnamed"), ("unnamed", "rival")] {
            let mut tree = read(first);
            add_trusted(&mut tree, &read(second)).unwrap();
            assert_eq!(tree.text(), read("unnamed").text());
        }
        assert!(!replaces(&read("unnamed").chains()[0], &read("replaced-later").chains()[0]));
    }
}

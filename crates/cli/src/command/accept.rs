//! `quorate accept` and `quorate withdraw`: an operator's word on a change of members.

use crate::{
    Console, Exit, Failure,
    members::{OwnReplica, printable},
    runtime::block_on,
};
use quorate_config::joint::change::{Accepted, id_of, rotation};
use quorate_gateway::{AcceptedVersion, proposals::OpenProposal};
use quorate_system::clock::wall_clock;
use serde_json::json;
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

/// How long a proposal may take to reach this replica.
const WAIT: Duration = Duration::from_secs(10);
const POLL_PERIOD: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate accept \"$ID\" --config replica/quorate.toml\n\n\
    Get the ID from the proposer in person or by telephone: a stolen key can propose too.")]
pub(crate) struct Accept {
    /// The proposal's ID
    #[arg(value_parser = parse_id)]
    id: String,
    /// How many ordered blocks of a replaced group you give up
    #[arg(long, value_name = "N", default_value_t = 0)]
    lose_blocks: u64,
    /// Your replica's quorate.toml. The replica must be running
    #[arg(long, value_name = "FILE")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate withdraw --config replica/quorate.toml")]
pub(crate) struct Withdraw {
    /// Your replica's quorate.toml
    #[arg(long, value_name = "FILE")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

impl Accept {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let (id, started) = (&self.id, Instant::now());
        loop {
            let config = crate::files::load_config(&self.config)?;
            if let Some(proof) = config.policies().proofs().find(|it| id_of(&it.next) == *id) {
                let epoch = proof.certificate.record.epoch.next().0;
                let json = json!({ "proposal": id, "epoch": epoch, "decided": true });
                console.result(&json, format_args!("already decided: it began epoch {epoch}"));
                return Ok(Exit::Done);
            }
            match block_on(self.attempt(&OwnReplica::of(config)?, console))? {
                Err(failure) if failure.exit == Exit::Failed && started.elapsed() < WAIT => {
                    std::thread::sleep(POLL_PERIOD)
                }
                result => return result,
            }
        }
    }

    async fn attempt(&self, own: &OwnReplica, console: &Console) -> Result<Exit, Failure> {
        let found = own.proposals().await?.proposals.into_iter().find(|it| it.proposal == self.id);
        let OpenProposal { approvals, reason, .. } = found.ok_or_else(|| {
            Failure::failed("proposal-unknown", "your replica knows no open proposal with this ID")
                .hint(
                    "it may be mistyped, withdrawn, expired or overtaken; see `quorate proposals`",
                )
        })?;
        let next = crate::members::decode(&approvals).map(|it| it.next);
        // The replica serves no texts of a proposal that it refuses.
        let Some(next) = next.filter(|it| id_of(it) == self.id) else {
            return Err(Failure::usage("proposal-invalid", printable(&reason.unwrap_or_default())));
        };
        own.accept(&next, self.lose_blocks, console).await
    }
}

impl Withdraw {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let own = OwnReplica::load(&self.config)?;
        let config = own.config.clone();
        let id = Accepted::read(&config, wall_clock()).map(|it| id_of(&it));
        Accepted::remove(&config)
            .map_err(|error| Failure::file(&Accepted::path(&config), &error))?;
        rotation::withdraw(&config).map_err(|error| Failure::file(&config.next_keys(), &error))?;
        let text = match &id {
            Some(id) => {
                format!("withdrawn: {id}\nYour last approval may count for one more minute.")
            }
            None => "you accept no open proposal".to_owned(),
        };
        console.result(&json!({ "withdrawn": id }), text);
        if config.program().is_some() {
            let status = block_on(own.status())?.ok();
            let accepted = status.map(|status| status.deployment.unwrap_or_default().accepted);
            if let Some(warning) = version_warning(accepted.as_deref(), config.me().0) {
                console.warning("deploy-accepted", &warning);
            }
        }
        Ok(Exit::Done)
    }
}

/// `accepted` is unknown while the replica is down.
fn version_warning(accepted: Option<&[AcceptedVersion]>, me: u16) -> Option<String> {
    let subject = match accepted {
        Some(all) => format!(
            "your acceptance of the version {}",
            all.iter().find(|accepted| accepted.replica == me)?.version
        ),
        None => "any acceptance of a version".to_owned(),
    };
    Some(format!("{subject} still counts; to take it back, deploy the running version again"))
}

fn parse_id(text: &str) -> Result<String, &'static str> {
    let digits: Vec<_> = text.chars().filter(|it| *it != '-' && !it.is_whitespace()).collect();
    if digits.len() != 50 || !digits.iter().all(char::is_ascii_digit) {
        return Err("expected ten groups of five digits");
    }
    Ok(digits.chunks(5).map(String::from_iter).collect::<Vec<_>>().join("-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawal_warns_unless_its_operator_is_known_to_accept_no_version() {
        let accepted = [AcceptedVersion { replica: 1, version: "ab".to_owned() }];
        assert!(version_warning(Some(&accepted), 1).unwrap().contains("version ab still counts"));
        assert!(
            version_warning(Some(&accepted), 0).is_none() && version_warning(None, 0).is_some()
        );
    }
}

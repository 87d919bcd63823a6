//! `quorate policy chain`: prints the verified policies of all epochs.

use super::{PolicyArgument, block_on, parse_url};
use crate::{Console, Exit, Failure, policies};
use quorate_client::Ground;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate policy chain https://a.example:7400 --policy policy.txt > new-chain.txt")]
pub(crate) struct Chain {
    #[command(flatten)]
    policy: PolicyArgument,
    /// A gateway. Name several to find out whether they contradict each other
    #[arg(required = true, value_name = "URL")]
    urls: Vec<String>,
}

impl Chain {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let urls = self.urls.iter().map(|it| parse_url(it)).collect::<Result<Vec<_>, _>>()?;
        let trusted = block_on(self.policy.find(&urls[0].endpoint))??;
        if trusted.ground == Ground::FirstUse {
            console.note("note: without --policy, only the gateway vouches for this chain");
        }
        let mut chain = policies::trusted(&trusted)?;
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

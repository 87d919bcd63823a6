//! `quorate groups assign`: draws the groups of new nodes.

use crate::{
    Console, Exit, Failure, arguments::parse_url, policies, setup::failure, trust::PolicyArgument,
};
use quorate_config::joint::change::draw::read_candidate;
use quorate_groups::draw::Seed;
use quorate_proof::PolicyChain;
use quorate_version::quote_for_shell;
use serde_json::json;
use std::path::PathBuf;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate groups assign https://a.example:7400 --draw \"$SEED\" --member e.toml f.toml\n\n\
    First publish the member files, and name a future public value as the seed.")]
pub(crate) struct Assign {
    /// A gateway of any group
    url: String,
    #[command(flatten)]
    policy: PolicyArgument,
    /// The public random value, in hex
    #[arg(long, value_name = "SEED")]
    draw: Seed,
    /// The new nodes' files, from `quorate member new` without --group
    #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
    member: Vec<PathBuf>,
}

impl Assign {
    pub(super) async fn run(self, console: &Console) -> Result<Exit, Failure> {
        let read = self
            .member
            .iter()
            .map(|path| Ok((path, read_candidate(path).map_err(|it| failure(&it))?)));
        let candidates: Vec<_> = read.collect::<Result<_, Failure>>()?;
        let endpoint = parse_url(&self.url)?.endpoint;
        let trusted = self.policy.find(&endpoint)?;
        let mut tree = policies::trusted(&trusted)?;
        policies::follow(&mut tree, &endpoint, &self.policy.authorities()).await?;
        let (seed, mut lines, mut members) = (&self.draw, Vec::new(), Vec::new());
        for group in tree.chains().iter().map(PolicyChain::group) {
            let mut files = Vec::new();
            for (path, node) in
                candidates.iter().filter(|it| seed.assigns(&it.1.keys.cosign, group))
            {
                lines.push(format!("{group} gets {}", node.name));
                let file = path.to_string_lossy();
                members
                    .push(json!({ "name": node.name, "file": file, "group": group.to_string() }));
                files.push(quote_for_shell(&file));
            }
            if !files.is_empty() {
                lines.push(format!(
                    "  quorate propose add --draw {seed} --member {} --config FILE",
                    files.join(" ")
                ));
            }
        }
        if members.len() < candidates.len() {
            return Err(Failure::usage("policy-needed", "a draw needs the policies of all groups"));
        }
        console.result(&json!({ "seed": seed, "members": members }), lines.join("\n"));
        Ok(Exit::Done)
    }
}

//! `quorate groups order`: asks the ordering group for its last rounds.

use crate::{Console, Exit, Failure, arguments::parse_url, status, trust::PolicyArgument};
use quorate_client::{Call, Client, Options, SendError};
use quorate_groups::{ROUNDS_PATH, Round};
use serde_json::json;
use std::{sync::Arc, time::Duration};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate groups order http://127.0.0.1:7400\n  \
                        quorate groups order --last 256 --output json http://127.0.0.1:7400")]
pub(crate) struct Order {
    #[command(flatten)]
    policy: PolicyArgument,
    /// How many rounds to show
    #[arg(long, value_name = "N", default_value = "20")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=256))]
    last: u16,
    /// A gateway of any group
    url: String,
}

impl Order {
    pub(super) async fn run(self, console: &Console) -> Result<Exit, Failure> {
        let (gateway, authorities) = (parse_url(&self.url)?.endpoint, self.policy.authorities());
        let trusted = self.policy.find(&gateway)?;
        let policy = trusted.policy.ordering_part().ok_or_else(|| {
            Failure::usage("order-missing", "this policy has no ordering group")
                .hint("only the engine ring has one")
        })?;
        let groups = status::fetch(&authorities, &gateway).await?.groups;
        let urls = groups.iter().filter(|it| it.name == "order").flat_map(|it| &it.gateways);
        let endpoints = urls.filter_map(|it| Some(parse_url(it).ok()?.endpoint)).collect();
        let options =
            Options { authorities, deadline: Duration::from_secs(10), ..Options::default() };
        let client = Client::new(Arc::new(policy.clone()), endpoints, options);
        let [method, path, query] = ["GET", ROUNDS_PATH, "?"].map(String::from);
        let call = Call { method, path, query, fields: Vec::new(), body: "".into() };
        let answer = client.send(call).await.map_err(|error| match error {
            SendError::NotVerified(_) => Failure::not_verified(error.code().to_owned(), &error),
            _ => Failure::failed("order-down", format!("the ordering group: {error}")),
        })?;
        let rounds: Vec<Round> =
            serde_json::from_slice(&answer.response.body).map_err(|error| {
                Failure::failed("order-request", format!("no list of rounds: {error}"))
            })?;
        let rounds = &rounds[rounds.len().saturating_sub(self.last.into())..];
        let (verdict, lines) = (answer.verdict, rounds.iter().map(line).collect::<String>());
        console.result(
            &json!({ "verified": true, "origin": policy.origin_text(), "rounds": rounds }),
            format_args!(
                "   round  leader seed   blocks, as group:height\n{lines}\
                 verified: {} of {} replicas of the ordering group, entry {}",
                verdict.signers, verdict.replicas, verdict.facts.index
            ),
        );
        Ok(Exit::Done)
    }
}

fn line(round: &Round) -> String {
    let mut blocks: Vec<_> =
        round.blocks.iter().map(|it| format!("{}:{}", it.group, it.height)).collect();
    blocks.extend(
        round.epochs.iter().map(|it| format!("[{}: new epoch after {}]", it.group, it.height)),
    );
    format!("{:>8}  {:.12}  {}\n", round.number, round.seed, blocks.join(" "))
}

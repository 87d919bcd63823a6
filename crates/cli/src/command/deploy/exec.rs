//! `quorate exec`: votes for a command that every instance runs once.

use super::{Progress, describe, proposal::Proposal, rollout::Rollout, wait_for_rollout};
use crate::{
    Console, Exit, Failure,
    operations::{TargetArguments, TargetReplicas},
    output_text::printable,
    runtime::block_on,
};
use quorate_client::Endpoint;
use quorate_gateway::{CommandRun, NewVersion, StagedVersion};
use quorate_version::{OneOff, ProfileChange};
use serde_json::json;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate exec -- python manage.py clearsessions\n  \
    quorate exec --config replica/quorate.toml --in db -- psql -h localhost -c ANALYZE\n\n\
    This is a vote, as `deploy` is, and replaces your open one. Once a quorum has given the same\n\
    words, the service restarts, and the command runs before your program. It has no terminal,\n\
    and cannot be undone. All members keep its words, so put no secret or personal data there.\n\
    The deciding operator, and each later one, gets its output and its exit status.")]
pub(crate) struct Exec {
    /// The service or further image in which it runs [default: the one that gets the requests]
    #[arg(long = "in", value_name = "NAME")]
    image: Option<String>,
    /// A route such as /cart, whose data the command or the restart may remove; `/` skips the
    /// rehearsal. It may be repeated
    #[arg(long, value_name = "PATH")]
    discard: Vec<String>,
    /// A gateway of a cluster on this machine [default: `http://127.0.0.1:7400`]
    #[arg(long, value_name = "URL", conflicts_with = "config")]
    url: Option<String>,
    #[command(flatten)]
    target: TargetArguments,
    /// The program and its arguments. No shell reads them
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    words: Vec<String>,
}

impl Exec {
    pub(crate) fn run(mut self, console: &Console) -> Result<Exit, Failure> {
        self.target.url = self.url.take();
        self.target.default_to_own_member(console);
        block_on(async {
            let mut exit = Exit::Done;
            for target in self.target.all_groups().await? {
                let target = target?;
                if let Some(group) = target.group.as_ref().filter(|_group| !console.is_json()) {
                    console.note(format_args!("group     {group}"));
                }
                if let status @ 1.. = self.run_in(&target, console).await? {
                    exit = Exit::Passed(status);
                }
            }
            Ok(exit)
        })?
    }

    fn request(&self, number: u64) -> NewVersion {
        let image = self.image.clone().unwrap_or_default();
        let once = Some(OneOff { number, image, words: self.words.clone() });
        let run = ProfileChange { once, ..ProfileChange::default() }.join("");
        NewVersion { run, discard: self.discard.clone(), ..NewVersion::default() }
    }

    /// Returns the command's exit status, or 0 if that is not known.
    async fn run_in(&self, target: &TargetReplicas, console: &Console) -> Result<u8, Failure> {
        let authorities = self.target.cacert.authorities();
        let proposal = Proposal { target, authorities: &authorities, lacks_version: false };
        let (first, staged) = self.ask_first(&proposal).await?;
        // With its number, a repeated request cannot mean a second run.
        let mut request = self.request(staged.command.unwrap_or_default().number);
        let reached = if staged.is_running {
            vec![first.clone()]
        } else {
            proposal.run(&mut request, &console.with_lines_as_notes()).await?.1
        };
        let rollout = Rollout { version: &staged.version, is_old: staged.is_running };
        let progress = wait_for_rollout(&reached, rollout).await?;
        if !matches!(progress, Progress::Running(_)) {
            let (json, text) = describe(&progress);
            console.result(&json, text);
            note(
                console,
                "the other operators must give the same words; once the command has run, `quorate logs --exec` shows its output",
            );
            return Ok(0);
        }
        if staged.is_running {
            note(
                console,
                "a quorum has run this command already; repeat it to vote for another run",
            );
        }
        request.accept = true;
        let run = proposal.send(first, &request).await?.command.unwrap_or_default();
        print(&run, console);
        Ok(run.status.unwrap_or(0))
    }

    /// Stages the command at the first replica that is up, which chooses its number.
    async fn ask_first<'a>(
        &self,
        proposal: &Proposal<'a>,
    ) -> Result<(&'a Endpoint, StagedVersion), Failure> {
        let mut failure = Failure::failed("deploy-unanswered", "no replica is reachable");
        for endpoint in &proposal.target.operations {
            match proposal.send(endpoint, &self.request(0)).await {
                Err(down) if down.code == "connect" => failure = down,
                answered => return Ok((endpoint, answered?)),
            }
        }
        Err(failure)
    }
}

fn note(console: &Console, text: &str) {
    if !console.is_json() {
        console.note(text);
    }
}

fn print(CommandRun { status, output, is_cut, .. }: &CommandRun, console: &Console) {
    if console.is_json() {
        return console.json(&json!({ "running": true, "status": status, "output": output }));
    }
    if status.is_none() {
        console.note("the command has run, but this member no longer has its output, or never had");
    } else if *is_cut {
        console.note("this is the end of the output; `quorate logs --exec` shows more");
    }
    console.bytes(printable(output.as_bytes()).as_bytes());
}

//! `quorate join`: writes the files of a member that a running cluster has admitted.

use crate::{
    Console, Exit, Failure, Program,
    arguments::parse_url,
    first_version, policies,
    runtime::block_on,
    setup::{LateMemberArguments, failure, print_tls_advice},
    trust::PolicyArgument,
};
use quorate_client::Endpoint;
use quorate_config::{ConfigError, joint::late::LateMember};
use quorate_gateway::Status;
use quorate_host::program::machine;
use quorate_proof::{NextEpoch, PolicyChain, PolicyTree, Strict};
use quorate_version::{Profile, Version};
use serde_json::json;
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

const POLL_PERIOD: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate join https://a.example:7400 --policy policy.txt --dir replica\n  \
    quorate start --config replica/quorate.toml\n\n\
    The policy may be that of any epoch. In a folder that has a quorate.toml, the command only\n\
    updates policy.txt and joining.txt.\n\n\
    A replica fetches the program from the members. A sequencer, or a replica whose peers lack\n\
    `copy.share_versions`, needs --first-version, or the first version's options, instead.")]
#[command(mut_arg("policy", |it| it.help("The policy to trust [default: $QUORATE_POLICY]")))]
pub(crate) struct Join {
    /// The gateway of a member that stays, in the same group
    url: String,
    #[command(flatten)]
    policy: PolicyArgument,
    /// The folder that `quorate member new` has made
    #[arg(long)]
    dir: PathBuf,
    /// How long to wait for a quorum to accept this member
    #[arg(long = "max-time", value_name = "SECONDS", default_value_t = 60)]
    admission_time: u64,
    #[command(flatten)]
    own: LateMemberArguments,
    #[command(flatten)]
    relay: crate::setup::RelayArgument,
}

/// What a member's gateway has said.
struct Answers {
    /// The proposal that a quorum of the newest members accepts.
    accepted: Option<NextEpoch>,
    status: Status,
}

impl Join {
    pub(crate) fn run(mut self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let member = self.own.member(&self.dir, console)?;
        let path = member.config_path();
        let is_new = !path.exists();
        if !is_new {
            console.note(format_args!("note: {} exists, and stays as it is", path.display()));
        }
        if member.program.is_some() && self.dir.join("program").exists() {
            console.note(format_args!(
                "note: {} exists, and counts instead of --files",
                self.dir.join("program").display()
            ));
        }
        let exposed = match member.is_sequencer() {
            true => self.join_sequencer(&member, console)?,
            false => self.join_replica(&member, console)?,
        };
        let file = member.config_file().map_err(|error| Failure::config(&path, &error))?;
        self.own.warn_of_differences(&file, is_new, console)?;
        if !console.is_json() {
            console.note(format_args!(
                "start it with\n  {} start --config {}",
                program.name(),
                path.display()
            ));
            if exposed {
                print_tls_advice(&program.name(), console);
            }
        }
        crate::setup::warn_of_public_development(&member.config_path(), console);
        Ok(Exit::Done)
    }

    /// Returns whether the gateway is exposed.
    fn join_sequencer(&self, member: &LateMember, console: &Console) -> Result<bool, Failure> {
        self.own.check_timeouts()?;
        let check = |version: &Version| self.check_first_version(member, version, console);
        let join = |chain: &PolicyTree, _answers: &Answers| {
            member.join_sequencer(chain, &check).map_err(|error| failure(&error))
        };
        let (config, _status) = self.wait_until_listed(console, join)?;
        if config.is_removed() {
            return Err(Failure::failed("retired", "this sequencer was removed from the cluster"));
        }
        let me = config.me;
        let epoch = config.policies.epoch();
        let exposed = config.is_exposed();
        let json = json!({
            "sequencer": me, "epoch": epoch.0, "exposed": exposed,
            "config": member.config_path().to_string_lossy(),
        });
        console.result(&json, format!("sequencer s{me} in epoch {epoch}"));
        Ok(exposed)
    }

    /// Returns whether the gateway is exposed.
    fn join_replica(&self, member: &LateMember, console: &Console) -> Result<bool, Failure> {
        self.relay.check()?;
        let path = member.config_path();
        let check = |version: &Version| self.check_first_version(member, version, console);
        let (config, status) = self.wait_until_listed(console, |chain, answers| {
            let member = self.complete(member, &answers.status)?;
            member.join(chain, answers.accepted.as_ref(), &check).map_err(|error| failure(&error))
        })?;
        if config.is_retired() {
            return Err(Failure::failed("retired", "this member was removed from the cluster"));
        }
        self.relay.write_to(&path)?;
        self.relay.note_password(console);
        if config.instance().is_some_and(|it| it.reset.is_none() && it.snapshots.is_none()) {
            let advice = "a new member's instance must replay the log: before you start, set \
             `restore = \"replay\"` and `reset_url` or `reset_command` under [copy]";
            console.warning("copy-fenced", advice);
        }
        let theirs = status.log.and_then(|log| log.erase_after_days);
        if let Some(warning) = deadline_warning(config.file().log.erase_after_days, theirs) {
            console.warning("erase-deadline-differs", &warning);
        }
        let rules = Profile::of_names(&config.file().instance.agree).unwrap_or_default();
        for error in machine::find_missing(&rules) {
            console.warning(error.code(), &error.to_string());
        }
        let me = config.me();
        let epoch = config.policies().epoch();
        let exposed = config.is_exposed();
        let json = json!({
            "replica": me.0, "epoch": epoch.0, "config": path.to_string_lossy(), "exposed": exposed,
            "learner": config.joining().is_some(),
        });
        let text = match config.joining() {
            Some(_) => format!(
                "learner in epoch {epoch}: the members change once it runs and has caught up"
            ),
            None => format!("replica {me} in epoch {epoch}"),
        };
        console.result(&json, text);
        if !console.is_json() {
            LateMemberArguments::note_credentials(&config, console);
        }
        Ok(exposed)
    }

    /// Adds what a gateway's status suggests. None of that needs trust.
    fn complete(&self, member: &LateMember, status: &Status) -> Result<LateMember, Failure> {
        let mut member = member.clone();
        let rules = status.instance.as_ref().and_then(|instance| instance.rules.as_ref());
        match self.own.unnamed_program() {
            Some(program) if rules.is_some_and(|rules| rules.shares_versions) => {
                member.program = Some(program);
            }
            _ => self.own.check_timeouts()?,
        }
        let destinations = status.outbox.iter().flat_map(|outbox| &outbox.destinations);
        let with_credentials = destinations.filter(|to| to.credentials).map(|to| to.name.clone());
        Ok(LateMember { credentials: with_credentials.collect(), ..member })
    }

    fn check_first_version(
        &self,
        member: &LateMember,
        version: &Version,
        console: &Console,
    ) -> Result<(), ConfigError> {
        let check = || {
            let own = first_version::hash(version, member.first_files().as_deref())?;
            let authorities = self.policy.authorities();
            let endpoint = parse_url(&self.url)?.endpoint;
            let status = block_on(crate::status::fetch(&authorities, &endpoint))??;
            let rules = status.instance.and_then(|instance| instance.rules);
            first_version::with_gateway(own, rules).enforce(self.own.other_first_version, console)
        };
        check().map_err(|Failure { code, message, .. }| {
            let code =
                if code == first_version::CODE { first_version::CODE } else { "join-settings" };
            ConfigError::Referenced { code, message }
        })
    }

    /// Extends the chain, and asks the gateway for the rest.
    async fn fetch(&self, chain: &mut PolicyTree, endpoint: &Endpoint) -> Result<Answers, Failure> {
        let authorities = self.policy.authorities();
        policies::follow(chain, endpoint, &authorities).await?;
        let open = crate::members::fetch(&authorities, endpoint).await?.proposals;
        let mut signed = open.iter().filter_map(|it| crate::members::decode(&it.approvals));
        let current = chain.chains().iter().map(PolicyChain::newest);
        let accepted = signed.find(|it| {
            current
                .clone()
                .any(|own| it.proves_acceptance(own, &Strict) && it.next.check(own).is_ok())
        });
        Ok(Answers {
            accepted: accepted.map(|approvals| NextEpoch::clone(&approvals.next)),
            status: crate::status::fetch(&authorities, endpoint).await?,
        })
    }

    fn wait_until_listed<T>(
        &self,
        console: &Console,
        join: impl Fn(&PolicyTree, &Answers) -> Result<Option<T>, Failure>,
    ) -> Result<(T, Status), Failure> {
        let given = self.policy.given().ok_or_else(|| {
            Failure::usage("policy-needed", "joining needs a trusted policy")
                .hint("get it from a member, and pass it with --policy")
        })?;
        let mut chain = policies::read(&given)?;
        let endpoint = parse_url(&self.url)?.endpoint;
        let started = Instant::now();
        let mut reported = None;
        loop {
            let obstacle = match block_on(self.fetch(&mut chain, &endpoint))? {
                Ok(answers) => match join(&chain, &answers)? {
                    Some(config) => return Ok((config, answers.status)),
                    None => Failure::failed(
                        "join-unlisted",
                        "that gateway knows no epoch or accepted proposal with this member's \
                         keys yet",
                    )
                    .hint("`quorate proposals URL` shows what the change waits for"),
                },

                Err(failure) if failure.exit == Exit::Failed => failure,
                Err(failure) => return Err(failure),
            };
            if started.elapsed().as_secs() >= self.admission_time {
                return Err(obstacle);
            }
            if reported.replace(obstacle.code.clone()) != Some(obstacle.code) && !console.is_json()
            {
                console.note(format_args!("waiting: {}", obstacle.message));
            }
            std::thread::sleep(POLL_PERIOD);
        }
    }
}

/// The gateway's value is unproven and would delete data, so only the operator may set it.
fn deadline_warning(own: Option<u64>, theirs: Option<u64>) -> Option<String> {
    let days = theirs?;
    if own.is_some_and(|own| own <= days) {
        return None;
    }
    Some(format!(
        "the member whose gateway you have named erases requests after {days} days. If you have \
         agreed on that, set `erase_after_days = {days}` under [log] in quorate.toml before you \
         start"
    ))
}

#[cfg(test)]
mod tests {
    use super::deadline_warning;

    #[test]
    fn a_new_member_is_told_of_a_deadline_that_it_lacks() {
        assert!(deadline_warning(None, Some(30)).unwrap().contains("`erase_after_days = 30`"));
        assert!(deadline_warning(Some(31), Some(30)).is_some());
        assert_eq!(deadline_warning(Some(30), Some(30)).or(deadline_warning(None, None)), None);
    }
}

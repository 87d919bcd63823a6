//! `quorate deploy`: deploys a new version of the program that the replicas run.

mod checkpoint;
mod exec;
mod handed;
mod hints;
mod proposal;
mod rehearsal;
mod rollout;
mod rules;
mod sequencer;

pub(super) use exec::Exec;

use crate::{
    Console, Exit, Failure,
    files::load_sequencer,
    operations::{TargetArguments, TargetReplicas},
    runtime::block_on,
    setup::{
        VersionOptions,
        compose::{self, Keys, fill},
    },
    status::{self, acceptances_text},
};
use handed::Handed;
use proposal::{Proposal, is_deployed};
use quorate_client::{Authorities, Endpoint};
use quorate_compose::Application;
use quorate_config::START_WAIT_MS_MAX;
use quorate_gateway::{DeploymentStatus, NewVersion, SequencerStatus, StagedVersion, Status};
use quorate_image::VersionChange;
use quorate_version::{Change, Mechanism, Profile, parse_digest, quote_for_shell};
use rollout::Rollout;
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// How long the command waits for the new version to run. With layer 2, the version begins only at
/// its record, which takes 12 s if no sequencer leads.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(90);

/// How often the replicas are polled.
const POLL_PERIOD: Duration = Duration::from_millis(250);

/// The error code for a program that listens, but has not printed that it is ready.
const NOT_READY: &str = "program-not-ready";

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate deploy compose.yaml\n  \
    quorate deploy shop-2.version --config replica/quorate.toml\n  \
    quorate deploy --config replica/quorate.toml --image shop-2.tar\n  \
    quorate deploy --run 'flask --app shop run --port {port}' --files shop\n  \
    quorate deploy --config replica/quorate.toml --files shop-2 \\\n    \
    --run 'flask --app shop run --port {port}'\n  \
    quorate deploy --config replica/quorate.toml --again\n\n\
    Without --config or $QUORATE_CONFIG, a local cluster (`quorate dev`) switches to the version\n\
    at once. With several organisations, each runs the command for its own replica, with the\n\
    same version. Once a quorum has done so, all instances switch at the same request. Files\n\
    that the program wrote to its folder are kept; state that it held only in memory is lost.\n\
    So a replica first rehearses the switch, and refuses if data vanishes or the start fails.\n\
    To take an acceptance back before that, deploy the running version.\n\n\
    With layer 2, the sequencers' operators run the command too, each with its own --config.\n\
    That only stores the version: the replicas decide when it runs.")]
#[command(group(clap::ArgGroup::new("program").args(["run", "image", "sources"]).multiple(true)))]
pub(crate) struct Deploy {
    /// Compose files, or one file of `quorate pack`; --env-file then replaces their .env. A URL
    /// names a gateway of a cluster on this machine [default: `http://127.0.0.1:7400`]
    #[arg(value_name = "FILE|URL")]
    sources: Vec<String>,
    #[command(flatten)]
    image: crate::setup::ImageArguments,
    /// The command line that starts the new version, with `{port}`, `{i}` and `{dir}` as in `dev`.
    /// With --image, it replaces only the CMD
    #[arg(long, value_name = "COMMAND")]
    #[arg(allow_hyphen_values = true)]
    run: Option<String>,
    /// Restart the running version from its files, as at a checkpoint. State in memory is lost. The
    /// first operator omits VERSION, and gets it for the others
    #[arg(long, value_name = "VERSION", num_args = 0..=1, default_missing_value = "")]
    #[arg(conflicts_with_all = [
        "run", "files", "checkpoint_entries", "replace_nothing", "ready_output", "start_wait_ms",
        "root", "env_file", "volatile_field", "AgreementArguments", "ImageArguments",
        "DumpArguments",
    ])]
    again: Option<String>,
    /// With --again: also wait for the other members' votes, until this replica serves from the
    /// checkpoint. A hold is then a failure
    #[arg(long, requires = "again")]
    wait: bool,
    /// The folder with the version's files [default: the current folder for a `quorate dev`
    /// cluster without --image, otherwise none]
    #[arg(long, value_name = "DIR")]
    files: Option<PathBuf>,
    /// A file or folder that the new version may drop or no longer see, although it holds data.
    /// Name one outside an image's volumes like srv/uploads. Or a route such as /cart, whose data
    /// it may lose; `/` skips the rehearsal. It may be repeated, and is not part of the version
    #[arg(long, value_name = "PATH")]
    discard: Vec<String>,
    /// Vote even if this replica lacks a deployed version, or the running one has executed no
    /// request. In the latter case, what it did at its start, such as a migration, is undone
    #[arg(long)]
    unchecked: bool,
    /// A tar file with the version's interpreter, libraries and system files, as `docker export`
    /// writes it. It includes --edition 2. `none` returns to the machine's files [default: the
    /// running version's]
    #[arg(long, value_name = "FILE.tar")]
    root: Option<PathBuf>,
    /// A file with the version's environment variables, as for Docker or dotenv. It includes
    /// --edition 3. `none` removes them [default: the running version's]
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// For a program that keeps all its state in files: restart it from those files after this many
    /// log entries, or never with 0. Not with layer 2 [default: the running version's]
    #[arg(long, value_name = "ENTRIES")]
    checkpoint_entries: Option<u64>,
    #[command(flatten)]
    dumps: crate::setup::DumpArguments,
    #[command(flatten)]
    agreement: crate::setup::AgreementArguments,
    /// Remove the body rules. Otherwise a version without rules keeps those of the last one
    #[arg(long, conflicts_with_all = ["replace_text", "replace_json"])]
    replace_nothing: bool,
    /// A response header whose value differs between instances. This version drops it, besides
    /// those of the policy. It may be repeated; '' names none [default: the running version's]
    #[arg(long, value_name = "NAME")]
    volatile_field: Vec<String>,
    /// The text that this version prints once it is ready; '' for none [default: as configured]
    #[arg(long, value_name = "TEXT")]
    ready_output: Option<String>,
    /// How long to wait after each start of this version [default: as configured]
    #[arg(long, value_name = "MS")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=START_WAIT_MS_MAX))]
    start_wait_ms: Option<u64>,
    #[command(flatten)]
    target: TargetArguments,
}

/// The state of a deployment.
enum Progress {
    /// More operators must accept.
    AwaitingQuorum(DeploymentStatus),
    /// All replicas that were reached run the version, which this entry decided.
    Running(u64),
    /// The replica lacked this old version, and has stored it for replaying the log.
    StoredForReplay,
    /// The first version goes on running, and the operator accepts no other.
    Kept,
}

impl Deploy {
    /// Divides the sources into the cluster's URL and the Compose files, which it returns.
    fn take_sources(&mut self) -> Result<Vec<PathBuf>, Failure> {
        let has_options = self.run.is_some() || self.image.is_given() || self.again.is_some();
        let is_url = |text: &String| {
            text.contains("://") || has_options && !compose::has_compose_name(Path::new(text))
        };
        let (mut urls, files): (Vec<_>, Vec<_>) = self.sources.drain(..).partition(is_url);
        self.target.url = urls.pop();
        let has_own_files = self.files.is_some() || self.root.is_some() || self.image.has_options();
        let mistake =
            if !urls.is_empty() || self.target.url.is_some() && !self.target.config.is_empty() {
                "name one URL, or else --config"
            } else if files.is_empty() && !has_options {
                "say what to deploy: a Compose file, a packed file, --image, --run or --again"
            } else if !files.is_empty() && (has_options || has_own_files) {
                compose::WHOLE_VERSION
            } else {
                return Ok(files.iter().map(Into::into).collect());
            };
        Err(Failure::usage("arguments", mistake))
    }

    /// Takes the keys of `x-quorate` that a deployment has options for, and names the others.
    fn fill_from(&mut self, application: &Application, console: &Console) -> Result<(), Failure> {
        let Keys { program: keys, answers, .. } = Keys::of(Some(application))?;
        if self.replace_nothing && keys.agreement.has_body_rules() {
            let message = "x-quorate has body rules, so remove those, or omit --replace-nothing";
            return Err(Failure::usage("compose", message));
        }
        fill(&mut self.checkpoint_entries, keys.checkpoint_entries);
        fill(&mut self.ready_output, keys.ready_output);
        fill(&mut self.start_wait_ms, keys.start_wait_ms);
        fill(&mut self.volatile_field, answers.volatile_field);
        self.dumps.fill_from(keys.dumps);
        self.agreement.fill_from(keys.agreement);
        let parser = <Self as clap::Args>::augment_args(clap::Command::new("deploy"));
        let mut others = Vec::from_iter(application.options.keys().map(String::as_str));
        others.retain(|key| parser.get_arguments().all(|option| option.get_long() != Some(key)));
        if !others.is_empty() && !console.is_json() {
            console.note(format_args!("note: only a new cluster gets {}", others.join(", ")));
        }
        Ok(())
    }

    /// Proposes the version, or accepts it.
    pub(crate) fn run(mut self, console: &Console) -> Result<Exit, Failure> {
        let application = compose::read(&self.take_sources()?, &mut self.env_file, console)?;
        if let Some(application) = &application {
            self.fill_from(application, console)?;
            application.check_has_volume().map_err(compose::refusal)?;
        }
        // In `--again URL`, the URL is the cluster's.
        if let Some(again) = &mut self.again
            && again.contains("://")
            && self.target.config.is_empty()
        {
            self.target.url = Some(std::mem::take(again));
        }
        self.target.default_to_own_member(console);

        let version = &self.version(application.as_ref())?;
        self.image.warn_of_doubts(version, console);
        block_on(async {
            if let [path] = &self.target.config[..]
                && let Some(config) = load_sequencer(path)?
            {
                if self.again.is_some() {
                    console.result(
                        &json!({ "running": false }),
                        "a sequencer makes that copy by itself",
                    );
                    return Ok(Exit::Done);
                }
                let (request, _handed) = self.request(version, Some(&config.keys))?;
                sequencer::deploy(path, &config, request, console).await?;
                return Ok(Exit::Done);
            }
            let mut changed = false;
            let mut unchanged = None;
            let mut missed = None;
            let groups = self.target.all_groups().await?;
            let is_alone = groups.len() == 1;
            for target in groups {
                match async { self.deploy_to(&target?, version, console).await }.await {
                    Ok(()) => changed = true,
                    Err(failure) if is_alone => return Err(failure),
                    Err(failure) if failure.code == "deploy-same-version" => {
                        console.note("this group already runs the version");
                        unchanged = Some(failure);
                    }
                    Err(failure)
                        if ["deploy-unanswered", "connect", "no-quorum", "timed-out"]
                            .contains(&&*failure.code) =>
                    {
                        missed = Some(failure.hint("repeat the command once that group is back"));
                    }
                    // A version that fails in one group must not reach the others.
                    Err(failure) => return Err(failure),
                }
            }
            missed.or(unchanged.filter(|_| !changed)).map_or(Ok(()), Err)?;
            Ok(Exit::Done)
        })?
    }

    async fn deploy_to(
        &self,
        target: &TargetReplicas,
        version: &VersionChange,
        console: &Console,
    ) -> Result<(), Failure> {
        if let Some(group) = target.group.as_ref().filter(|_| !console.is_json()) {
            console.line(format_args!("group     {group}"));
        }
        let keys = target.keys.as_ref().map(|(keys, _origin)| keys.as_path());
        let (mut request, mut handed) = self.request(version, keys)?;
        if let Some(home) = &target.program_home
            && version.bundle.is_some()
        {
            let images = version.image.iter().chain(version.further.values());
            handed.images(home, images.map(|it| &it.archive), &mut request)?;
        }
        let authorities = self.target.cacert.authorities();
        let lacks_version =
            rules::check_replicas(&target.operations, &authorities, &request, console).await?;
        rules::warn_of_lost_files(&target.operations, &request, console).await;
        if let (Some(image), Some(rules), None) =
            (&version.image, &version.rules.image, &version.bundle)
        {
            if rules.port.is_none() {
                let exposed = image.config.exposed_ports();
                rules::warn_of_kept_port(&target.operations, &authorities, &exposed, console).await;
            }
            if !console.is_json() {
                console.line(format_args!("image     sha256:{}", image.archive.id.hash()));
            }
        }
        let proposal = Proposal { target, authorities: &authorities, lacks_version };
        self.propose(&proposal, request, console).await
    }

    /// Waits for a rollout, and with `--wait` also for the missing votes.
    async fn follow(
        &self,
        reached: &[Endpoint],
        rollout: Rollout<'_>,
    ) -> Result<Progress, Failure> {
        loop {
            match wait_for_rollout(reached, rollout).await? {
                Progress::AwaitingQuorum(_) if self.wait => sleep(POLL_PERIOD).await,
                progress => return Ok(progress),
            }
        }
    }

    /// Votes, waits for the outcome, and prints that.
    async fn propose(
        &self,
        proposal: &Proposal<'_>,
        mut request: NewVersion,
        console: &Console,
    ) -> Result<(), Failure> {
        let Proposal { target, authorities, .. } = *proposal;
        let (staged, reached) = proposal.run(&mut request, console).await?;
        let StagedVersion {
            version, is_running, withdraws, rehearsal, checkpoint, changes, ..
        } = staged;
        if !console.is_json() {
            console.line(format_args!("version   {version}"));
        }
        if withdraws && !console.is_json() {
            console.line("withdrawn your acceptance of another version");
        }
        let progress = if checkpoint.is_some() {
            checkpoint::wait(proposal, &reached, &request, self.wait, console).await?
        } else if withdraws && !is_deployed(&reached, &version).await? {
            Progress::Kept
        } else {
            self.follow(&reached, Rollout { version: &version, is_old: is_running }).await?
        };
        let sequencers = sequencers_of(&reached).await;
        let is_local = target.keys.is_none();
        if is_local && matches!(progress, Progress::Running(_)) {
            sequencer::wait_for_all(&sequencers, authorities, &version, is_running, console)
                .await?;
        }
        let (mut json, text) = describe(&progress);
        json["version"] = version.as_str().into();
        if !changes.is_empty() {
            json["changes"] = json!(changes);
        }
        if withdraws {
            json["withdrawn"] = true.into();
        }
        if let Some(group) = &target.group {
            json["group"] = group.as_str().into();
        }
        if let Some(rehearsal) = rehearsal {
            json["rehearsal"] = json!(rehearsal);
        }
        console.result(&json, text);
        if console.is_json() {
            return Ok(());
        }
        if matches!(progress, Progress::AwaitingQuorum(_)) {
            console.note(self.advice_for_others(&version, request.bundle.is_some()));
            // A replica with a hold follows nobody.
            if checkpoint.is_some() && self.discard.is_empty() {
                console
                    .note("once more than f have voted, the other replicas follow by themselves");
            }
        }
        if !(is_local || is_running || sequencers.is_empty() || self.again.is_some()) {
            console.note("the sequencers need the version too: their operators run this command");
        }
        let is_new = !is_running && self.again.is_none();
        if is_new && matches!(progress, Progress::Running(_)) && has_timers(&reached).await {
            console.note(
                "going back undoes a migration only before the first request. A client may have \
                 sent one already, and a timer that is due brings one after about ten seconds",
            );
        }
        if is_running && !withdraws && matches!(progress, Progress::Running(_)) {
            console.note("this version was already deployed: a quorum had accepted it");
        }
        Ok(())
    }

    fn advice_for_others(&self, version: &str, has_compose: bool) -> String {
        if self.again.is_some() {
            let discard = |path: &String| format!(" --discard {}", quote_for_shell(path));
            return format!(
                "the other operators run, with their --config: quorate deploy --again {version}{}",
                String::from_iter(self.discard.iter().map(discard))
            );
        }
        if has_compose {
            return "the other operators must deploy the same version; `quorate pack` makes one \
                    file for them"
                .to_owned();
        }
        "the other operators must run the same command; if they get a different version, their \
         image, command line, files, root or variables differ"
            .to_owned()
    }

    /// Reads the version that the options and this application name, without its files.
    fn version(&self, application: Option<&Application>) -> Result<VersionChange, Failure> {
        self.agreement.check_edition()?;
        let alone = Profile { checkpoint_entries: self.checkpoint_entries, ..Profile::default() };
        alone.check().map_err(|reason| Failure::usage("program-options", reason))?;
        let options = VersionOptions {
            application,
            image: &self.image,
            run: self.run.as_deref(),
            root: self.root.as_deref(),
            env_file: self.env_file.as_deref(),
            dumps: &self.dumps,
            agreement: &self.agreement,
        };
        let mut version = options.read()?;
        let rules = &mut version.rules;
        if self.replace_nothing {
            rules.replace = Change::Remove;
        }
        let names = self.volatile_field.iter().filter(|name| !name.is_empty());
        let names = names.map(|name| name.to_ascii_lowercase()).collect();
        rules.volatile = Change::of_option(!self.volatile_field.is_empty(), names);
        rules.checkpoint_entries = self.checkpoint_entries;
        rules.folder |= self.replace_nothing
            || rules.volatile != Change::Keep
            || rules.checkpoint_entries.is_some();
        Ok(version)
    }

    /// Returns the request to the member with these `keys`, or else to a development cluster. It is
    /// valid as long as the second value lives.
    fn request(
        &self,
        version: &VersionChange,
        keys: Option<&Path>,
    ) -> Result<(NewVersion, Handed), Failure> {
        let mut asked = version.asked();
        let implies_files = keys.is_none() && self.again.is_none() && version.image.is_none();
        let default_files = implies_files.then_some(Path::new("."));
        let files = crate::setup::program_folder(self.files.as_deref(), default_files)?;
        crate::setup::check_apart(version.root.as_ref(), files.as_deref())?;
        let bundle = version.bundle.as_ref();
        let variables = version.env_file.as_ref();
        if bundle.is_some_and(|bundle| bundle.has_odd_host_name()) {
            asked.edition = asked.edition.max(6);
        }
        let mut handed = Handed::default();
        let scripts = version.scripts.values().filter(|script| !script.is_built_in());
        let images = version.further.iter();
        let request = NewVersion {
            images: images
                .map(|(name, image)| (name.clone(), image.archive.path.clone()))
                .collect(),
            scripts: scripts.map(|script| script.text().to_owned()).collect(),
            run: asked.with_needed_edition().join(&version.line),
            again: self.again.as_deref().map(parse_again).transpose()?,
            files,
            root: version.root.as_ref().map(|archive| archive.path.clone()),
            env_file: variables.map(|it| handed.secret(keys, |path| it.write(path))).transpose()?,
            bundle: bundle.map(|it| handed.secret(keys, |path| it.write(path))).transpose()?,
            ready_output: self.ready_output.clone(),
            start_wait_ms: self.start_wait_ms,
            discard: self.discard.clone(),
            hints: Vec::new(),
            unchecked: self.unchecked,
            accept: false,
            signature: None,
        };
        Ok((request, handed))
    }
}

fn parse_again(text: &str) -> Result<String, Failure> {
    let version = text.trim().to_ascii_lowercase();
    if version.is_empty() || parse_digest(&version).is_some() {
        return Ok(version);
    }
    let message = "--again takes nothing, or the 64 hex digits that the first operator got";
    Err(Failure::usage("program-options", message))
}

/// Returns the sequencers of layer 2, as the first replica that answers knows them.
async fn sequencers_of(replicas: &[Endpoint]) -> Vec<SequencerStatus> {
    let layer2 = first_status(replicas).await.and_then(|status| status.layer2);
    layer2.map(|layer2| layer2.sequencers).unwrap_or_default()
}

async fn has_timers(replicas: &[Endpoint]) -> bool {
    let rules = first_status(replicas).await.and_then(|status| status.instance?.rules);
    rules.is_some_and(|rules| rules.agree.iter().any(|name| name == Mechanism::Timers.name()))
}

async fn first_status(replicas: &[Endpoint]) -> Option<Status> {
    for replica in replicas {
        if let Ok(status) = status::fetch(&Authorities::of_system(), replica).await {
            return Some(status);
        }
    }
    None
}

/// Waits until the reached replicas run the version. Does not wait for other organisations, or for
/// an old version that only the replay needs.
async fn wait_for_rollout(reached: &[Endpoint], rollout: Rollout<'_>) -> Result<Progress, Failure> {
    let (Rollout { version, is_old }, began) = (rollout, Instant::now());
    loop {
        let mut lagging = None;
        let mut any_unreachable = false;
        let mut decided = 0;
        for endpoint in reached {
            let status = match status::fetch(&Authorities::of_system(), endpoint).await {
                Ok(status) => status,
                // The replica may be restarting.
                Err(_) if began.elapsed() < ROLLOUT_TIMEOUT => {
                    any_unreachable = true;
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let deployment = status.deployment.clone().unwrap_or_default();
            if deployment.version.as_deref() != Some(version) {
                let is_counted = deployment.accepted.iter().any(|it| it.replica == status.replica);
                match reached {
                    [_] if is_counted => return Ok(Progress::AwaitingQuorum(deployment)),
                    [_] if is_old => return Ok(Progress::StoredForReplay),
                    _ => {}
                }
                lagging = Some(status);
                continue;
            }
            decided = deployment.decided.unwrap_or_default();
            if !runs_version(&status, version) {
                lagging = Some(status);
            }
        }
        let Some(status) = lagging else {
            if !any_unreachable {
                return Ok(Progress::Running(decided));
            }
            sleep(POLL_PERIOD).await;
            continue;
        };
        rollout.check(&status, began.elapsed())?;
        sleep(POLL_PERIOD).await;
    }
}

/// Reports a version that does not start at a replica or a sequencer.
fn start_failure(member: &str, code: String, reason: &str) -> Failure {
    let hint = match code.as_str() {
        NOT_READY => "repeat this command with --ready-output and the new text",
        _ => {
            "to roll back, deploy the old Compose file, image, or command line and files, again; \
             after a new --root or --env-file, also pass the old one, or `none`"
        }
    };
    Failure::failed(code, format!("the new version does not run at {member}: {reason}")).hint(hint)
}

fn runs_version(status: &Status, version: &str) -> bool {
    let instance = status.instance.as_ref();
    instance.is_some_and(|it| it.state == "in-step" && it.version.as_deref() == Some(version))
}

/// Returns the result as JSON and as text.
fn describe(progress: &Progress) -> (serde_json::Value, String) {
    match progress {
        Progress::Running(decided) => (
            json!({ "running": true, "decided": decided }),
            format!("running   decided by entry {decided}"),
        ),
        Progress::Kept => (json!({ "running": true }), "running   as before".to_owned()),
        Progress::StoredForReplay => (
            json!({ "running": false, "taken_in": true }),
            "stored, to replay the requests that this version executed".to_owned(),
        ),
        Progress::AwaitingQuorum(status) => (
            json!({ "running": false, "accepted": status.accepted, "needed": status.needed }),
            format!("accepted  {}", acceptances_text(status)),
        ),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_copy_is_named_by_its_whole_hash_in_any_case() {
        assert_eq!(super::parse_again(&"AB".repeat(32)), Ok("ab".repeat(32)));
        assert!(super::parse_again("abab").is_err());
    }
}

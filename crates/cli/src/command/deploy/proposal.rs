//! Hands a version to the operator's replicas, and has them vote for it.

use super::{checkpoint, hints, rehearsal};
use crate::{
    Console, Failure,
    operations::{TargetReplicas, post},
    status,
};
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::{NewVersion, RemovedFiles, StagedVersion, UnusedStart};
use quorate_host::{DEPLOY_MISSING, rehearsal::DiscardedRoutes};
use quorate_node::sign_version;
use quorate_version::{FURTHER_FOLDER, Profile};
use std::path::Path;

/// The codes with which a replica says that a version needs a file that it has not got.
const LACKS_INPUT: [&str; 4] = ["program-env-file", "program-root", "program-image", "dump-script"];

/// The replicas that get a version.
pub(super) struct Proposal<'a> {
    pub(super) target: &'a TargetReplicas,
    pub(super) authorities: &'a Authorities,
    /// Whether the status of one of them says that it lacks a deployed version.
    pub(super) lacks_version: bool,
}

/// What the replicas have answered before any of them votes.
#[derive(Default)]
struct Staging {
    reached: Vec<Endpoint>,
    /// Those that lacked the version. They may be past it by now, and would accept a rollback to
    /// it.
    supplied: Vec<Endpoint>,
    last: Option<StagedVersion>,
    is_change: bool,
}

impl Staging {
    fn add(&mut self, endpoint: &Endpoint, mut staged: StagedVersion) {
        self.is_change |= staged.is_new || !staged.is_running || staged.withdraws;
        if staged.is_new && staged.is_running && !staged.withdraws {
            self.supplied.push(endpoint.clone());
        }
        if let Some(last) = &self.last {
            staged.withdraws |= last.withdraws;
            staged.start = last.start.or(staged.start);
        }
        self.last = Some(staged);
        self.reached.push(endpoint.clone());
    }
}

impl Proposal<'_> {
    /// Stages the version at all replicas before any accepts it, so that all have it at the switch.
    /// Returns it, with the replicas that were reached.
    pub(super) async fn run(
        &self,
        request: &mut NewVersion,
        console: &Console,
    ) -> Result<(StagedVersion, Vec<Endpoint>), Failure> {
        let Staging { mut reached, supplied, last, is_change } =
            self.stage(request, console).await?;
        reached.retain(|endpoint| self.target.voter(endpoint).is_some());
        self.target.check_enough(reached.iter(), "deploy-unanswered")?;
        let mut staged =
            last.ok_or_else(|| Failure::failed("deploy-unanswered", "no replica is reachable"))?;
        if staged.checkpoint.is_none() {
            self.check_is_change(&staged, is_change, request, &reached).await?;
            if let (Some(_), Some(first), false) =
                (&request.again, reached.first(), staged.is_running)
            {
                checkpoint::warn_of_discarded_votes(first, &staged.version, console).await;
            }
        }
        if staged.checkpoint.is_some() && !console.is_json() {
            console.note("this takes a checkpoint");
        }
        print_effects(console, request, &staged);
        request.accept = true;
        for endpoint in reached.iter().filter(|endpoint| !supplied.contains(endpoint)) {
            let discarded = DiscardedRoutes::among(&request.discard);
            console.begin_phase(rehearsal::phase(&discarded));
            let voted = self.send_with_hints(endpoint, request).await?;
            console.begin_phase("waiting for the switch");
            if voted.version != staged.version {
                let message = "the files changed while they were read";
                return Err(Failure::failed("deploy-outdated", message));
            }
            if let Some(rehearsed) = voted.rehearsal {
                rehearsal::print(&rehearsed, &discarded, console);
                staged.rehearsal = Some(rehearsed);
                // This operator's other replicas have the same data, but each has its own holds.
                if staged.checkpoint.is_none() {
                    request.discard.push(rehearsal::ALL_ROUTES.to_owned());
                }
            }
        }
        Ok((staged, reached))
    }

    /// Refuses the running version, unless an operator may have a reason to repeat it.
    async fn check_is_change(
        &self,
        staged: &StagedVersion,
        is_change: bool,
        request: &NewVersion,
        reached: &[Endpoint],
    ) -> Result<(), Failure> {
        // One organisation cannot know whether the others already form a quorum, and any operator
        // may correct the readiness settings of a deployed version.
        let may_repeat = self.target.keys.is_some()
            || request.again.is_some()
            || request.ready_output.is_some()
            || request.start_wait_ms.is_some();
        if is_change || may_repeat && is_deployed(reached, &staged.version).await? {
            return Ok(());
        }
        let message = format!("the service already runs this version, {}", staged.version);
        Err(Failure::failed("deploy-same-version", message).hint(
            "the command line and the hashed files are unchanged; to deploy another virtual \
             environment or linked folder, change a file such as requirements.txt too",
        ))
    }

    async fn stage(&self, request: &mut NewVersion, console: &Console) -> Result<Staging, Failure> {
        let mut staging = Staging::default();
        let mut lacking = Vec::new();
        for endpoint in &self.target.operations {
            let sent = if self.target.has_several() {
                self.send(endpoint, request).await
            } else {
                self.send_with_hints(endpoint, request).await
            };
            match sent {
                Ok(staged) => {
                    // The copy may run before the last replica is asked, which must not make
                    // another.
                    if let Some(again) = &mut request.again {
                        again.clone_from(&staged.version);
                    }
                    staging.add(endpoint, staged);
                }
                // A replica that is down does not block the others.
                Err(failure) if self.target.has_several() && failure.code == "connect" => {
                    console.note(format_args!(
                        "{endpoint} cannot be reached; run the same command again once it is back"
                    ));
                }
                Err(failure) if self.target.has_several() && failure.code == DEPLOY_MISSING => {
                    lacking.push(endpoint);
                }
                Err(failure) => return Err(failure),
            }
        }
        let is_proposed = staging.last.as_ref().is_some_and(|staged| !staged.is_running);
        for endpoint in lacking {
            if is_proposed && request.again.is_none() {
                // It has stored the version, and votes once the others have.
                staging.reached.push(endpoint.clone());
            } else {
                staging.add(endpoint, self.send_with_hints(endpoint, request).await?);
            }
        }
        Ok(staging)
    }

    /// Sends the request. If the replica lacks a version and refuses, it gets another try with the
    /// rules of the other members. That supplies the version, or shows which option is missing.
    async fn send_with_hints(
        &self,
        endpoint: &Endpoint,
        request: &NewVersion,
    ) -> Result<StagedVersion, Failure> {
        let refusal = match self.send(endpoint, request).await {
            Err(failure) if self.may_need_hints(&failure) && request.again.is_none() => failure,
            answered => return answered,
        };
        let hints = hints::ask(&self.target.peers, self.authorities).await;
        // Gateways show only that there are variables.
        let has_variables = hints
            .iter()
            .any(|hint| Profile::split(hint).is_ok_and(|(rules, _line)| rules.env_file.is_some()));
        match self.send(endpoint, &NewVersion { hints, ..request.clone() }).await {
            Err(failure) if LACKS_INPUT.contains(&&*failure.code) => Err(failure.hint(
                "the other members' version has that option, perhaps from an earlier deployment, \
                 and you have passed none or another file; no vote was cast",
            )),
            Err(_) if has_variables && request.env_file.is_none() => Err(refusal.hint(
                "the other members' version has variables, perhaps from an earlier deployment; \
                 pass them with --env-file. No vote was cast",
            )),
            Err(_) => Err(refusal),
            supplied => supplied,
        }
    }

    fn may_need_hints(&self, failure: &Failure) -> bool {
        failure.code == DEPLOY_MISSING
            || self.lacks_version && ["not-ready", "program-options"].contains(&&*failure.code)
    }

    pub(super) async fn send(
        &self,
        endpoint: &Endpoint,
        request: &NewVersion,
    ) -> Result<StagedVersion, Failure> {
        let mut request = request.clone();
        if let Some((keys, origin)) = &self.target.keys {
            sign_version(&mut request, keys, origin)
                .map_err(|error| Failure::failed(error.code(), error))?;
        }
        post(endpoint, "/deploy", &request).await
    }
}

/// Says what the switch will do to the program's files.
fn print_effects(console: &Console, request: &NewVersion, staged: &StagedVersion) {
    let StagedVersion { start, removes, changes, kept_passwords, .. } = staged;
    for variable in kept_passwords {
        let warning = format!(
            "{variable} changes, but a database reads that only at its first start, so the old \
             password stays valid; add a job that sets the new one"
        );
        console.warning("deploy-keeps-password", &warning);
    }
    if let Some(warning) = start.and_then(dropped_start_warning) {
        console.warning("deploy-drops-start", warning);
    }
    if console.is_json() {
        return;
    }
    for change in changes {
        console.line(format_args!("changes   {}", change.replace(char::is_control, "?")));
    }
    if *start == Some(UnusedStart::Kept) {
        console.line("keeps     what the running version did at its start, by its first request");
    }
    if removes.count > 0 {
        console.line(removal_text(removes));
    }
    let is_file =
        |path: &String| !path.starts_with('/') && !Path::new(path).starts_with(FURTHER_FOLDER);
    let changes_shipped = request.files.is_some() || removes.count > 0;
    if changes_shipped && request.discard.iter().any(is_file) {
        console.note(WRITTEN_FILES_STAY);
    }
}

fn dropped_start_warning(start: UnusedStart) -> Option<&'static str> {
    match start {
        UnusedStart::Kept => None,
        UnusedStart::TakenBack => Some(
            "the running version has executed no request, so going back undoes what it did at its \
             start; one ordered request before the switch would keep that",
        ),
        UnusedStart::Failed => Some(
            "the running version does not serve; unless it has executed a request, its start \
             leaves no trace, and the new one finds the files as they were before it",
        ),
        UnusedStart::Unchecked => Some(
            "the running version has executed no request, so --unchecked undoes what it did at its \
             start; one ordered request before the switch would keep that",
        ),
    }
}

const WRITTEN_FILES_STAY: &str = "warning: --discard leaves the files that the program has \
    written, so give a new database another name: SQLite would apply an old NAME-wal to it";

fn removal_text(RemovedFiles { count, bytes, first }: &RemovedFiles) -> String {
    let names = Vec::from_iter(first.iter().map(|name| name.escape_debug().to_string())).join(", ");
    let unit = if *count == 1 { "file" } else { "files" };
    let more = if *count > first.len() as u64 { ", .." } else { "" };
    format!("removes   {count} {unit} of {bytes} bytes: {names}{more}")
}

/// Returns whether this version is the newest one that a quorum has decided.
pub(super) async fn is_deployed(replicas: &[Endpoint], version: &str) -> Result<bool, Failure> {
    let Some(replica) = replicas.first() else { return Ok(false) };
    let status = status::fetch(&Authorities::of_system(), replica).await?;
    Ok(status.deployment.and_then(|it| it.version).is_some_and(|it| it == version))
}

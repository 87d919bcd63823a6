//! Hands a version to the operator's replicas, and has them vote for it.

use super::rules;
use crate::{
    Console, Failure,
    operations::{TargetReplicas, post},
    status,
};
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::{NewVersion, RemovedFiles, StagedVersion, UnusedStart};
use quorate_node::sign_version;

/// Stages the version at all replicas before any accepts it, so that all have it at the switch.
pub(super) async fn propose(
    target: &TargetReplicas,
    mut request: NewVersion,
    console: &Console,
) -> Result<(StagedVersion, Vec<Endpoint>), Failure> {
    let (mut reached, mut last, mut is_change) = (Vec::new(), None, false);
    let (mut withdraws, mut supplied) = (false, Vec::new());
    let mut start = None;
    for endpoint in &target.operations {
        match send_version(target, endpoint, &request).await {
            Ok(staged) => {
                is_change |= staged.is_new || !staged.is_running || staged.withdraws;
                withdraws |= staged.withdraws;
                start = start.or(staged.start);
                // The copy may run before the last replica is asked, which must not make another.
                if let Some(again) = &mut request.again {
                    again.clone_from(&staged.version);
                }
                if staged.is_new && staged.is_running && !staged.withdraws {
                    supplied.push(endpoint);
                }
                last = Some(StagedVersion { withdraws, ..staged });
                reached.push(endpoint.clone());
            }
            // A replica that is down does not block the others.
            Err(failure) if target.has_several() && failure.code == "connect" => {
                console.note(format_args!(
                    "{endpoint} cannot be reached; run the same command again once it is back"
                ));
            }
            Err(failure) => return Err(failure),
        }
    }
    reached.retain(|it| target.voter(it).is_some());
    target.check_enough(reached.iter(), "deploy-unanswered")?;
    let staged =
        last.ok_or_else(|| Failure::failed("deploy-unanswered", "no replica is reachable"))?;
    if staged.is_running && !staged.is_new && !staged.withdraws {
        rules::check_none_pending(&reached, &staged.version).await?;
    }
    // One organisation cannot know whether the others already form a quorum, and any operator may
    // correct the readiness settings of a deployed version.
    let may_repeat = target.keys.is_some()
        || request.again.is_some()
        || request.ready_output.is_some()
        || request.start_wait_ms.is_some();
    if !(is_change || may_repeat && is_deployed(&reached, &staged.version).await?) {
        let message = format!("the service already runs this version, {}", staged.version);
        return Err(Failure::failed("deploy-same-version", message).hint(
            "the command line and the hashed files are unchanged; to deploy another virtual \
             environment or linked folder, change a file such as requirements.txt too",
        ));
    }
    print_effects(console, &request, start, &staged.removes);
    request.accept = true;
    // A replica that lacked the version may be past it by now, and would accept a rollback to it.
    for endpoint in reached.iter().filter(|endpoint| !supplied.contains(endpoint)) {
        if send_version(target, endpoint, &request).await?.version != staged.version {
            let message = "the files changed while they were read";
            return Err(Failure::failed("deploy-outdated", message));
        }
    }
    Ok((staged, reached))
}

/// Says what the switch will do to the program's files.
fn print_effects(
    console: &Console,
    request: &NewVersion,
    start: Option<UnusedStart>,
    removes: &RemovedFiles,
) {
    if let Some(warning) = start.and_then(dropped_start_warning) {
        console.warning("deploy-drops-start", warning);
    }
    if console.is_json() {
        return;
    }
    if start == Some(UnusedStart::Kept) {
        console.line("keeps     what the running version did at its start, by its first request");
    }
    if removes.count > 0 {
        console.line(removal_text(removes));
    }
    if !request.discard.is_empty() {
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
            "the running version does not serve, so its start leaves no trace: the new one finds \
             the files as they were before it",
        ),
        UnusedStart::Unchecked => Some(
            "the running version has executed no request, so --unchecked undoes what it did at its \
             start; one ordered request before the switch would keep that",
        ),
    }
}

const WRITTEN_FILES_STAY: &str = "warning: --discard leaves the files that the program has \
    written; SQLite would apply an old NAME-wal to a new database with the same name";

fn removal_text(RemovedFiles { count, bytes, first }: &RemovedFiles) -> String {
    let names = Vec::from_iter(first.iter().map(|name| name.escape_debug().to_string())).join(", ");
    let (unit, more) = (
        if *count == 1 { "file" } else { "files" },
        if *count > first.len() as u64 { ", .." } else { "" },
    );
    format!("removes   {count} {unit} of {bytes} bytes: {names}{more}")
}

/// Returns whether this version is the newest one that a quorum has decided.
pub(super) async fn is_deployed(replicas: &[Endpoint], version: &str) -> Result<bool, Failure> {
    let Some(replica) = replicas.first() else { return Ok(false) };
    let status = status::fetch(&Authorities::of_system(), replica).await?;
    Ok(status.deployment.and_then(|it| it.version).is_some_and(|it| it == version))
}

async fn send_version(
    target: &TargetReplicas,
    endpoint: &Endpoint,
    request: &NewVersion,
) -> Result<StagedVersion, Failure> {
    let mut request = request.clone();
    if let Some((keys, origin)) = &target.keys {
        sign_version(&mut request, keys, origin)
            .map_err(|error| Failure::failed(error.code(), error))?;
    }
    post(endpoint, "/deploy", &request).await
}

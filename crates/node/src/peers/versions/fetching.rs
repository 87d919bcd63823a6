//! Performs the effects of a [`VersionFetch`], and tells operators how far it has come.

use crate::{link::Links, status::NodeStatus};
use quorate_host::{DEPLOY_MISSING, InstanceMetrics, program::ProgramPlan};
use quorate_replica::checkpoints::{
    PERIOD_MS,
    versions::{
        FetchProgress, NoOffer, Offer, PieceName, VersionEffect, VersionFetch, VersionInput, Wanted,
    },
};
use quorate_sandbox::KernelFeatures;
use quorate_store::versions::{IncomingPiece, ProgramVersions, UNKNOWN_FIRST};
use quorate_types::{Committee, Digest, ReplicaId};
use quorate_version::FilesError;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc::Receiver,
    task::spawn_blocking,
    time::{MissedTickBehavior, interval},
};
use tracing::{info, warn};

const TICK: Duration = Duration::from_millis(100);

/// How long a new process waits for its peers' states, one of which may make a version needless.
const COMPARISON_TIMEOUT: Duration = Duration::from_millis(3 * PERIOD_MS);

/// The pause after a piece could not be stored. Another attempt would probably end in the same way.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

const SUPPLY: &str = "repeat its `quorate deploy` at this member, with the same --image, or --run \
                      and --files";
const JOIN_AGAIN: &str =
    "delete quorate.toml, and repeat `quorate join` with that version's options";

pub(super) struct FetchDriver {
    plan: Arc<ProgramPlan>,
    versions: ProgramVersions,
    links: Links,
    fetch: VersionFetch,
    incoming: Option<IncomingPiece>,
    /// Backups name the first version, and deployments need the default readiness. So a member asks
    /// for both, even if it never runs that version.
    lacks_first_name: bool,
    /// What keeps this machine from fetching, and until when.
    failure: Option<(String, Instant)>,
    started_at: Instant,
}

impl FetchDriver {
    pub(super) fn new(plan: &ProgramPlan, committee: Committee, links: Links) -> Self {
        let versions = plan.store().versions();
        Self {
            plan: Arc::new(plan.clone()),
            lacks_first_name: !plan.version.is_named() && !versions.has_defaults_of_peers(),
            versions,
            links,
            fetch: VersionFetch::new(committee),
            incoming: None,
            failure: None,
            started_at: Instant::now(),
        }
    }

    /// Fetches until the epoch ends.
    pub(super) async fn run(
        mut self,
        status: Arc<NodeStatus>,
        mut answers: Receiver<VersionInput>,
    ) {
        let Some(instance) = status.instance() else { return };
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.tick(instance).await,
                Some(answer) = answers.recv() => self.handle(answer).await,
            }
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn tick(&mut self, instance: &InstanceMetrics) {
        self.failure.take_if(|(_reason, until)| *until <= Instant::now());
        let missing = instance.missing_version();
        let compared = instance.checkpoints.compared();
        let may_be_needless = compared.pauses_replay
            || !compared.vouched.has_compared() && self.started_at.elapsed() < COMPARISON_TIMEOUT;
        let mut piece = None;
        if let Some(version) = missing.filter(|version| *version != UNKNOWN_FIRST)
            && !may_be_needless
            && self.failure.is_none()
        {
            piece = self.next_piece(version).await;
        }
        let wants_name = self.lacks_first_name && self.failure.is_none();
        let wanted = piece.map(Wanted::Piece).or(wants_name.then_some(Wanted::FirstName));
        let up = self.links.linked().collect();
        let room = if wanted.is_some() { instance.disk.spare_bytes() } else { 0 };
        self.handle(VersionInput::Tick { wanted, up, room }).await;
        let progress = self.fetch.progress(self.now());
        if !matches!(progress, Some(FetchProgress::Receiving { .. })) {
            self.discard().await;
        }
        let is_of_missing = piece.is_some() || missing == Some(UNKNOWN_FIRST);
        let stage = match (&self.failure, progress) {
            (Some((reason, _until)), _) => Stage::Failed(reason),
            (None, Some(progress)) if is_of_missing => Stage::Fetching(progress),
            _ if may_be_needless => Stage::Waiting,
            _ => Stage::Complete,
        };
        instance.publish_fetch(missing.map(|version| (version, describe(version, stage))));
    }

    async fn next_piece(&mut self, version: Digest) -> Option<PieceName> {
        let plan = Arc::clone(&self.plan);
        let find = move |versions: &ProgramVersions| {
            let wanted = versions.missing_piece(&version);
            // Code that nobody here has reviewed must not reach this member's keys.
            if wanted.is_some() {
                let check = |kernel: &KernelFeatures| {
                    kernel.check_holds_stranger(&plan.exceptions.with_environment()?)
                };
                let checked = KernelFeatures::get().and_then(check);
                checked.map_err(|error| FilesError::Options(error.to_string()))?;
            }
            Ok(wanted)
        };
        self.in_background(find).await?
    }

    async fn handle(&mut self, input: VersionInput) {
        let mut next = Some(input);
        while let Some(input) = next.take() {
            let mut effects = Vec::new();
            self.fetch.handle(self.now(), input, &mut effects);
            for effect in effects {
                if let Some(is_adopted) = self.apply(effect).await {
                    // The remaining effects belong to the fetch that has ended.
                    next = Some(VersionInput::Finished { is_adopted });
                    break;
                }
            }
        }
    }

    /// Performs an effect. If it ends the fetch, returns whether something was stored.
    async fn apply(&mut self, effect: VersionEffect) -> Option<bool> {
        match effect {
            VersionEffect::Send(to, message) => {
                self.links.send(to, message.frame());
                None
            }
            VersionEffect::NameFirst(version, readiness) => {
                let named = self
                    .in_background(move |versions| versions.adopt_defaults(&version, &readiness));
                self.lacks_first_name = named.await.is_none();
                Some(!self.lacks_first_name)
            }
            VersionEffect::Write { from, bytes } => {
                let begun = self.incoming.take();
                let append = move |versions: &ProgramVersions| {
                    let mut incoming = match begun {
                        Some(incoming) if from > 0 => incoming,
                        _ => versions.begin_piece()?,
                    };
                    incoming.append(&bytes).and(Ok(incoming))
                };
                self.incoming = self.in_background(append).await;
                self.incoming.is_none().then_some(false)
            }
            VersionEffect::Adopt { name, offer, sender } => {
                Some(self.adopt(name, offer, sender).await)
            }
        }
    }

    async fn adopt(&mut self, name: PieceName, offer: Offer, sender: Option<ReplicaId>) -> bool {
        let Some(incoming) = self.incoming.take() else { return false };
        let bytes = offer.bytes;
        let plan = Arc::clone(&self.plan);
        let adopt = move |versions: &ProgramVersions| {
            versions.adopt_piece(incoming, &name, &offer, &plan.readiness)
        };
        let is_adopted = self.in_background(adopt).await;
        let from = sender.map(tracing::field::display);
        match is_adopted {
            Some(true) => {
                info!(version = %name.version, bytes, from, "fetched a piece of a version")
            }
            Some(false) => warn!(
                from,
                code = "state-forged",
                "a replica sent another piece of a version than it announced"
            ),
            None => {}
        }
        is_adopted == Some(true)
    }

    /// Removes the parts of a fetch that has ended.
    async fn discard(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            let _ = spawn_blocking(move || drop(incoming)).await;
        }
    }

    /// Runs file operations outside this task. An error pauses all fetching.
    async fn in_background<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&ProgramVersions) -> Result<T, FilesError> + Send + 'static,
    ) -> Option<T> {
        let versions = self.versions.clone();
        match spawn_blocking(move || work(&versions)).await.ok()? {
            Ok(result) => Some(result),
            Err(error) => {
                warn!(%error, code = DEPLOY_MISSING, "a version cannot be fetched");
                self.failure = Some((error.to_string(), Instant::now() + FAILURE_PAUSE));
                None
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Stage<'a> {
    /// A state of the peers may make the version needless.
    Waiting,
    Fetching(FetchProgress),
    Failed(&'a str),
    Complete,
}

/// Returns the reason of the problem `deploy-missing`.
fn describe(version: Digest, stage: Stage<'_>) -> String {
    let (subject, way_out) = if version == UNKNOWN_FIRST {
        ("the name of the program's first version".to_owned(), JOIN_AGAIN)
    } else {
        (format!("version {version} of the service's program"), SUPPLY)
    };
    let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
    let obstacle = match stage {
        Stage::Complete => return format!("{subject} has arrived, and the instance starts"),
        Stage::Waiting => {
            return format!("{subject} is missing here; a peer's state may make it needless");
        }
        Stage::Fetching(FetchProgress::Asking) => {
            return format!("{subject} is missing here; the other members are being asked for it");
        }
        Stage::Fetching(FetchProgress::Receiving { source, received, bytes }) => {
            let [received, bytes] = [received, bytes].map(mebibytes);
            return format!("{subject} is on its way from {source}: {received} of {bytes} MiB");
        }
        Stage::Fetching(FetchProgress::NoRoom(bytes)) => {
            let needed = mebibytes(bytes);
            return format!("{subject} is missing here, and its fetch needs {needed} MiB of disk");
        }
        Stage::Fetching(FetchProgress::Refused(NoOffer::Lacks)) => {
            "too few linked members of this release have it"
        }
        Stage::Fetching(FetchProgress::Refused(NoOffer::NotShared)) => {
            "too few members have set `copy.share_versions`"
        }
        Stage::Fetching(FetchProgress::Refused(NoOffer::Unhashed)) => {
            "its hash does not cover a virtual environment, a compiled module or a link that it needs"
        }
        Stage::Fetching(FetchProgress::Differing) => "it differs between the members",
        Stage::Failed(reason) => reason,
    };
    format!("{subject} is missing here, and cannot be fetched: {obstacle}. To supply it, {way_out}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_names_the_source_or_else_the_obstacle_and_a_way_out() {
        let version = Digest([1; 32]);
        let receiving =
            FetchProgress::Receiving { source: ReplicaId(2), received: 1, bytes: 3 << 20 };
        assert!(describe(version, Stage::Fetching(receiving)).ends_with("from r2: 1 of 3 MiB"));
        let private = Stage::Fetching(FetchProgress::Refused(NoOffer::NotShared));
        for (version, command) in [(version, "quorate deploy"), (UNKNOWN_FIRST, "quorate join")] {
            let reason = describe(version, private);
            assert!(reason.contains("share_versions") && reason.contains(command), "{reason}");
        }
    }
}

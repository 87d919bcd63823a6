//! Handles an operator's deployment: the replica stores a copy of the program's new version, and
//! submits its acceptance for ordering ([`quorate_replica::deploy`]).

mod again;
mod calls;
mod checkpoint;
mod decision;
mod dropped;
mod one_off;
mod own_acceptance;
mod rehearsal;
mod start;
mod waiting;

use crate::api::backend::{Node, blocking};
use decision::{Action, Facts, accepted_by_correct_member, decide};
use dropped::check_dropped;
use own_acceptance::OwnAcceptance;
use quorate_config::{AnswerRules, START_WAIT_MS_MAX};
use quorate_crypto::{Domain, KeyError, Role, SecretKey, acceptance_statement};
use quorate_gateway::{Audience, NewVersion, RemovedFiles, StagedVersion, UnusedStart};
use quorate_host::{
    DEPLOY_MISSING, ResetMethod,
    program::{ProgramError, ProgramPlan, machine},
};
use quorate_proof::{SignatureCheck as _, Strict};
use quorate_replica::{Deployments, deploy};
use quorate_store::versions::{Hints, ProgramVersions};
use quorate_system::clock::wall_clock;
use quorate_types::{Acceptance, Digest, PublicKey, Refusal, Signature};
use quorate_version::{DumpScript, EnvFile, OneOff, Profile, ProfileChange};
use start::{Review, RunningStart};
use std::{path::Path, time::Duration};
use waiting::wait_until;

/// How long the replica's status may lag behind a response that it sent.
const STATUS_LAG_MAX: Duration = Duration::from_secs(5);

/// Signs an operator's request to its own replica, with the keys in the folder `keys`.
pub fn sign_version(version: &mut NewVersion, keys: &Path, origin: &str) -> Result<(), KeyError> {
    let key = SecretKey::read(&keys.join(Role::Vote.file_name()), Role::Vote)?;
    sign_version_with(version, &key, origin);
    Ok(())
}

/// Signs an operator's request with `key`: a replica's vote key, or a sequencer's seal key.
pub fn sign_version_with(version: &mut NewVersion, key: &SecretKey, origin: &str) {
    version.signature = Some(key.sign(&statement(&Domain::new(origin), version)).to_string());
}

/// Whether the holder of `key` signed an operator's request.
pub(crate) fn is_signed_by(version: &NewVersion, key: &PublicKey, origin: &str) -> bool {
    let bytes = |text: &String| hex::FromHex::from_hex(text).ok();
    version.signature.as_ref().and_then(bytes).is_some_and(|signature| {
        Strict.check(key, &statement(&Domain::new(origin), version), &Signature(signature))
    })
}

/// Checks that a version could be started.
pub(crate) fn check_form(new: &NewVersion, has_layer2: bool) -> Result<(), Refusal> {
    let (change, line) = ProfileChange::split(&new.run)
        .map_err(|error| Refusal::new(400, "deploy-malformed", error.to_string()))?;
    if change.once.is_some() {
        let only_once = ProfileChange { once: change.once, ..ProfileChange::default() };
        let is_alone = new.run == only_once.join("") && new.again.is_none();
        if is_alone && !has_layer2 {
            return Ok(());
        }
        let detail = "`exec` takes no other setting, and no chain with layer 2";
        return Err(Refusal::new(400, "deploy-malformed", detail));
    }
    let rules = change.named();
    if has_layer2 && rules.checkpoint_entries.is_some() {
        let detail = "with layer 2, the policy fixes the interval; omit --checkpoint-entries";
        return Err(Refusal::new(400, "deploy-malformed", detail));
    }
    if has_layer2 && let Err(reason) = rules.check_layer2() {
        return Err(Refusal::new(400, "deploy-malformed", reason));
    }
    quorate_version::BodyRules::new(&rules.replace)
        .map_err(|reason| Refusal::new(400, "deploy-malformed", reason))?;
    let volatile_fields = rules.volatile.clone();
    AnswerRules { volatile_fields, ..AnswerRules::default() }
        .check()
        .map_err(|error| Refusal::new(400, "deploy-malformed", error.to_string()))?;
    for mechanism in rules.mechanisms.iter() {
        machine::check_mechanism_for(*mechanism, &rules)
            .map_err(|error| Refusal::new(400, error.code(), error.to_string()))?;
    }
    if new.again.is_some()
        && (!new.run.is_empty()
            || new.files.is_some()
            || new.root.is_some()
            || new.env_file.is_some()
            || new.bundle.is_some()
            || new.ready_output.is_some()
            || new.start_wait_ms.is_some())
    {
        return Err(Refusal::new(400, "deploy-malformed", "`again` takes no other setting"));
    }
    if new.again.is_none() && line.trim().is_empty() {
        let detail = "a version of the program needs a command line";
        return Err(Refusal::new(400, "deploy-malformed", detail));
    }
    if new.start_wait_ms.is_some_and(|ms| ms > START_WAIT_MS_MAX) {
        return Err(Refusal::new(400, "deploy-malformed", "start_wait_ms is above one hour"));
    }
    Ok(())
}

/// Stores a copy of a version with its readiness. Returns its digest, and whether it is new. Hints
/// may also turn it into the version that f + 1 other members have `accepted`.
pub(crate) async fn store(
    versions: ProgramVersions,
    new: NewVersion,
    decided: Vec<Digest>,
    accepted: Option<Digest>,
) -> Result<(Digest, bool), Refusal> {
    if let Some(expected) = new.again {
        return blocking(move || again::store(&versions, decided.last().copied(), &expected))
            .await?;
    }
    let refusal = |error: ProgramError| Refusal::new(400, error.code(), error.to_string());
    let added = blocking(move || {
        let _lock = versions.lock()?;
        let asked = ProfileChange::split(&new.run).unwrap_or_default().0.named();
        if let Some((root, archive)) = asked.root_id().zip(new.root) {
            versions.roots().add(root, &archive)?;
        }
        if let Some((hash, file)) = asked.env_file_hash().zip(new.env_file) {
            versions.add_env_file(&hash, &EnvFile::read(&file)?)?;
        }
        if let Some((hash, file)) = asked.bundle_hash().zip(new.bundle) {
            versions.add_bundle(&hash, &file)?;
        }
        for (name, id) in asked.further_ids() {
            new.images
                .get(name)
                .into_iter()
                .try_for_each(|archive| versions.roots().add(id, archive))?;
        }
        for text in &new.scripts {
            let script = DumpScript::parse(text.as_bytes(), Path::new("of this deployment"))?;
            // No signature covers the others.
            if asked.scripts().any(|hash| hash == script.hash()) {
                versions.add_script(&script)?;
            }
        }
        let hints = new.hints.iter().filter(|hint| hint.len() <= NewVersion::HINT_BYTES_MAX);
        let rules = hints.take(NewVersion::HINTS_MAX).filter_map(|hint| Profile::split(hint).ok());
        let rules = Vec::from_iter(rules.map(|(rules, _line)| rules));
        let hints = Hints { accepted: if rules.is_empty() { None } else { accepted }, rules };
        let (version, is_new) =
            versions.add_with_hints(&new.run, new.files.as_deref(), &decided, &hints)?;
        // A new edition may ask more of a mechanism that the version inherits.
        let rules = versions.rules_of(&version).unwrap_or_default();
        machine::check(&rules)?;
        machine::check_folder(&rules, versions.path())?;
        if rules.image.is_some() {
            machine::check_overlay(&versions)?;
        }
        // The command may still be refused, because this version already runs.
        if is_new || new.accept {
            versions.set_readiness(&version, new.ready_output, new.start_wait_ms)?;
            versions.share_readiness(&version)?;
        }
        Ok((version, is_new))
    });
    added.await?.map_err(refusal)
}

fn one_off_in(new: &NewVersion) -> Option<OneOff> {
    ProfileChange::split(&new.run).ok()?.0.once
}

fn outdated() -> Refusal {
    Refusal::new(409, "deploy-outdated", "another deployment was decided meanwhile; try again")
}

fn statement(domain: &Domain, version: &NewVersion) -> Vec<u8> {
    let files = version.files.as_ref().map(|files| files.to_string_lossy().into_owned());
    let fields = (&version.run, files, version.accept);
    let readiness = (&version.ready_output, version.start_wait_ms);
    let options = (&version.again, &version.discard, version.unchecked);
    domain.statement("quorate-new-version/6", &(fields, readiness, options))
}

impl Node {
    /// Implements [`quorate_gateway::OperationsBackend::deploy`].
    pub(crate) async fn add_version(
        &self,
        new: NewVersion,
        sender: Audience,
    ) -> Result<StagedVersion, Refusal> {
        let plan = self.check_version(&new, sender)?;
        if let Some(staged) = self.ask_for_checkpoint(plan, &new).await? {
            return Ok(staged);
        }
        let (version, mut staged) = self.stage_unless_replaced(plan, &new).await?;
        if one_off_in(&new).is_some() {
            staged.command = Some(self.describe_one_off(plan, version, new.accept).await?);
        }
        Ok(staged)
    }

    /// A vote that is still rehearsed would otherwise be cast after a later one, and replace that.
    async fn stage_unless_replaced(
        &self,
        plan: &ProgramPlan,
        new: &NewVersion,
    ) -> Result<(Digest, StagedVersion), Refusal> {
        if new.accept {
            self.later_vote.notify_waiters();
        }
        tokio::select! {
            biased;
            () = self.later_vote.notified(), if new.accept => {
                let detail = "a later command of this member has replaced this one";
                Err(Refusal::new(409, "deploy-outdated", detail))
            }
            staged = self.stage_version(plan, new) => staged,
        }
    }

    async fn stage_version(
        &self,
        plan: &ProgramPlan,
        new: &NewVersion,
    ) -> Result<(Digest, StagedVersion), Refusal> {
        let awaited = self.status.instance().and_then(|instance| {
            instance.problem().filter(|it| it.code == DEPLOY_MISSING).and(instance.version())
        });
        let current = self.status.instance().and_then(|instance| instance.version());
        let Deployments { version: last, count, .. } = self.deployments();
        let versions = plan.store().versions();
        let voter = (self.config.me(), self.config.committee());
        let accepted = accepted_by_correct_member(&self.deployments(), voter);
        let (version, is_new) = if let Some(once) = one_off_in(new) {
            let versions = versions.clone();
            blocking(move || one_off::store(&versions, (last.or(current), count), once)).await??
        } else {
            let decided = current.into_iter().chain(last).collect();
            store(versions.clone(), new.clone(), decided, accepted).await?
        };

        let deployments = &self.deployments();
        let own = OwnAcceptance::find(&self.config.data(), self.config.me(), deployments);
        // The instance notices only after a while that a version is missing, or has arrived.
        let mut needed = awaited.into_iter().chain(deployments.version);
        let action = decide(Facts {
            version,
            deployments,
            voter,
            running: deployments.version.or_else(|| self.status.instance()?.version()),
            awaited,
            lacked: needed.find(|needed| !versions.is_complete(needed)),
            own,
            is_learner: self.config.joining().is_some(),
            may_lack_version: new.unchecked || new.again.is_some(),
        });
        let mut staged = StagedVersion {
            version: version.to_string(),
            // Only the root or the variables may have been missing.
            is_new: is_new || awaited == Some(version),
            is_running: matches!(action, Action::Store | Action::Withdraw),
            withdraws: action == Action::Withdraw,
            ..StagedVersion::default()
        };
        let accepted = match action {
            Action::Refuse(refusal) => return Err(refusal),
            Action::Store | Action::Nothing => return Ok((version, staged)),
            Action::Withdraw => deploy::withdrawal(self.config.me()),
            Action::Vote => {
                let checked = self.check_vote(plan, version, new, deployments, &mut staged).await;
                if self.deployments().version == Some(version) {
                    // The other operators were faster.
                    return Ok((version, StagedVersion { is_running: true, ..staged }));
                }
                checked.and(Ok(version))?
            }
        };
        if new.accept {
            let serial = own.map_or(0, |own| own.serial.saturating_add(1)).max(wall_clock().0);
            self.order_version(accepted, deployments.count.saturating_add(1), serial).await?;
        }
        Ok((version, staged))
    }

    /// Checks a switch, and rehearses it before a vote. Notes the findings in `staged`.
    async fn check_vote(
        &self,
        plan: &ProgramPlan,
        version: Digest,
        new: &NewVersion,
        deployments: &Deployments,
        staged: &mut StagedVersion,
    ) -> Result<(), Refusal> {
        (staged.start, staged.removes) = self.check_switch(plan, version, new, deployments).await?;
        let versions = plan.store().versions();
        if new.accept {
            staged.rehearsal = self.rehearse(&versions, version, new, deployments).await?;
        } else if let Some(running) = self.status.instance().and_then(|it| it.version()) {
            let interval = plan.checkpoint_entries;
            let changes =
                blocking(move || versions.changes([&running, &version], interval)).await?;
            let changes = changes.map_err(|it| Refusal::new(500, it.code(), it.to_string()))?;
            staged.changes = changes.lines;
            staged.kept_passwords = changes.kept_passwords;
        }
        Ok(())
    }

    /// Makes sure that a switch to a stored version keeps the program's data.
    async fn check_switch(
        &self,
        plan: &ProgramPlan,
        version: Digest,
        new: &NewVersion,
        deployments: &Deployments,
    ) -> Result<(Option<UnusedStart>, RemovedFiles), Refusal> {
        // A copy of the running version has the same files, and repeats its start.
        if new.again.is_some() {
            return Ok(Default::default());
        }
        let Some(instance) = self.status.instance() else { return Ok(Default::default()) };
        let running = RunningStart::new(self, instance, plan.store().states(), deployments);
        let check = |is_undone| check_dropped((plan, instance), version, is_undone, &new.discard);
        let start = match running.review(version, new.unchecked).await? {
            Review::HasServed => None,
            Review::Dropped(reason) => Some(reason),
            Review::NeedsProbe => {
                // A version that is refused anyway must not make a bad migration permanent.
                if running.wait_for_start(plan.start_timeout).await {
                    check(false).await?;
                }
                Some(running.keep().await?)
            }
        };
        Ok((start, check(running.is_undone(start)).await?))
    }

    /// Submits this replica's acceptance of a version, and waits until it is ordered.
    async fn order_version(
        &self,
        version: Digest,
        deployment: u64,
        serial: u64,
    ) -> Result<(), Refusal> {
        let replica = self.config.me();
        let signature = Signature([0; 64]);
        let acceptance =
            self.sign_acceptance(Acceptance { replica, deployment, version, serial, signature });
        let data = self.config.data();
        let signed = acceptance.clone();
        let recorded = blocking(move || OwnAcceptance::record(&data, &signed)).await?;
        recorded.map_err(|error| Refusal::new(500, "program-files", error.to_string()))?;
        let response =
            self.submit_own(|salt| acceptance.into_request(salt)).await?.ok_or_else(|| {
                let detail = "the acceptance was not ordered in time, but may still be ordered";
                Refusal::new(504, "deploy-unanswered", detail)
            })?;
        match response.proven.response.status {
            200..=299 => {
                // The operator's next look at the status must show the acceptance.
                let is_own = |it: &Deployments| {
                    it.accepted.get(&replica).is_some_and(|it| it.serial >= serial)
                };
                self.deployments_once(|it| it.count >= deployment || is_own(it)).await;
                Ok(())
            }
            // The acceptance came too late to count, but the others decided on the same version.
            _ if self.version_from(deployment).await == Some(version) => Ok(()),
            _ => Err(outdated()),
        }
    }

    pub(super) fn sign_acceptance(&self, unsigned: Acceptance) -> Acceptance {
        let statement = acceptance_statement(&Domain::of(self.config.policy()), &unsigned);
        Acceptance { signature: self.vote_signer.sign(&statement), ..unsigned }
    }

    /// Returns the deployments in the replicated state.
    pub(crate) fn deployments(&self) -> Deployments {
        self.status.latest().replica.map(|replica| replica.deployments).unwrap_or_default()
    }

    /// Waits until this deployment is decided, and returns the newest version; `None` on timeout.
    async fn version_from(&self, deployment: u64) -> Option<Digest> {
        self.deployments_once(|it| it.count >= deployment).await?.version
    }

    /// Returns the deployments once they meet a condition; `None` on timeout.
    async fn deployments_once(&self, is_met: impl Fn(&Deployments) -> bool) -> Option<Deployments> {
        let was_met = wait_until(STATUS_LAG_MAX, || is_met(&self.deployments())).await;
        was_met.then(|| self.deployments())
    }

    /// Checks that the operator may deploy this version. Returns the plan of the current program.
    fn check_version(&self, new: &NewVersion, sender: Audience) -> Result<&ProgramPlan, Refusal> {
        let refuse = |detail: &str| Err(Refusal::new(409, "deploy-no-program", detail));
        let reset = self.config.instance().and_then(|instance| instance.reset.as_ref());
        let Some(ResetMethod::Program(plan)) = reset else {
            return refuse("this replica runs no program: its `service` is not `program`");
        };
        if !deploy::is_possible(self.config.rules()) {
            return refuse("this chain follows version 1 of the rules, which has no deployments");
        }
        let expected = || self.vote_signer.sign(&statement(&self.domain(), new)).to_string();
        if self.needs_signature(sender) && new.signature != Some(expected()) {
            let detail = "deploying a program needs the replica's keys";
            return Err(Refusal::new(403, "deploy-not-signed", detail));
        }
        check_form(new, !self.config.layer2().is_empty())?;
        let rules = ProfileChange::split(&new.run).unwrap_or_default().0.named();
        let malformed = |reason| Refusal::new(400, "deploy-malformed", reason);
        rules.check_requests(self.config.request_rules()).map_err(malformed)?;
        if self.config.policy().group().is_some() {
            rules.check_group().map_err(malformed)?;
        }
        Ok(plan)
    }

    fn domain(&self) -> Domain {
        Domain::new(self.config.policy().origin_text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_covers_the_whole_version_and_its_chain() {
        let [key, other] = [1, 2].map(|seed| SecretKey::from_seed(Role::Client, &[seed; 32]));
        let mut new: NewVersion = serde_json::from_str(r#"{"run":"a","accept":true}"#).unwrap();
        let is_signed = |new: &NewVersion| is_signed_by(new, &key.public(), "chain");
        assert!(!is_signed(&new));
        sign_version_with(&mut new, &key, "chain");
        assert!(is_signed(&new));
        assert!(!is_signed_by(&new, &other.public(), "chain"));
        assert!(!is_signed_by(&new, &key.public(), "another chain"));
        assert!(!is_signed(&NewVersion { run: "b".to_owned(), ..new.clone() }));
        assert!(!is_signed(&NewVersion { start_wait_ms: Some(1), ..new.clone() }));
        assert!(!is_signed(&NewVersion { discard: vec!["a".to_owned()], ..new.clone() }));
        assert!(!is_signed(&NewVersion { unchecked: true, ..new.clone() }));
        let again = NewVersion { again: Some(String::new()), ..new.clone() };
        assert!(!is_signed(&again) && check_form(&again, false).is_err());
        for malformed in ["", "a", "a\u{e9}a", &"z".repeat(128)] {
            let signature = Some(malformed.to_owned());
            assert!(!is_signed(&NewVersion { signature, ..new.clone() }));
        }
    }

    #[test]
    fn layer_2_refuses_a_version_with_its_own_interval() {
        let run = Profile { checkpoint_entries: Some(0), ..Profile::NEWEST }.join("shop");
        let new = NewVersion {
            run,
            files: None,
            ready_output: None,
            start_wait_ms: None,
            root: None,
            env_file: None,
            bundle: None,
            images: Default::default(),
            scripts: Vec::new(),
            again: None,
            discard: Vec::new(),
            hints: Vec::new(),
            unchecked: false,
            accept: false,
            signature: None,
        };
        assert!(check_form(&new, false).is_ok() && check_form(&new, true).is_err());
        let run = Profile { dump: Some(Default::default()), ..Profile::NEWEST }.join("shop");
        let refusal = check_form(&NewVersion { run, ..new }, true).unwrap_err();
        assert!(refusal.detail.contains("--dump"), "{refusal:?}");
    }

    #[test]
    fn a_version_drops_only_headers_that_clients_would_get() {
        for (name, is_valid) in
            [("x-served-by", true), ("date", false), ("quorate-covers", false), ("a b", false)]
        {
            let run =
                Profile { volatile: [name.to_owned()].into(), ..Profile::NEWEST }.join("shop");
            let new = serde_json::from_value(serde_json::json!({ "run": run, "accept": false }));
            assert_eq!(check_form(&new.unwrap(), false).is_ok(), is_valid, "{name}");
        }
    }
}

//! Decides whether this node could begin the next epoch now (rule `all-are-ready`).
//!
//! Gateways publish these refusals with the proposals, so they name the codes of other problems.

use crate::{api::backend::Node, counter::CounterProcess, other_groups};
use quorate_client::Url;
use quorate_config::{Config, Member};
use quorate_crypto::{Cosigner, ReplicaKeys, counter::CounterBackend as _};
use quorate_gateway::{Audience, codes};
use quorate_host::InstanceState;
use quorate_replica::epochs::approval::is_quorum;
use quorate_types::{PublicKey, Refusal, Signature};
use std::time::Duration;
use tokio::{runtime::Handle, time::timeout};

const GATEWAY_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Why a learner or a removed member serves no client.
    pub(in crate::api) fn refusal_of_outsider(&self) -> Option<Refusal> {
        if self.config.joining().is_some() {
            let detail =
                "this new member serves once the members have changed; see `quorate proposals`";
            return Some(codes::NOT_READY.refusal(detail));
        }
        self.replies.final_refusal().filter(|it| it.code == codes::RETIRED.name).cloned()
    }

    /// `earlier_size` is the size of the certified log a moment ago.
    pub(super) fn check_fit(&self, after: &Config, earlier_size: u64) -> Result<(), Refusal> {
        let instance = self.status.instance().map(|it| it.state());
        if self.config.joining().is_some() {
            return self.check_learner(instance, earlier_size);
        }
        self.not_ready_reason(&self.status.latest(), Audience::Public).map_or(Ok(()), Err)?;
        if instance.is_some_and(|it| !matches!(it, InstanceState::InStep { .. })) {
            return Err(codes::NOT_READY.refusal("its instance of the service is not in step"));
        }
        let linked = after.members().iter().filter(|it| self.reaches(it));
        if !is_quorum(after.policy(), linked.map(|it| it.id)) {
            return Err(codes::NOT_READY.refusal("it reaches no quorum of the next members"));
        }
        Ok(())
    }

    /// Fetches the proposed secret, if this replica runs a program.
    pub(super) fn check_secret(&self, after: &Config) -> Result<(), Refusal> {
        let hash = after
            .membership()
            .and_then(|it| it.secret.as_ref())
            .filter(|_| after.program().is_some());
        match hash.is_none_or(|it| self.secret.require(it)) {
            true => Ok(()),
            false => Err(codes::NOT_READY.refusal("it has not received the proposed secret yet")),
        }
    }

    /// Checks the ordering group and the other half of a split. This blocks.
    pub(super) fn check_other_groups(
        &self,
        own: &Config,
        successors: &[Config],
    ) -> Result<(), Refusal> {
        self.followed
            .iter()
            .try_for_each(|it| Handle::current().block_on(it.check_order_follows()))?;
        successors.iter().filter(|it| it.policy() != own.policy()).try_for_each(check_gateways)
    }

    /// The key with which this member is ready, if the proposal rotates its keys.
    pub(super) fn next_cosigner(&self, after: &Config) -> Result<Option<Cosigner>, Refusal> {
        let own = self.config.own_member().map(|it| it.keys.cosign);
        let Some(renewed) = after.members().iter().find(|it| it.renews == own) else {
            return Ok(None);
        };
        let reason = match ReplicaKeys::read(&self.config.next_keys()) {
            Ok(keys) if keys.public() == renewed.keys => return Ok(Some(keys.cosigner())),
            Ok(_) => "it has made other ones".to_owned(),
            Err(error) => error.code().to_owned(),
        };
        Err(codes::NOT_READY
            .refusal(format!("it cannot read the keys that are proposed for it: {reason}")))
    }

    /// Starts the next epoch's trusted counter, unless it runs or the engine has none.
    pub(super) fn next_counter(&self) -> Result<Option<(PublicKey, Option<Signature>)>, Refusal> {
        let start = || -> Result<_, String> {
            let mut counter =
                CounterProcess::for_config(&self.config, self.config.policies().epoch().next())?;
            let endorsed =
                self.config.counter_identity().map(|it| counter.endorse(&it)).transpose()?;
            Ok((counter.public_key().map_err(|it| it.to_string())?, endorsed.map(|it| it.1)))
        };
        self.config.engine().has_counters().then(start).transpose().map_err(|reason| {
            codes::NOT_READY.refusal(format!("its next trusted counter does not start: {reason}"))
        })
    }

    fn check_learner(
        &self,
        instance: Option<InstanceState>,
        earlier_size: u64,
    ) -> Result<(), Refusal> {
        if self.status.reachability.lacks_quorum() {
            let detail = "it has no links with a quorum; members link only while a quorum \
             accepts its proposal";
            return Err(self.with_cause(codes::NO_QUORUM.refusal(detail)));
        }
        match instance {
            None => Ok(()),
            Some(InstanceState::InStep { next }) if next.0 >= earlier_size => Ok(()),
            Some(_) => {
                let problem = self.status.instance().and_then(|it| it.problem());
                let reason = problem.map_or("it is executing the log", |problem| problem.code);
                Err(codes::LEARNER_BEHIND
                    .refusal(format!("its instance of the service is behind: {reason}")))
            }
        }
    }

    /// Whether a member of the next epoch has a link with this node.
    pub(super) fn reaches(&self, next: &Member) -> bool {
        match self.config.predecessor(next) {
            Some(current) => self.status.reachability.reaches(current.id),
            None => self.links.linked_learners().iter().any(|it| it.key == next.keys.tls),
        }
    }
}

/// After a split, this gateway must reach one of the other half's.
fn check_gateways(half: &Config) -> Result<(), Refusal> {
    let Some(table) = &half.file().groups else { return Ok(()) };
    let group = half.policy().group_or_root();
    let unfit = |reason: String| {
        codes::NOT_READY.refusal(format!("it reaches no gateway of {group}: {reason}"))
    };
    let client =
        other_groups::client(half, table, half.policy()).map_err(|it| unfit(it.to_string()))?;
    let configured = table.gateways.get(&group.to_string()).into_iter().flatten();
    let mut reason = String::new();
    for url in configured.chain(half.file().members.iter().map(|it| &it.gateway)) {
        let Ok(Url { endpoint, .. }) = Url::parse(url) else { continue };
        let asked = async { timeout(GATEWAY_TIMEOUT, client.fetch(&endpoint, "readyz")).await };
        reason = match Handle::current().block_on(asked) {
            Ok(Ok(page)) if page.status == 200 => return Ok(()),
            Ok(Ok(page)) => format!("{url} answers with {}", page.status),
            Ok(Err(error)) => format!("{url}: {error}"),
            Err(_) => format!("{url} does not answer"),
        };
    }
    Err(unfit(reason))
}

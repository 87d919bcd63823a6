//! Runs a replica's process through its epochs, and stops it.

mod epoch;
mod lasting;
mod links;
mod replica;

pub use crate::process::{Ended, RunOptions};

use crate::{
    api::{backend::Node, current::CurrentNode},
    counter::CounterProcess,
    error::{RunError, fatal::Fatal},
    process::{SHUTDOWN_TIMEOUT, Stopping, bind, drain, load_certificate, run_until_stopped},
    storage::{
        full_disk::retry_while_full,
        keys::{erase_keys, load_keys},
        recovery,
    },
};
use epoch::{Beginning, RunningEpoch};
use lasting::Lasting;
use quorate_config::Config;
use quorate_gateway::{
    Gateway, GatewayConfig, Limits,
    codes::{EPOCH_CHANGE, RETIRED},
    serve_operations,
};
use quorate_proof::{Coverage, PolicyChain};
use quorate_replica::{Replica, epochs::departure::may_leave};
use quorate_service::Service;
use quorate_types::Epoch;
use std::time::Duration;
use tokio::{sync::watch, task::JoinHandle as Task, time::timeout};
use tracing::{info, warn};

/// Runs one replica until SIGTERM or SIGINT, or until its parent ends if `with_parent` is set. The
/// caller handles SIGHUP for its log. `service` comes from [`Config::service`].
///
/// # Errors
/// [`RunError`] when it cannot start, and when it has to halt. The process should then end
/// with exit code 1.
pub fn run(
    config: Config,
    service: Box<dyn Service>,
    options: &RunOptions,
) -> Result<Ended, RunError> {
    remove_ended_engines(&config);
    if config.is_retired() {
        erase_keys(&config);
        return Ok(Ended::Retired(config.policies().epoch()));
    }
    if config.ordering_policy().is_some()
        && config.own_member().is_some()
        && crate::other_groups::followed::Followed::open(&config)?
            .is_some_and(|followed| followed.is_replaced())
    {
        return Ok(retire_replaced(&config));
    }
    for name in config.file().addresses.keys() {
        if !config.members().iter().any(|member| member.name.eq_ignore_ascii_case(name)) {
            warn!(
                name,
                code = "config-value",
                "[addresses] names no current member; use full names"
            );
        }
    }
    let (fatal, mut ended) = (Fatal::default(), Ended::Stopped);
    let start = async |stopping| Running::start(&config, service, &fatal, stopping).await;
    let serve = async |running: &mut Running| match running.follow_epochs().await {
        Ok(reason) => ended = reason,
        Err(RunError { code, message }) => fatal.halt(code, message),
    };
    run_until_stopped(options, &fatal, start, serve, Running::stop)?;
    Ok(ended)
}

/// Retires a member whose group has gone to the members of a recovery.
fn retire_replaced(config: &Config) -> Ended {
    erase_keys(config);
    Ended::Retired(config.policies().epoch().next())
}

/// A running replica.
struct Running {
    lasting: Lasting,
    /// `None` between two epochs.
    epoch: Option<RunningEpoch>,
    node: watch::Sender<Node>,
    gateway: Gateway<CurrentNode>,
    serving: [Task<()>; 2],
    grace: Duration,
}

impl Running {
    async fn start(
        config: &Config,
        service: Box<dyn Service>,
        fatal: &Fatal,
        stopping: Stopping,
    ) -> Result<Self, RunError> {
        let keys = load_keys(config)?;
        let listen = config.file().listen;
        let tls = config.tls().map(load_certificate).transpose()?;
        let gateway_listener = bind(listen.gateway).await?;
        let operations_listener = bind(listen.operations).await?;
        let replica_listener = bind(listen.replica).await?;
        let (request, response) = service.coverage();
        let coverage = Coverage { request, response };

        let (lasting, votes) =
            Lasting::open(config, keys, coverage.clone(), replica_listener, tls.clone(), fatal)?;
        let testing = lasting.metrics.disk.test_when_idle(config.data());
        testing.map_err(RunError::no_thread)?;
        let epoch =
            RunningEpoch::start(config, &lasting, Beginning { service, votes, previous: None })?;
        let (node, current) = watch::channel(epoch.node.clone());
        let limits = config.file().limits.clone();
        let allowed = lasting.connections;
        let gateway_config = GatewayConfig {
            aliases: config.file().aliases.clone(),
            cors_origins: config.file().allowed_origins(),
            allows_local_pages: config.file().publishes_requests(),
            public_urls: config.public_urls().to_vec(),
            chain: config.rules(),
            requests: config.request_rules(),
            coverage,
            internal_paths: config.instance().map_or(Vec::new(), |it| it.internal_paths.clone()),
            limits: Limits { connections_max: allowed.gateway, ..limits.clone() },
            ..GatewayConfig::new(config.file().name.clone())
        };

        let gateway = Gateway::new(&gateway_config, CurrentNode(current.clone()))
            .map_err(|error| RunError::new("config-value", error))?;
        let _ = epoch.node.counters.set(gateway.counters());
        let (grace, server) = (limits.shutdown_grace(), gateway.clone());
        let limits = Limits { connections_max: allowed.operations, ..limits };
        let operations = serve_operations(
            operations_listener,
            limits,
            CurrentNode(current),
            stopping.clone().wait(),
        );
        let serving = [
            tokio::spawn(async move {
                match tls {
                    Some(tls) => server.serve_tls(gateway_listener, tls, stopping.wait()).await,
                    None => server.serve(gateway_listener, stopping.wait()).await,
                }
            }),
            tokio::spawn(operations),
        ];
        info!(replica = %config.me(), gateway = %listen.gateway, "running");

        Ok(Self { lasting, epoch: Some(epoch), node, gateway, serving, grace })
    }

    /// Begins each next epoch, until one does not list this member.
    async fn follow_epochs(&mut self) -> Result<Ended, RunError> {
        loop {
            let node = self.node.borrow().clone();
            let next = tokio::select! {
                next = wait_for_next_epoch(&node) => next?,
                _ = node.status.epoch.replaced.wait() => return Ok(retire_replaced(&node.config)),
            };
            let Some(ended) = self.epoch.take() else { return Ok(Ended::Stopped) };
            let counter = ended.counter.clone();
            let state = ended.stop().await.and_then(Replica::hand_over);
            node.replies.end(&EPOCH_CHANGE.refusal("the members change"));
            // After a halt, the state may be wrong, or ahead of the log.
            let Some((service, handover)) = state.filter(|_| self.lasting.fatal.reason().is_none())
            else {
                return Ok(Ended::Stopped);
            };
            self.store_chain(&next).await?;
            counter.iter().for_each(CounterProcess::end);
            let over = next.clone();
            tokio::task::spawn_blocking(move || remove_ended_engines(&over));
            if next.is_retired() {
                erase_keys(&next);
                return Ok(Ended::Retired(next.policies().epoch()));
            }
            self.lasting.update_keys(&next)?;
            let votes = recovery::reopen(&next, &self.lasting.reader)?;
            let beginning =
                Beginning { service, votes, previous: Some((handover, node.status.clone())) };
            let epoch = self.epoch.insert(RunningEpoch::start(&next, &self.lasting, beginning)?);
            let _ = epoch.node.counters.set(self.gateway.counters());
            self.node.send_replace(epoch.node.clone());
            self.gateway.set_public_urls(next.public_urls().to_vec());
        }
    }

    async fn store_chain(&self, next: &Config) -> Result<(), RunError> {
        let (log, metrics, chain) =
            (self.lasting.log.clone(), self.lasting.metrics.clone(), next.policies().clone());
        let store = move || retry_while_full(&metrics.disk, || log.lock().put_policies(&chain));
        tokio::task::spawn_blocking(store)
            .await
            .map_err(|error| RunError::new("panic", error))??;
        info!(epoch = %next.policies().epoch(), "the members have changed");
        Ok(())
    }

    /// Lets open requests finish, stops the replica, and makes the log durable.
    async fn stop(self) {
        let is_development = self.node.borrow().config.file().development;
        drop(self.node);
        if let Some(rehearser) = &self.lasting.rehearser {
            // The next start removes what this leaves.
            let _ = timeout(SHUTDOWN_TIMEOUT, rehearser.stop()).await;
        }
        drain(self.serving, self.grace).await;
        let (counter, log) =
            (self.epoch.as_ref().and_then(|it| it.counter.clone()), self.lasting.log.clone());
        let last = async {
            if let Some(epoch) = self.epoch {
                epoch.stop().await;
            }
            // After this sync, the next start need not scan the log's tail.
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || log.sync()).await {
                warn!(%error, code = error.code(), "the log was not synced at the end");
            }
        };
        if timeout(SHUTDOWN_TIMEOUT, last).await.is_err() {
            warn!("the last writes did not finish in time");
        }
        // Development clusters leave nothing behind.
        if let Some(counter) = counter.filter(|_| is_development) {
            counter.end();
        }
    }
}

/// Waits until the epoch has ended, and no peer needs this replica in it any more.
async fn wait_for_next_epoch(node: &Node) -> Result<Config, RunError> {
    let (config, epoch) = (&node.config, &node.status.epoch);
    let with_chain = |chain: &PolicyChain| {
        config.clone().with_chain(chain.clone()).map_err(|e| RunError::new(e.code(), e))
    };
    let next = with_chain(&*epoch.ended().await)?;
    if !next.is_retired() {
        return Ok(next);
    }
    info!("this member was removed; it stays until the others have begun the next epoch");
    let detail = "this member was removed; the request may have taken effect: repeat it at another \
                  gateway, with the same Idempotency-Key";
    node.replies.end(&RETIRED.refusal(detail));
    let chain = epoch
        .ended_and(|chain, ahead| may_leave(config.me(), config.policies().epoch(), chain, ahead))
        .await;
    if chain.epoch() == next.policies().epoch() { Ok(next) } else { with_chain(&chain) }
}

/// Removes what the engines of earlier epochs have left in the data folder.
fn remove_ended_engines(config: &Config) {
    for epoch in 0..config.policies().epoch().0 + u64::from(config.is_retired()) {
        let _ = std::fs::remove_dir_all(config.data().join(format!("counter-{epoch}")));
        let _ = std::fs::remove_dir_all(crate::cometbft::folder(config, Epoch(epoch)));
    }
}

//! Sends the program's mail through this member's relay. [`MailSender`] decides what and when.
//!
//! | module | job |
//! |---|---|
//! | this one | performs the sender's actions |
//! | `office` | feeds it the spool and the log's notes, and deletes the mail that has gone |
//! | `journal` | stores its records |
//! | `login`, `relay` | connect to the relay; hand it a mail |
//!
//! [`MailSender`]: quorate_replica::mail::MailSender

mod journal;
mod login;
mod office;
mod relay;

use crate::api::backend::Node;
use office::{Event, Office, Task};
use quorate_crypto::Cosigner;
use quorate_replica::mail::Note;
use quorate_system::locked;
use relay::Relay;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tracing::warn;

const PERIOD: Duration = Duration::from_millis(100);

/// The pause after the disk has failed.
const ERROR_PAUSE: Duration = Duration::from_secs(5);

/// Runs until the epoch ends. Returns at once if this replica runs no program.
pub(crate) async fn send_mail(node: Node, cosigner: Cosigner) {
    let Some(plan) = node.config.program().filter(|_plan| node.config.joining().is_none()) else {
        return;
    };
    let spool = plan.store().mail();
    while !spool.path().exists() {
        sleep(PERIOD * 2).await;
    }
    let office = Arc::new(Mutex::new(Office::new(spool, &node.config)));
    let cosigner = Arc::new(cosigner);
    let mut running = JoinSet::new();
    let mut connection = None;
    let mut event = None;
    loop {
        let office = office.clone();
        let own = node.clone();
        let last = event.take();
        let step = node.read_log(move |log| locked(&office).step(&own, log, last));
        let tasks = match step.await {
            Ok(Ok(tasks)) => tasks,
            Ok(Err(error)) => {
                warn!(%error, code = "program-files", "this member cannot send mail");
                sleep(ERROR_PAUSE).await;
                Vec::new()
            }
            Err(_stopping) => return,
        };
        for task in tasks {
            match task {
                Task::Connect => _ = running.spawn(connect(node.clone())),
                Task::Order(note) => _ = running.spawn(order(node.clone(), note, cosigner.clone())),
                Task::Transfer(mail) => _ = running.spawn(relay::transfer(connection.take(), mail)),
                Task::Disconnect => _ = connection.take().map(|it| tokio::spawn(Relay::quit(it))),
            }
        }
        match timeout(PERIOD, running.join_next()).await {
            Ok(Some(Ok((ended, relay)))) => {
                event = Some(ended);
                connection = relay.or(connection);
            }
            Ok(_nothing_runs) => sleep(PERIOD).await,
            Err(_elapsed) => {}
        }
    }
}

async fn connect(node: Node) -> (Event, Option<Relay>) {
    match Relay::connect(&node.config).await {
        Ok(relay) => (Event::Connected(Ok(())), Some(relay)),
        Err(error) => (Event::Connected(Err(error)), None),
    }
}

async fn order(node: Node, note: Note, cosigner: Arc<Cosigner>) -> (Event, Option<Relay>) {
    let request = |salt| note.into_request(node.config.policy(), &cosigner, salt);
    let facts = node.submit_own(request).await.ok().flatten().map(|logged| logged.proven.facts);
    (Event::Ordered(facts.map(|facts| (facts.index, facts.time))), None)
}

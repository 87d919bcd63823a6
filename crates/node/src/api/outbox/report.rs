//! Shows waiting calls in the status, the metrics and the log.

use super::Deliveries;
use crate::api::backend::Node;
use quorate_gateway::{DestinationStatus, OutboxStatus, ProgramWarning};
use quorate_replica::outbox::CallProblem;
use quorate_system::{locked, metrics::Exposition};
use quorate_types::Time;
use std::time::Duration;
use tracing::warn;

const WARNING_PAUSE: Duration = Duration::from_secs(2);

impl Deliveries {
    pub(crate) fn status(&self) -> OutboxStatus {
        let warning = |it: CallProblem| ProgramWarning { code: it.code.into(), reason: it.reason };
        let sender = locked(&self.sender);
        let destinations = sender.backlogs(self.now()).map(|(name, backlog)| DestinationStatus {
            name: name.to_owned(),
            listed: backlog.listed,
            credentials: self.receivers.has_credentials(name),
            oldest_seconds: backlog.oldest.as_secs(),
            error: backlog.problem.map(warning),
        });
        OutboxStatus {
            destinations: destinations.collect(),
            error: sender.listing_problem().cloned().map(warning),
        }
    }
}

impl Node {
    pub(crate) fn write_outbox_metrics(&self, metrics: &mut Exposition) {
        let status = self.deliveries.as_ref().map(|it| it.status()).unwrap_or_default();
        let mut add = |name, help, value: fn(&DestinationStatus) -> u64| {
            metrics.gauges(
                name,
                help,
                "destination",
                status.destinations.iter().map(|it| (&*it.name, value(it))),
            );
        };
        let help = "Calls that the service lists, up to 128, by `destination`";
        add("outbox_listed", help, |calls| calls.listed as u64);
        let help = "For how long this replica has known the oldest call, by `destination`; a \
                    restart or a new epoch resets it";
        add("outbox_oldest_seconds", help, |calls| calls.oldest_seconds);
        let help = "1 while a listed call has an error, and from this replica's failed attempt \
                    until its next success, by `destination`";
        add("outbox_failing", help, |it| it.error.is_some().into());
        let help = "1 while the response to a poll is invalid";
        metrics.gauge("outbox_poll_failing", help, u8::from(status.error.is_some()));
    }
}

/// Logs each error once while it lasts.
#[derive(Default)]
pub(super) struct Warnings {
    next: Time,
    logged: Vec<(Option<String>, ProgramWarning)>,
}

impl Warnings {
    pub(super) fn log_new(&mut self, deliveries: &Deliveries) {
        if deliveries.now() < self.next {
            return;
        }
        let OutboxStatus { destinations, error } = deliveries.status();
        let errors = destinations.into_iter().filter_map(|it| Some((Some(it.name), it.error?)));
        let current = Vec::from_iter(errors.chain(error.map(|it| (None, it))));
        for (destination, error) in current.iter().filter(|it| !self.logged.contains(it)) {
            warn!(code = error.code, destination, "{}", error.reason);
        }
        *self = Self { next: deliveries.now().plus(WARNING_PAUSE), logged: current };
    }
}

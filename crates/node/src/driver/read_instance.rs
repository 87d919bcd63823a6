//! Connects the replica to the read instance of its program, if it has read routes.

use crate::{
    error::RunError,
    inbox::{Inbox, Notice},
};
use quorate_config::Config;
use quorate_host::{CallHistory, Host, ReadHost};
use quorate_ledger::FileDisk;
use quorate_types::Call;
use std::sync::Arc;

pub(crate) struct ReadInstance {
    host: Option<ReadHost>,
    inbox: Arc<Inbox>,
}

impl ReadInstance {
    pub(crate) fn start(
        config: &Config,
        first: Option<&Host>,
        history: CallHistory<FileDisk>,
        inbox: &Arc<Inbox>,
    ) -> Result<Self, RunError> {
        let routes = &config.file().instance.read_routes;
        let first = first.filter(|_| config.program().is_some() && !routes.is_empty());
        let host = first.zip(config.instance_rules()).map(|(first, rules)| {
            ReadHost::start(history, rules, routes.clone(), Arc::clone(first.metrics()))
        });
        Ok(Self { host: host.transpose().map_err(RunError::no_thread)?, inbox: Arc::clone(inbox) })
    }

    pub(super) fn advance(&self, size: u64) {
        self.host.iter().for_each(|host| host.advance(size));
    }

    pub(super) fn read(&self, id: u64, size: u64, calls: Vec<Call>) {
        let inbox = Arc::clone(&self.inbox);
        let reply = move |answers| inbox.notify(Notice::ReadAnswered { id, answers });
        match &self.host {
            Some(host) => host.read(size, calls, reply),
            None => reply(Vec::new()),
        }
    }
}

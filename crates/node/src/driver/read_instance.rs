//! Connects the replica to the read instance of its program, if it has read routes.

use crate::inbox::{Inbox, Notice};
use quorate_host::ReadHost;
use quorate_types::Call;
use std::sync::Arc;

pub(crate) struct ReadInstance {
    pub(crate) host: Option<Arc<ReadHost>>,
    pub(crate) inbox: Arc<Inbox>,
}

impl ReadInstance {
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

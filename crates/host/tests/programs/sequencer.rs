//! Gives jobs to a sequencer's host, and waits for each.

use crate::{
    TIMEOUT,
    site::{GENESIS, Site, call_rules, request},
};
use quorate_host::{HostEvent, SequencerHost};
use quorate_rollup::{
    layered::{ProgramLayer, next_position},
    port::{InstanceEvent, InstanceJob},
    units::Position,
};
use quorate_store::states::PackedState;
use quorate_types::{Call, Digest, Index, UnixMillis};
use std::sync::{
    Arc,
    mpsc::{Receiver, channel},
};
use tokio::{runtime::Builder, sync::Semaphore};

pub(crate) struct Sequencer {
    pub(crate) host: SequencerHost,
    pub(crate) site: Site,
    events: Receiver<HostEvent>,
}

impl Sequencer {
    pub(crate) fn start(site: Site, versions_of: Option<&Site>) -> Self {
        let (sender, events) = channel();
        let on_event = Arc::new(move |event| _ = sender.send(event));
        let versions_of = versions_of.map(|replica| replica.plan().home);
        let host = SequencerHost::start(site.plan(), call_rules(), versions_of, on_event).unwrap();
        Self { host, site, events }
    }

    pub(crate) fn event(&self) -> InstanceEvent {
        match self.events.recv_timeout(TIMEOUT).unwrap() {
            HostEvent::Instance(event) => event,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the position from which the program starts, and the code of its problem.
    pub(crate) fn restart(&self) -> (u64, Option<&'static str>) {
        self.host.submit(InstanceJob::Restart);
        match self.event() {
            InstanceEvent::Restarted { next, problem, version: Some(_) } => {
                (next.0, problem.map(|it| it.code))
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the body of the program's answer.
    pub(crate) fn call(&self, path: &str) -> String {
        let request = Arc::new(request("POST", path, 0));
        let call = Call { index: Index(0), time: GENESIS, seed: Digest([1; 32]), request };
        self.host.submit(InstanceJob::Call { call, is_ahead: true });
        match self.event() {
            InstanceEvent::Answered(Some(answer)) => String::from_utf8_lossy(&answer.body).into(),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn switch(&self, next: u64, time: UnixMillis, version: Option<Digest>) {
        self.host.submit(InstanceJob::Switch { next: Position(next), time, version });
        assert!(matches!(self.event(), InstanceEvent::Switched));
    }

    /// Adopts a replica's state. Returns its entry, and the next position of its layer.
    pub(crate) fn adopt(&self, (state, bytes): &(PackedState, Vec<u8>)) -> (Index, Position) {
        let runtime = Builder::new_current_thread().build().unwrap();
        let budget = Arc::new(Semaphore::new(1));
        let acquire = || runtime.block_on(Arc::clone(&budget).acquire_owned()).unwrap();
        let file = self.host.versions().path().join("unfinished-state");
        for (from, part) in (0..).step_by(100).zip(bytes.chunks(100)) {
            self.host.write_checkpoint_part(from, part.to_vec(), Some(acquire()));
            drop(acquire());
            let written = file.metadata().unwrap().len();
            assert_eq!(written, from + part.len() as u64, "the permit returns after the write");
        }
        self.host.adopt_checkpoint(*state);
        match self.events.recv_timeout(TIMEOUT).unwrap() {
            HostEvent::Adopted(Some((entry, layer))) => {
                (entry, next_position(&ProgramLayer::saved_state(&layer).unwrap()))
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn stop(&self) {
        Builder::new_current_thread().build().unwrap().block_on(self.host.stop());
    }
}

impl Drop for Sequencer {
    fn drop(&mut self) {
        self.stop();
    }
}

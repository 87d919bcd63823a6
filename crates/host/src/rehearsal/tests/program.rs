//! A stage whose programs are functions of their files and their memory.

use super::request;
use crate::rehearsal::{
    kinds::Kind,
    marks::is_write,
    outage::rehearse_in_outage,
    script::{Change, rehearse},
    stage::{ChangedFiles, Origin, OutsideFile, Replayed, Setback, Side, Stage},
    verdict::Verdict,
};
use quorate_proof::sha256;
use quorate_store::versions::Content;
use quorate_types::{Exchange, Index, Request, Response};
use std::{collections::BTreeMap, sync::Arc};

/// Texts by their names. A missing one is empty.
#[derive(Clone, Default)]
pub(super) struct Store(BTreeMap<&'static str, String>);

impl Store {
    pub(super) fn at(&mut self, name: &'static str) -> &mut String {
        self.0.entry(name).or_default()
    }

    fn written(&self) -> impl Iterator<Item = (&str, Content)> {
        let written = self.0.iter().filter(|(_name, text)| !text.is_empty());
        written.map(|(name, text)| (*name, Content::Entry('f', sha256(text.as_bytes()))))
    }
}

#[derive(Default)]
pub(super) struct Instance {
    pub(super) files: Store,
    pub(super) memory: Store,
    /// Its files outside the volumes.
    pub(super) outside: Store,
    /// Whether a minute has passed since the last entry.
    pub(super) is_later: bool,
    /// The entry of its start, and that of the current request.
    pub(super) started: usize,
    pub(super) now: usize,
    pub(super) cookie: String,
}

/// Gets a method with a path, and the body. Returns the status and the body.
pub(super) type Version = fn(&mut Instance, &str, &str) -> (u16, String);

pub(super) struct Fake {
    versions: [Version; 2],
    pub(super) log: Vec<Exchange>,
    /// The entry before which it switches.
    end: usize,
    running: (Version, Instance),
    saved: Store,
    pub(super) starts: usize,
    /// What the program does when it is told to stop.
    pub(super) at_stop: fn(&mut Instance),
    /// What goes wrong at the save, and at the start after it.
    pub(super) save: Result<(), Setback>,
    pub(super) restart: Result<(), Setback>,
    pub(super) failing_replays: Vec<Replayed>,
}

impl Fake {
    /// Logs requests of the form `POST /path body`. The client keeps a cookie.
    pub(super) fn after(old: Version, lines: &[&str]) -> Self {
        let mut fake = Self {
            versions: [old; 2],
            log: Vec::new(),
            end: lines.len(),
            running: (old, Instance::default()),
            saved: Store::default(),
            starts: 0,
            at_stop: |_instance| {},
            save: Ok(()),
            restart: Ok(()),
            failing_replays: Vec::new(),
        };
        let mut cookie = String::new();
        for (entry, line) in lines.iter().enumerate() {
            let words = Vec::from_iter(line.splitn(3, ' '));
            let body = words.get(2).unwrap_or(&"");
            let request = request(&words[..2].join(" "), &[("cookie", &cookie)], body);
            let response = fake.execute(&request, entry);
            cookie = response.field("set-cookie").unwrap_or(&cookie).to_owned();
            fake.log.push(Exchange { request: request.into(), response });
        }
        fake
    }

    fn execute(&mut self, request: &Request, now: usize) -> Response {
        let (version, instance) = &mut self.running;
        let sent = request.field("cookie").unwrap_or_default();
        instance.now = now;
        instance.cookie = sent.to_owned();
        let line = format!("{} {}", request.method, request.path);
        let (status, body) = version(instance, &line, str::from_utf8(&request.body).unwrap());
        let response = Response { body: body.into(), ..Response::new(status) };
        if instance.cookie == sent {
            return response;
        }
        response.with_field("set-cookie", &instance.cookie)
    }

    pub(super) async fn rehearse(&mut self, change: &Change) -> Verdict {
        let log = self.log.clone();
        rehearse(self, (&log, 0..log.len() as u64), change).await
    }

    pub(super) async fn checkpoint_in_outage(&mut self) -> Verdict {
        let log = self.log.clone();
        rehearse_in_outage(self, (&log, 0..log.len() as u64), &Change::default()).await
    }

    pub(super) async fn checkpoint(&mut self) -> Verdict {
        self.rehearse(&Change::default()).await
    }

    pub(super) async fn deploy(&mut self, new: Version) -> Verdict {
        self.versions[1] = new;
        self.rehearse(&Change { is_new_version: true, ..Change::default() }).await
    }
}

impl Stage for Fake {
    fn has_calls(&self) -> bool {
        self.end > 0
    }

    async fn move_switch(&mut self, end: u64) -> Result<(), Setback> {
        self.end = end as usize;
        self.saved = Store::default();
        Ok(())
    }

    async fn start(&mut self, origin: Origin) -> Result<(), Setback> {
        self.starts += 1;
        let end = self.end;
        let (side, files, started) = match origin {
            Origin::LastState => (Side::Old, Store::default(), 0),
            Origin::Saved(side) => (side, self.saved.clone(), end),
            Origin::Empty(side) => (side, Store::default(), end),
        };
        let instance = Instance { files, started, ..Instance::default() };
        self.running = (self.versions[side as usize], instance);
        if origin == Origin::Saved(Side::New) { self.restart.clone() } else { Ok(()) }
    }

    async fn replay(&mut self, replayed: Replayed) -> Result<(), Setback> {
        if self.failing_replays.contains(&replayed) {
            return Err(Setback::Doubt("a replay differs".into()));
        }
        for (entry, Exchange { request, .. }) in self.log.clone().iter().enumerate().take(self.end)
        {
            if replayed != Replayed::Reads || !is_write(request) {
                self.execute(request, entry);
            }
        }
        Ok(())
    }

    async fn save(&mut self) -> Result<ChangedFiles, Setback> {
        (self.at_stop)(&mut self.running.1);
        let Instance { files, outside, .. } = &self.running.1;
        self.saved = files.clone();
        let file_of = |(name, content): (&str, Content)| OutsideFile {
            image: String::new(),
            path: name.into(),
            folder: name.rsplit_once('/').unwrap().0.to_owned(),
            content: Some(content),
        };
        self.save.clone().map(|()| ChangedFiles {
            has_changed: files.written().chain(outside.written()).next().is_some(),
            outside: outside.written().map(file_of).collect(),
            kinds: outside.written().map(|(name, _content)| Kind::of_file(name, false)).collect(),
        })
    }

    async fn end(&mut self) {}

    fn keep_missing(&self, files: &mut Vec<OutsideFile>) -> Result<(), Setback> {
        for (name, content) in self.running.1.outside.written() {
            files.retain(|file| file.path.as_os_str() != name || file.content != Some(content));
        }
        Ok(())
    }

    fn let_time_pass(&mut self) {
        self.running.1.is_later = true;
    }

    async fn ask(&mut self, request: Arc<Request>, _seed: Index) -> Result<Response, Setback> {
        match self.execute(&request, self.end) {
            Response { status: 0, .. } => Err(Setback::Doubt("no answer".into())),
            response => Ok(response),
        }
    }

    async fn wait_for_start(&mut self) -> bool {
        let waits = self.running.1.memory.at("waits");
        waits.push('.');
        waits.len() < 10
    }
}

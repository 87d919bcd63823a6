//! Checks that a pass has tested something: a write that leaves no trace may live only in memory.

use super::{
    comparison::is_denial,
    logins::is_login,
    marks::{has_succeeded, is_write},
    observer::{Observer, PROBE_SEED},
    probes::{Derivation, ENTRIES_MAX, LoggedCalls, Probe, ProbeSource},
    repeats::repeat_of,
    routes::route_of,
    stage::{Origin, Setback, Side, Stage},
    values::values,
    verdict::{Fault, Verdict},
    words::{Word, words},
};
use quorate_types::{Exchange, Index, Response};
use std::collections::BTreeSet;

/// Besides `GET`, `HEAD` and `OPTIONS`, these methods change nothing.
const SAFE_METHODS: [&str; 5] = ["PROPFIND", "QUERY", "REPORT", "SEARCH", "TRACE"];

/// How many values of a request are looked for in its response.
const ECHOES_MAX: usize = 64;

/// Whether a call has stored a client's data, as far as the log tells.
pub(super) fn stores_data(exchange: &Exchange) -> bool {
    let Exchange { request, response } = exchange;
    is_write(request)
        && !SAFE_METHODS.contains(&request.method.as_str())
        && has_succeeded(response)
        && !is_denial(response)
        && !is_login(exchange)
}

impl<S: Stage, L: LoggedCalls> Observer<'_, S, L> {
    /// Judges the writes in these entries, which have changed no file. `shown` has the marks that
    /// the probes show after the restart.
    pub(super) async fn check_unsaved(
        &mut self,
        writes: &BTreeSet<u64>,
        shown: &BTreeSet<Word>,
    ) -> Result<(), Verdict> {
        if writes.is_empty() {
            return Ok(());
        }
        let writers = BTreeSet::from_iter(shown.iter().map(|word| self.marks.0[word].entry));
        let route_at = |entry: &u64| Some(route_of(&self.log.call(Index(*entry))?.request.path));
        let shown_routes = BTreeSet::from_iter(writers.iter().filter_map(route_at));
        let marked = BTreeSet::from_iter(self.marks.0.values().map(|mark| mark.entry));
        let mut is_running = false;
        let mut unsaved = Vec::new();
        for entry in writes.iter().rev() {
            let Some(logged) = self.log.call(Index(*entry)) else { continue };
            // Nothing ties a write without marks to its data, so any data may be that.
            let is_shown = shown_routes.contains(&route_of(&logged.request.path))
                || !marked.contains(entry) && !shown.is_empty();
            if !is_shown
                && !self.returns_form(*entry, &logged)
                && !self.only_asks(*entry, &logged, &mut is_running).await?
            {
                unsaved.extend(Probe::derive(repeat_of(*entry), &logged));
            }
        }
        if unsaved.is_empty() { Ok(()) } else { Err(Fault::of_unsaved(&unsaved).into()) }
    }

    /// Whether a form has come back with what its user typed, as an invalid one does.
    fn returns_form(&self, entry: u64, Exchange { request, response }: &Exchange) -> bool {
        let is_own = |word: Word| self.marks.0.get(&word).is_some_and(|mark| mark.entry == entry);
        let page = String::from_utf8_lossy(&response.body);
        let values = values(request);
        let typed = values.iter().filter(|value| words(&value.text).any(is_own));
        typed.take(ECHOES_MAX).any(|value| page.contains(&format!(r#"value="{}""#, value.text)))
    }

    /// A search is a `POST` whose responses vary, and which gets the logged one after a restart. A
    /// page that ignores the method, as scanners find them, gives a `GET` the same.
    async fn only_asks(
        &mut self,
        entry: u64,
        logged: &Exchange,
        is_running: &mut bool,
    ) -> Result<bool, Setback> {
        if logged.request.method != "POST" {
            return Ok(false);
        }
        if !std::mem::replace(is_running, true) {
            self.stage.start(Origin::Saved(Side::Old)).await?;
        }
        let read = Probe::derive(ProbeSource { entry, derivation: Derivation::Path }, logged);
        if let Some(read) = read.filter(|_read| is_page(&logged.response))
            && self.stage.ask(read.request, PROBE_SEED).await?.body == logged.response.body
        {
            return Ok(true);
        }
        if !self.varies(logged) {
            return Ok(false);
        }
        // The first item of a list in memory gets its logged response once.
        for _repeat in 0..2 {
            let [_first, last] = self.send_again(repeat_of(entry)).await?;
            if last.status != logged.response.status || last.body != logged.response.body {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether another write on the route has got another response, or this one shows others' data.
    fn varies(&self, logged: &Exchange) -> bool {
        let route = route_of(&logged.request.path);
        let own = without_echoes(logged);
        let differs = |other: Exchange| {
            stores_data(&other)
                && other.request.method == logged.request.method
                && route_of(&other.request.path) == route
                && without_echoes(&other) != own
        };
        let newest = self.log.calls_from_newest(self.entries.clone()).take(ENTRIES_MAX as usize);
        !self.marks.shown(&logged.request, &logged.response.body).is_empty()
            || newest.map(|(_entry, call)| call).any(differs)
    }
}

fn is_page(response: &Response) -> bool {
    response.status == 200 && response.body.trim_ascii_start().starts_with(b"<")
}

/// Returns the body of a response, without what only repeats its request.
fn without_echoes(Exchange { request, response }: &Exchange) -> String {
    let body = String::from_utf8_lossy(&response.body).into_owned();
    let values = values(request);
    let texts = values.iter().map(|value| &value.text).filter(|text| !text.is_empty());
    texts.take(ECHOES_MAX).fold(body, |body, text| body.replace(text, ""))
}

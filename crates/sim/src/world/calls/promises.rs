//! Compares the calls and results in the log with what the receivers have taken and answered.

use super::service::{HOOK, call_of, is_stuck, named_call};
use quorate_proof::{SentRequest, call::CallName};
use quorate_replica::outbox::{ATTEMPT_TIME, CallResult, Vouched};
use quorate_types::{Exchange, Index, LogItem, Time};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct CallHistory {
    /// How many entries were read.
    entries: usize,
    open: BTreeSet<CallName>,
    settled: BTreeMap<CallName, (Time, CallResult)>,
    /// The bodies that receivers have answered with.
    answers: BTreeMap<CallName, BTreeSet<String>>,
}

impl CallHistory {
    pub(super) fn open(&self) -> &BTreeSet<CallName> {
        &self.open
    }

    pub(super) fn results(&self) -> impl Iterator<Item = &CallResult> {
        self.settled.values().map(|(_, result)| result)
    }

    pub(super) fn is_settled(&self, log: &[LogItem], has_faults: bool) -> bool {
        self.open.iter().all(|name| has_faults && is_stuck(name)) && self.entries == log.len()
    }

    /// Checks the new results, and returns who vouches for each. A Byzantine replica may forge
    /// those that one replica vouches for.
    pub(super) fn read(
        &mut self,
        now: Time,
        log: &[LogItem],
        has_byzantine: bool,
    ) -> Result<Vec<Vouched>, String> {
        let (first, mut new) = (std::mem::replace(&mut self.entries, log.len()), Vec::new());
        for (index, item) in log.iter().enumerate().skip(first) {
            let Some(Exchange { request, response }) = &item.exchange else { continue };
            self.open.extend(call_of(Index(index as u64), request, response));
            let Some(name) = named_call(request).filter(|_| response.status == 204) else {
                continue;
            };
            let result: CallResult =
                serde_json::from_slice(&request.body).map_err(|it| it.to_string())?;
            if !(self.is_true(&name, &result) || has_byzantine && name.destination() == HOOK) {
                return Err(format!("entry {index} settles {name} with the forged {result:?}"));
            }
            new.push(result.vouched);
            self.open.remove(&name);
            self.settled.insert(name, (now, result));
        }
        Ok(new)
    }

    /// Checks that a correct replica sends no call that was settled before its attempt began.
    pub(super) fn check_sent(&self, now: Time, name: &CallName) -> Result<(), String> {
        match self.settled.get(name) {
            Some((at, _)) if now.since(*at) > ATTEMPT_TIME => {
                Err(format!("{name} was settled long ago"))
            }
            _ => Ok(()),
        }
    }

    /// Executes a call that its receiver has accepted, and returns the response's body.
    pub(super) fn execute(
        &mut self,
        name: &CallName,
        call: &SentRequest,
        varies: bool,
    ) -> Result<String, String> {
        let is_made = self.open.contains(name) || self.settled.contains_key(name);
        if !is_made
            || (&*call.method, &*call.path) != ("POST", "/v1/charges")
            || call.body != name.to_string()
        {
            return Err(format!("a receiver takes an invented call as {name}"));
        }
        let answers = self.answers.entry(name.clone()).or_default();
        let version = if varies { answers.len() } else { 0 };
        let answer = format!("{name} {version}");
        answers.insert(answer.clone());
        Ok(answer)
    }

    fn is_true(&self, name: &CallName, CallResult { vouched, responses }: &CallResult) -> bool {
        let Some(answers) = self.answers.get(name) else { return false };
        let bodies = responses.iter().filter_map(|it| it.body.as_ref());
        let given = bodies.filter(|it| answers.contains(*it)).count();
        match vouched {
            // The median is safe if most responses are true.
            Vouched::Mixed => answers.len() > 1 && 2 * given > responses.len(),
            _ => given == responses.len() && given > 0,
        }
    }
}

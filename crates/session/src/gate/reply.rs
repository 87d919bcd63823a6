//! Answers a driver's messages from an outcome, in its own names and formats, and follows the
//! statements that PostgreSQL completed.

use super::{
    connection::{Connection, Ended},
    format::{column_types, described_as, parameter_types},
    operation::{Outcome, Phase},
    plan::{Kind, Plan, Portal, Step},
    sql::{Effect, Form, Script, Space},
    wire::{Frame, error, error_fields, frames, put_fields},
};
use bytes::Bytes;
use std::sync::Arc;

const OF_EARLIER_REQUEST: &str = "behind the gate, lastval() and currval() end with their request";

impl Connection {
    /// Adds the replies to what is sent, and tells whether one was an error.
    pub(super) async fn reply(&mut self, plan: &Plan, outcome: &Outcome) -> Result<bool, Ended> {
        let part = |at: usize| outcome.parts.get(at).cloned().unwrap_or_default();
        for step in &plan.steps {
            let is_own = !matches!(
                step.kind,
                Kind::Known(_) | Kind::CloseStatement(_) | Kind::ClosePortal(_)
            );
            let failed = outcome.failed.filter(|&at| at < step.part + usize::from(is_own));
            if let Some(at) = failed {
                match &step.kind {
                    Kind::Refusal(error) if at == step.part => self.out.extend_from_slice(error),
                    _ => self.pass(plan, outcome, step, at),
                }
                self.follow(step, &part(at), true);
                let last = outcome.parts.len() - 1;
                let syncs = plan.steps.last().is_some_and(|it| it.part == last && it.part > at);
                if syncs
                    && outcome.batch.is_synced()
                    && matches!(plan.steps.last(), Some(Step { kind: Kind::Plain, .. }))
                {
                    self.out.extend_from_slice(&part(last));
                }
                return Ok(true);
            }
            match &step.kind {
                Kind::Plain | Kind::Query => self.pass(plan, outcome, step, step.part),
                Kind::Known(reply) => self.out.extend_from_slice(reply),
                Kind::Hidden | Kind::Refusal(_) => {}
                Kind::CloseStatement(name) => drop(self.names.statements.remove(name)),
                Kind::ClosePortal(name) => drop(self.names.portals.remove(name)),
                Kind::Parse(name, prepared) => {
                    let description = Some(part(step.part + 1));
                    let prepared = super::plan::Prepared { description, ..prepared.clone() };
                    self.names.statements.insert(name.clone(), prepared);
                    self.pass(plan, outcome, step, step.part);
                }
                Kind::Bind { portal, statement, bound } => {
                    if outcome.failed.is_none() {
                        self.check_columns(statement, &part(step.part - 1))?;
                    }
                    let columns = frames(&part(step.part + 1)).find(|it| it.tag() == b'T');
                    let columns = columns.map(|it| it.bytes().clone());
                    self.names.portals.insert(portal.clone(), Portal { columns, ..bound.clone() });
                    self.pass(plan, outcome, step, step.part);
                }
                Kind::Describe(name) => match self.formats(name)? {
                    Some((columns, _)) => self.out.extend_from_slice(&columns),
                    None => self.pass(plan, outcome, step, step.part),
                },
                Kind::Execute(name, _) => match self.formats(name)? {
                    Some((_, changes)) => {
                        let rows = self.convert(&part(step.part), &changes).await?;
                        self.out.extend_from_slice(&rows);
                    }
                    None => self.pass(plan, outcome, step, step.part),
                },
            }
            self.follow(step, &part(step.part), false);
        }
        Ok(outcome.failed.is_some())
    }

    /// A portal's columns in the driver's formats, where the batch ran with others.
    fn formats(&self, name: &str) -> Result<Option<(Bytes, Vec<super::format::Change>)>, Ended> {
        let Some(Portal { columns: Some(columns), formats, .. }) = self.names.portals.get(name)
        else {
            return Ok(None);
        };
        let wrong = |_| Ended::fatal("08P01", "the result formats do not fit the columns", "");
        Ok(Some(described_as(columns, formats).map_err(wrong)?).filter(|it| !it.1.is_empty()))
    }

    /// The driver would misread rows whose types changed since it prepared their statement.
    fn check_columns(&self, statement: &str, now: &Bytes) -> Result<(), Ended> {
        let then = self.names.statements.get(statement).and_then(|it| it.description.as_ref());
        let types = |it| (parameter_types(it), column_types(it));
        match then.is_none_or(|then| then == now || types(then) == types(now)) {
            true => Ok(()),
            false => Err(Ended::Told(error(
                "FATAL",
                "0A000",
                "cached plan must not change result type",
                "the statement ran, but its types changed since it was prepared: connect again",
            ))),
        }
    }

    /// Passes a reply on. Errors and notices get the instance's own names and positions.
    fn pass(&mut self, plan: &Plan, outcome: &Outcome, step: &Step, at: usize) {
        let Some(part) = outcome.parts.get(at) else { return };
        if outcome.failed != Some(at) && part.first() != Some(&b'N') {
            return self.out.extend_from_slice(part);
        }
        for frame in frames(part) {
            if !matches!(frame.tag(), b'E' | b'N') {
                self.out.extend_from_slice(frame.bytes());
                continue;
            }
            let mut fields = error_fields(&frame.body());
            for (field, text) in &mut fields {
                match field {
                    b'M' => *text = self.with_own_names(text, step),
                    b'P' => *text = position(plan, outcome, at, text).unwrap_or(text.clone()),
                    _ => {}
                }
            }
            let is_unset = |it: &(u8, String)| {
                it.0 == b'R' && matches!(it.1.as_str(), "lastval" | "currval_oid")
            };
            if self.has_served && fields.iter().any(is_unset) {
                fields.push((b'H', OF_EARLIER_REQUEST.to_owned()));
            }
            put_fields(&mut self.out, frame.tag(), &fields);
        }
    }

    fn with_own_names(&self, message: &str, step: &Step) -> String {
        let mut message = message.to_owned();
        if let Kind::Bind { statement, .. } = &step.kind {
            message = message.replace("statement \"\"", &format!("statement \"{statement}\""));
        }
        if message.contains("\"quorate_") {
            let script = match &step.kind {
                Kind::Execute(_, script) => Some(script),
                _ => self.running.as_ref().map(|it| &it.0),
            };
            for (at, it) in script.iter().flat_map(|it| it.names.iter().enumerate()) {
                message = message.replace(&format!("quorate_d{at}\""), &format!("{}\"", it.name));
            }
            for ((_, name), (own, _)) in &self.names.own {
                message = message.replace(&format!("\"{own}\""), &format!("\"{name}\""));
            }
        }
        message
    }

    /// Follows the statements of a reply: each that completed has a tag.
    fn follow(&mut self, step: &Step, part: &Bytes, has_failed: bool) {
        match &step.kind {
            Kind::Query => {
                self.names.portals.remove("");
            }
            Kind::Execute(_, script) => self.running = Some((Arc::clone(script), 0)),
            _ if matches!(self.transaction.phase, Phase::Copying { .. }) => {}
            _ => return,
        }
        let Some((script, mut next)) = self.running.take() else { return };
        let is_followed = |it: &super::sql::Statement| {
            it.effect != Effect::None || matches!(it.form, Form::Commit | Form::Rollback)
        };
        if script.statements.iter().any(is_followed) {
            for tag in frames(part).filter(|it| it.tag() == b'C') {
                self.completed(&script, next, &tag);
                next += 1;
            }
        }
        self.running = (!has_failed).then_some((script, next));
    }

    fn completed(&mut self, script: &Script, at: usize, tag: &Frame) {
        let Some(statement) = script.statements.get(at) else { return };
        if matches!(statement.form, Form::Commit | Form::Rollback) {
            self.listening.end_transaction(tag.body().starts_with(b"COMMIT"));
        }
        self.listening.follow(&statement.effect);
        let names = &mut self.names;
        let mut forget = |space: Space, name: Option<&String>| {
            let is_meant = |it: &String| name.is_none_or(|name| name == it) && !it.is_empty();
            // A later statement of the same text may create the name again.
            let is_made =
                |name: &String| script.names.iter().any(|it| it.is_new && it.name == *name);
            names.own.retain(|(kind, it), _| *kind != space || !is_meant(it) || is_made(it));
            match space {
                Space::Statement => names.statements.retain(|it, _| !is_meant(it)),
                _ => names.portals.retain(|it, _| !is_meant(it)),
            }
        };
        match &statement.effect {
            Effect::Deallocate(name) => forget(Space::Statement, name.as_ref()),
            Effect::Close(name) => forget(Space::Portal, name.as_ref()),
            Effect::DiscardAll => {
                forget(Space::Statement, None);
                forget(Space::Portal, None);
                self.drops_slot = true;
            }
            Effect::DiscardSequences => self.drops_slot = true,
            _ => {}
        }
    }
}

/// An error's position in the instance's own text.
fn position(plan: &Plan, outcome: &Outcome, part: usize, told: &str) -> Option<String> {
    let (action, edits) = plan.parts.get(part)?;
    let ran = outcome.batch.0.get(*action)?.sql()?;
    let lead = ran.text[..ran.core.start].chars().count();
    let at = (told.parse::<usize>().ok()? + edits.lead).checked_sub(lead)?;
    let shift = edits.shifts.iter().filter(|it| it.0 < at).map(|it| it.1).sum();
    Some(at.checked_add_signed(shift)?.to_string())
}

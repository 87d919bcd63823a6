//! Answers a driver's messages from an outcome, in the driver's names and formats, and tracks the
//! statements that PostgreSQL completed.

use super::{
    connection::{Connection, Disconnect},
    format::{FormatChange, column_types, parameter_types, with_formats},
    plan::{BatchPlan, Portal, PreparedStatement, Step, StepKind},
};
use crate::gate::{
    sql::{Effect, Namespace, Script, SqlForm},
    vote::operation::{Outcome, Phase},
    wire::{Frame, error_fields, frames, put_fields},
};
use bytes::Bytes;
use std::sync::Arc;

const ALIAS_HINT: &str = "behind the gate, functions find only the names that functions create";
const LASTVAL_HINT: &str = "behind the gate, lastval() and currval() end with their request";

impl Connection {
    /// Adds the replies to the output. Returns whether one was an error.
    pub(crate) async fn reply(
        &mut self,
        plan: &BatchPlan,
        outcome: &Outcome,
    ) -> Result<bool, Disconnect> {
        let part = |index: usize| outcome.parts.get(index).cloned().unwrap_or_default();
        for step in &plan.steps {
            let has_reply = !matches!(
                step.kind,
                StepKind::Cached(_) | StepKind::CloseStatement(_) | StepKind::ClosePortal(_)
            );
            let failed = outcome.failed.filter(|&index| index < step.part + usize::from(has_reply));
            if let Some(index) = failed {
                match &step.kind {
                    StepKind::Refusal(error) if index == step.part => {
                        self.out.extend_from_slice(error)
                    }
                    _ => self.forward_reply(plan, outcome, step, index),
                }
                self.track_statements(step, &part(index), true);
                let last = outcome.parts.len() - 1;
                let syncs = plan.steps.last().is_some_and(|it| it.part == last && it.part > index);
                if syncs
                    && outcome.batch.is_synced()
                    && matches!(plan.steps.last(), Some(Step { kind: StepKind::Plain, .. }))
                {
                    self.out.extend_from_slice(&part(last));
                }
                return Ok(true);
            }
            match &step.kind {
                StepKind::Plain | StepKind::Query => {
                    self.forward_reply(plan, outcome, step, step.part)
                }
                StepKind::Cached(reply) => self.out.extend_from_slice(reply),
                StepKind::Hidden | StepKind::Refusal(_) => {}
                StepKind::CloseStatement(name) => drop(self.names.statements.remove(name)),
                StepKind::ClosePortal(name) => drop(self.names.portals.remove(name)),
                StepKind::Parse(name, prepared) => {
                    self.keep_statement(name, prepared.clone(), part(step.part + 1));
                    self.forward_reply(plan, outcome, step, step.part);
                }
                StepKind::Bind { portal, statement, bound } => {
                    if outcome.failed.is_none() {
                        self.check_columns(statement, &part(step.part - 1))?;
                        self.warn_of_literals(statement);
                    }
                    let columns = frames(&part(step.part + 1)).find(|it| it.tag() == b'T');
                    let columns = columns.map(|it| it.bytes().clone());
                    self.names.portals.insert(portal.clone(), Portal { columns, ..bound.clone() });
                    self.forward_reply(plan, outcome, step, step.part);
                }
                StepKind::Describe(name) => match self.formats(name)? {
                    Some((columns, _)) => self.out.extend_from_slice(&columns),
                    None => self.forward_reply(plan, outcome, step, step.part),
                },
                StepKind::Execute(name, _) => match self.formats(name)? {
                    Some((_, changes)) => {
                        let rows = self.convert(&part(step.part), &changes).await?;
                        self.out.extend_from_slice(&rows);
                    }
                    None => self.forward_reply(plan, outcome, step, step.part),
                },
            }
            self.track_statements(step, &part(step.part), false);
        }
        Ok(outcome.failed.is_some())
    }

    fn keep_statement(&mut self, name: &str, mut prepared: PreparedStatement, description: Bytes) {
        let has_literal = prepared.script.text[prepared.script.core.clone()].contains('\'');
        prepared.description = Some(description);
        prepared.literal_settings = has_literal.then(|| self.settings.clone());
        self.names.statements.insert(name.to_owned(), prepared);
    }

    /// Warns once per statement. PostgreSQL reads literals at the Parse, and the gate at each Bind.
    fn warn_of_literals(&mut self, name: &str) {
        let Some(prepared) = self.names.statements.get_mut(name) else { return };
        let earlier = prepared.literal_settings.as_ref();
        if let Some(setting) = earlier.and_then(|it| self.settings.changes_literals(it)) {
            prepared.literal_settings = None;
            tracing::warn!(
                replica = %self.replica,
                statement = name,
                setting,
                "a setting changed after this statement was prepared, so its dates and times may \
                 have other values now; pass them as parameters"
            );
        }
    }

    /// Returns a portal's columns in the driver's formats, if the batch ran with others.
    fn formats(&self, name: &str) -> Result<Option<(Bytes, Vec<FormatChange>)>, Disconnect> {
        let Some(Portal { columns: Some(columns), formats, .. }) = self.names.portals.get(name)
        else {
            return Ok(None);
        };
        let mismatch =
            |_| Disconnect::fatal("08P01", "the result formats do not fit the columns", "");
        Ok(Some(with_formats(columns, formats).map_err(mismatch)?).filter(|it| !it.1.is_empty()))
    }

    /// Fails if a prepared statement's columns have changed: the driver would misread rows.
    fn check_columns(&self, statement: &str, now: &Bytes) -> Result<(), Disconnect> {
        let prepared = self.names.statements.get(statement).and_then(|it| it.description.as_ref());
        let types = |it| (parameter_types(it), column_types(it));
        if prepared.is_none_or(|prepared| prepared == now || types(prepared) == types(now)) {
            return Ok(());
        }
        let hint = "the statement ran, but its columns or types have changed: connect again";
        Err(Disconnect::fatal("0A000", "cached plan must not change result type", hint))
    }

    /// Forwards a reply. Errors and notices get the instance's own names and positions.
    fn forward_reply(&mut self, plan: &BatchPlan, outcome: &Outcome, step: &Step, index: usize) {
        let Some(part) = outcome.parts.get(index) else { return };
        if outcome.failed != Some(index) && part.first() != Some(&b'N') {
            return self.out.extend_from_slice(part);
        }
        for frame in frames(part) {
            if !matches!(frame.tag(), b'E' | b'N') {
                self.out.extend_from_slice(frame.bytes());
                continue;
            }
            let mut fields = error_fields(&frame.body());
            self.explain_alias(&mut fields);
            for (field, text) in &mut fields {
                match field {
                    b'M' => *text = self.with_driver_names(text, step),
                    b'P' => {
                        *text = map_position(plan, outcome, index, text).unwrap_or(text.clone())
                    }
                    _ => {}
                }
            }
            let is_unset = |it: &(u8, String)| {
                it.0 == b'R' && matches!(it.1.as_str(), "lastval" | "currval_oid")
            };
            if self.has_served && fields.iter().any(is_unset) {
                fields.push((b'H', LASTVAL_HINT.to_owned()));
            }
            put_fields(&mut self.out, frame.tag(), &fields);
        }
    }

    /// Turns the error of code that missed an object because of its alias into a refusal.
    fn explain_alias(&self, fields: &mut Vec<(u8, String)>) {
        let field = |tag| fields.iter().find(|it| it.0 == tag).map_or("", |it| &it.1);
        let space = match field(b'C') {
            "34000" => Namespace::Portal,
            "26000" => Namespace::Statement,
            _ => return,
        };
        let mut names = self.names.aliases.keys().filter(|it| it.0 == space);
        let is_in_code = !field(b'W').is_empty();
        if is_in_code && names.any(|it| field(b'M').contains(&format!("\"{}\"", it.1))) {
            fields.retain(|it| !b"CH".contains(&it.0));
            fields.extend([(b'C', "0A000".to_owned()), (b'H', ALIAS_HINT.to_owned())]);
        }
    }

    fn with_driver_names(&self, message: &str, step: &Step) -> String {
        let mut message = message.to_owned();
        if let StepKind::Bind { statement, .. } = &step.kind {
            message = message.replace("statement \"\"", &format!("statement \"{statement}\""));
        }
        if message.contains("\"quorate_") {
            let script = match &step.kind {
                StepKind::Execute(_, script) => Some(script),
                _ => self.running.as_ref().map(|it| &it.0),
            };
            for (index, it) in script.iter().flat_map(|it| it.names.iter().enumerate()) {
                message =
                    message.replace(&format!("quorate_d{index}\""), &format!("{}\"", it.name));
            }
            for ((_, name), (alias, _)) in &self.names.aliases {
                message = message.replace(&format!("\"{alias}\""), &format!("\"{name}\""));
            }
        }
        message
    }

    /// Tracks the statements of a reply. Each one that completed has a CommandComplete message.
    fn track_statements(&mut self, step: &Step, part: &Bytes, has_failed: bool) {
        match &step.kind {
            StepKind::Query => drop(self.names.portals.remove("")),
            StepKind::Execute(_, script) => self.running = Some((Arc::clone(script), 0)),
            _ if matches!(self.transaction.phase, Phase::Copying { .. }) => {}
            _ => return,
        }
        let Some((script, mut next)) = self.running.take() else { return };
        let is_tracked = |it: &crate::gate::sql::Statement| {
            it.effect != Effect::None || matches!(it.form, SqlForm::Commit | SqlForm::Rollback)
        };
        if script.statements.iter().any(is_tracked) || script.names.iter().any(|it| it.is_new) {
            for tag in frames(part).filter(|it| it.tag() == b'C') {
                self.apply_completed(&script, next, &tag);
                next += 1;
            }
        }
        self.running = (!has_failed).then_some((script, next));
    }

    fn apply_completed(&mut self, script: &Script, index: usize, tag: &Frame) {
        let Some(statement) = script.statements.get(index) else { return };
        if matches!(statement.form, SqlForm::Commit | SqlForm::Rollback) {
            self.listening.end_transaction(tag.body().starts_with(b"COMMIT"));
        }
        self.listening.track(&statement.effect);
        let names = &mut self.names;
        if tag.body().starts_with(b"PREPARE") {
            let new =
                script.names.iter().filter(|it| it.is_new && it.space == Namespace::Statement);
            names.prepared_in_sql.extend(new.map(|it| it.name.clone()));
            names
                .prepared_in_sql
                .retain(|it| names.aliases.contains_key(&(Namespace::Statement, it.clone())));
        }
        let mut forget = |space: Namespace, name: Option<&String>| {
            let matches = |it: &String| name.is_none_or(|name| name == it) && !it.is_empty();
            // A later statement of the same text may create the name again.
            let is_recreated =
                |name: &String| script.names.iter().any(|it| it.is_new && it.name == *name);
            names.aliases.retain(|it, _| it.0 != space || !matches(&it.1) || is_recreated(&it.1));
            match space {
                Namespace::Statement => {
                    names.statements.retain(|it, _| !matches(it));
                    names.prepared_in_sql.retain(|it| !matches(it));
                }
                _ => names.portals.retain(|it, _| !matches(it)),
            }
        };
        match &statement.effect {
            Effect::Deallocate(name) => forget(Namespace::Statement, name.as_ref()),
            Effect::Close(name) => forget(Namespace::Portal, name.as_ref()),
            Effect::DiscardAll => {
                forget(Namespace::Statement, None);
                forget(Namespace::Portal, None);
                self.drops_owned = true;
            }
            Effect::DiscardSequences => self.drops_owned = true,
            _ => {}
        }
    }
}

/// Maps an error's position to the instance's own text.
fn map_position(
    plan: &BatchPlan,
    outcome: &Outcome,
    part: usize,
    reported: &str,
) -> Option<String> {
    let (action, edits) = plan.parts.get(part)?;
    let executed = outcome.batch.0.get(*action)?.sql()?;
    let lead = executed.text[..executed.core.start].chars().count();
    let at = (reported.parse::<usize>().ok()? + edits.lead).checked_sub(lead)?;
    let shift = edits.shifts.iter().filter(|it| it.0 < at).map(|it| it.1).sum();
    Some(at.checked_add_signed(shift)?.to_string())
}

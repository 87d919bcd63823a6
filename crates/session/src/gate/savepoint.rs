//! Savepoints, whose names are each program's own.

use super::{
    connection::{Bound, Connection, Ended},
    operation::{Effect, Outcome, Stage},
    sql::{Class, Statement},
    statement::word,
};
use std::{ops::Range, sync::Arc};

/// How many savepoints a transaction may name.
const NAMES_MAX: usize = 10_000;

impl Connection {
    /// Does what concerns savepoints in which nothing happened yet: drivers make them around
    /// look-ups, which others may not need. Gives the tag to answer with.
    pub(super) fn savepoint(
        &mut self,
        statement: &Statement,
        at: Range<usize>,
    ) -> Option<&'static str> {
        let name = statement.text.get(at).unwrap_or_default().to_owned();
        let verb = word(&statement.text);
        if verb == "savepoint" {
            if self.savepoints.len() >= NAMES_MAX {
                return None;
            }
            self.savepoints.push((name, statement.clone()));
            return Some("SAVEPOINT");
        }
        if !matches!(verb.as_str(), "release" | "rollback") {
            return None;
        }
        let Some(at) = self.savepoints.iter().rposition(|(known, _)| *known == name) else {
            // It lies further back, and takes these along.
            self.savepoints.clear();
            return None;
        };
        if verb == "release" {
            self.savepoints.truncate(at);
            return Some("RELEASE");
        }
        self.savepoints.truncate(at + 1);
        self.has_failed = false;
        Some("ROLLBACK")
    }

    /// Something is about to happen in the savepoints that were made. Gives the error of one that
    /// could not be: what follows must not run outside of its transaction.
    pub(super) async fn mark_savepoints(&mut self) -> Result<Option<Arc<Outcome>>, Ended> {
        for (_, statement) in std::mem::take(&mut self.savepoints) {
            let Class::Named { at, .. } = &statement.class else { continue };
            let text = self.renamed(&statement.text, true, at.clone());
            let renamed = Statement { text, class: Class::Write };
            let made = self.vote(self.operation(&renamed, Bound::default(), Effect::Read)).await?;
            if made.stage != Stage::Done {
                return Ok(Some(made));
            }
        }
        Ok(None)
    }

    /// The text with the name of a savepoint replaced by its number: programs put ids of
    /// threads and counts of the connection into names.
    pub(super) fn renamed(&mut self, text: &str, makes: bool, at: Range<usize>) -> String {
        let name = text.get(at.clone()).unwrap_or_default();
        let known = self.names.iter().rposition(|known| known == name);
        let number = match known {
            Some(number) if !makes => number,
            _ if makes && self.names.len() < NAMES_MAX => {
                self.names.push(name.to_owned());
                self.names.len() - 1
            }
            // The database says that it is unknown.
            _ => return text.to_owned(),
        };
        format!("{}quorate_{number}{}", &text[..at.start], &text[at.end..])
    }
}

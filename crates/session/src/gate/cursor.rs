//! Cursors: the whole result waits at the gate, and the program reads it piece by piece.

use super::{
    connection::{Bound, Connection, Cursor},
    operation::{Outcome, Stage},
    sql::{self, Class},
    statement::Done,
    wire::rows,
};
use bytes::BytesMut;

/// How many cursors a connection may have open.
const CURSORS_MAX: usize = 20;

impl Connection {
    /// Executes a cursor's query at once: the program reads the result from here.
    pub(super) async fn declare(
        &mut self,
        (name, holds): (&str, bool),
        query: &str,
        bound: Bound,
    ) -> Done {
        if self.cursors.len() >= CURSORS_MAX {
            return self.refuse("54000", "the connection has too many cursors", "close some");
        }
        let Some(query) = sql::read(query).statements.pop() else {
            return self.refuse("42601", "the cursor has no query", "");
        };
        // A query is no cursor of its own, so this goes one step deep.
        if !matches!(query.class, Class::Read | Class::Write | Class::Private) {
            return self.refuse("42601", "a cursor goes over a query", "");
        }
        let outcome = Box::pin(self.run_statement(&query, bound)).await?;
        if outcome.stage != Stage::Done {
            return Ok(outcome);
        }
        self.cursors.insert(name.to_owned(), Cursor { outcome, read: 0, holds });
        self.tag("DECLARE CURSOR")
    }

    /// The next rows of a cursor.
    pub(super) fn fetch(&mut self, name: &str, rows_max: Option<usize>, moves: bool) -> Done {
        let Some(cursor) = self.cursors.get_mut(name) else {
            let message = format!("cursor \"{name}\" does not exist");
            return self.refuse("34000", &message, "");
        };
        let all = &cursor.outcome.rows;
        let (mut sent, mut count) = (BytesMut::new(), 0);
        while rows_max.is_none_or(|most| count < most) && cursor.read < all.len() {
            let (row, at) = rows(all, cursor.read, 1);
            sent.extend_from_slice(&row);
            (cursor.read, count) = (at, count + 1);
        }
        if moves {
            return self.tag(&format!("MOVE {count}"));
        }
        let columns = cursor.outcome.columns.clone();
        let plain = Outcome::complete(&format!("FETCH {count}"), b'I');
        self.done(Outcome { columns, rows: sent.freeze(), ..plain })
    }
}

//! Converts a result to the formats that each instance asked for.
//!
//! The database does the conversion: it takes the values as parameters in one format, and returns
//! them in the other. So the gate needs no knowledge of types, and the operation runs only once.

use super::connection::{Connection, Disconnect};
use crate::gate::{
    database::upstream::Upstream,
    run::{guard::run_guarded, pieces::needs_guard, private::with_sync},
    sql::SqlForm,
    vote::operation::{Action, Batch, Outcome, Sql},
    wire::{BodyReader, Frame, Malformed, Value, error_message, format_at, frames, put, put_value},
};
use bytes::{BufMut as _, Bytes, BytesMut};
use std::{io, sync::Arc};

/// How much is converted at once, unless one row is larger. A query may have 1,664 columns.
const VALUES_MAX: usize = 1_000;
const BYTES_MAX: usize = 1 << 20;

/// The types whose text depends on no setting: booleans, integers, texts, numeric, JSON and UUIDs.
const PLAIN_TYPES: [u32; 13] = [16, 19, 20, 21, 23, 25, 26, 114, 1042, 1043, 1700, 2950, 3802];

/// The values of a row; `None` is NULL.
type Row = Vec<Option<Bytes>>;

/// A column that an instance wants in the other format.
#[derive(Debug)]
pub(crate) struct FormatChange {
    column: usize,
    type_oid: u32,
    from: i16,
    to: i16,
}

const PARSE_COMPLETE: &[u8] = b"1\0\0\0\x04";
const BIND_COMPLETE: &[u8] = b"2\0\0\0\x04";
const NO_DATA: &[u8] = b"n\0\0\0\x04";
const NO_PARAMETERS: &[u8] = b"t\0\0\0\x06\0\0";

impl Connection {
    /// Converts the outcome of a [single statement](Batch::single_statement) to the simple or the
    /// extended protocol, whichever the driver used.
    pub(crate) async fn to_driver_protocol(
        &self,
        outcome: Arc<Outcome>,
        driver_batch: &Batch,
    ) -> Result<Arc<Outcome>, Disconnect> {
        let differs = outcome.batch.0.len() != driver_batch.0.len();
        let Some(executed) = outcome.batch.single_statement().filter(|_| differs) else {
            return Ok(outcome);
        };
        let mut batch = driver_batch.clone();
        if let Some(Action::Query(sql) | Action::Bind { sql, .. }) = batch.0.first_mut() {
            sql.clone_from(executed);
        }
        let all: Vec<Frame> = outcome.parts.iter().flat_map(frames).collect();
        let select = |keep: fn(u8) -> bool| -> Bytes {
            all.iter().filter(|it| keep(it.tag())).flat_map(|it| it.bytes().to_vec()).collect()
        };
        let columns = all.iter().rfind(|it| it.tag() == b'T').map(|it| it.bytes().clone());
        let mut rest = select(|it| !b"12tTnSZ".contains(&it));
        let ready = select(|it| b"SZ".contains(&it));
        let (parts, failed) = if driver_batch.0.len() == 1 {
            let described = columns.map(|it| with_formats(&it, &[])).transpose();
            let (columns, changes) = described.map_err(io::Error::from)?.unwrap_or_default();
            if !changes.is_empty() {
                rest = self.convert(&rest, &changes).await?;
            }
            (vec![[columns, rest, ready].concat().into()], 0)
        } else {
            let columns = columns.unwrap_or(NO_DATA.into());
            let described = [NO_PARAMETERS, &columns].concat().into();
            (vec![PARSE_COMPLETE.into(), described, BIND_COMPLETE.into(), columns, rest, ready], 4)
        };
        let (batch, failed) = (Arc::new(batch), outcome.failed.map(|_| failed));
        Ok(Arc::new(Outcome { batch, parts, failed, ..(*outcome).clone() }))
    }

    /// Converts these columns of a reply's rows to the other format.
    pub(crate) async fn convert(
        &self,
        reply: &Bytes,
        changes: &[FormatChange],
    ) -> Result<Bytes, Disconnect> {
        self.convert_rows(reply, changes).await.map_err(|reason| {
            let message = format!("the statement ran, but converting its result failed: {reason}");
            Disconnect::fatal("0A000", &message, "request this result as text on all instances")
        })
    }

    /// Gives a connection the settings of the driver's transaction, such as a local `DateStyle`.
    async fn replay_settings(&self, upstream: &mut Upstream) -> io::Result<()> {
        let history = &self.transaction.history;
        let sets = history.iter().any(|it| it.any(|it| it.sets));
        let has_ended = history.iter().any(|it| it.has_form(&[SqlForm::Commit, SqlForm::Rollback]));
        if self.transaction.has_hidden_change || sets && has_ended {
            return Err(io::Error::other("the settings of its transaction are not known"));
        }
        // A reset cannot remove the name of a custom setting, so do not reuse the connection.
        upstream.must_discard |= sets;
        for batch in history.iter().filter(|it| sets && !it.forms().is_empty()) {
            run_guarded(upstream, &with_sync(batch)).await?;
        }
        Ok(())
    }

    async fn convert_rows(&self, reply: &Bytes, changes: &[FormatChange]) -> io::Result<Bytes> {
        let (mut rest, mut out) = (frames(reply).peekable(), BytesMut::new());
        let rows_max = (VALUES_MAX / changes.len()).max(1);
        let needs_settings = !changes.iter().all(|it| PLAIN_TYPES.contains(&it.type_oid));
        // The values come from the database, so only the history is the instance's own work.
        let replays_code =
            needs_settings && self.transaction.history.iter().any(|it| needs_guard(it));
        let mut pooled = self.take_private(replays_code, &self.settings).await?;
        if needs_settings {
            self.replay_settings(&mut pooled.upstream).await?;
        }
        loop {
            let (mut bytes, mut rows) = (0, Vec::new());
            while let Some(row) =
                rest.next_if(|it| it.tag() == b'D' && rows.len() < rows_max && bytes < BYTES_MAX)
            {
                bytes += row.bytes().len();
                rows.push(read_row(&row)?);
            }
            if rows.is_empty() {
                let Some(other) = rest.next() else { break };
                out.extend_from_slice(other.bytes());
                continue;
            }
            let outcome = run_guarded(&mut pooled.upstream, &echo_batch(&rows, changes)).await?;
            let mut replies = outcome.parts.iter().flat_map(frames);
            let reply = replies.find(|it| matches!(it.tag(), b'D' | b'E')).ok_or(Malformed)?;
            if reply.tag() == b'E' {
                return Err(io::Error::other(error_message(&reply.body())));
            }
            let mut converted = read_row(&reply)?.into_iter();
            for mut row in rows {
                for change in changes {
                    *row.get_mut(change.column).ok_or(Malformed)? =
                        converted.next().ok_or(Malformed)?;
                }
                put_row(&mut out, &row);
            }
        }
        pooled.release().await;
        Ok(out.freeze())
    }
}

/// Builds `SELECT $1, $2, ..` with the values to convert.
fn echo_batch(rows: &[Row], changes: &[FormatChange]) -> Arc<Batch> {
    let list: Vec<_> = (1..=rows.len() * changes.len()).map(|n| format!("${n}")).collect();
    let (mut types, mut values, mut formats) = (Vec::new(), Vec::new(), Vec::new());
    for row in rows {
        for change in changes {
            types.push(change.type_oid);
            let bytes = row.get(change.column).cloned().flatten();
            values.push(Value { format: change.from, bytes });
            formats.push(change.to);
        }
    }
    let sql = Sql { text: format!("SELECT {}", list.join(",")), types, ..Sql::default() };
    let bind = Action::Bind { portal: String::new(), sql, values, formats };
    let execute = Action::Execute { portal: String::new(), rows: 0, script: Arc::default() };
    Arc::new(Batch(vec![bind, execute, Action::Sync]))
}

/// Returns the types of the parameters in a statement's description.
pub(crate) fn parameter_types(description: &Bytes) -> Option<Vec<u32>> {
    let parameters = frames(description).find(|it| it.tag() == b't')?;
    BodyReader(parameters.body()).list(|it| Ok(it.read_i32()?.cast_unsigned())).ok()
}

/// Returns the name and the type of each column in a statement's description.
pub(crate) fn column_types(description: &Bytes) -> Option<Vec<(String, Bytes)>> {
    let mut reader = BodyReader(frames(description).find(|it| it.tag() == b'T')?.body());
    let count = reader.read_u16().ok()?;
    // The name is followed by the origin, the type with its size and modifier, and the format.
    (0..count).map(|_| Some((reader.text().ok()?, reader.bytes(18).ok()?.slice(6..16)))).collect()
}

/// Sets the formats in a RowDescription. Also returns the columns whose format changed.
pub(crate) fn with_formats(
    columns: &Bytes,
    formats: &[i16],
) -> Result<(Bytes, Vec<FormatChange>), Malformed> {
    let (mut reader, mut out) = (BodyReader(columns.clone()), columns.to_vec());
    let mut changes = Vec::new();
    reader.bytes(5)?;
    for column in 0..usize::from(reader.read_u16()?) {
        let (_name, _origin) = (reader.text()?, reader.bytes(6)?);
        let (type_oid, _size) = (reader.read_i32()?.cast_unsigned(), reader.bytes(6)?);
        let (from, to) = (reader.format()?, format_at(formats, column)?);
        if from != to {
            let end = columns.len() - reader.0.len();
            out[end - 2..end].copy_from_slice(&to.to_be_bytes());
            changes.push(FormatChange { column, type_oid, from, to });
        }
    }
    Ok((out.into(), changes))
}

fn read_row(row: &Frame) -> Result<Row, Malformed> {
    BodyReader(row.body()).list(BodyReader::value)
}

fn put_row(out: &mut BytesMut, row: &Row) {
    put(out, b'D', |out| {
        out.put_u16(u16::try_from(row.len()).unwrap_or(u16::MAX));
        row.iter().for_each(|it| put_value(out, it.as_deref()));
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, option, prelude::*};

    proptest! {
        #![proptest_config(crate::proptest_config(300))]

        #[test]
        fn a_row_is_read_as_it_was_written(row in vec(option::of(vec(any::<u8>(), 0..9)), 0..9)) {
            let row: Row = row.into_iter().map(|it| it.map(Bytes::from)).collect();
            let mut out = BytesMut::new();
            put_row(&mut out, &row);
            prop_assert_eq!(read_row(&frames(&out.freeze()).next().unwrap()), Ok(row));
        }

        #[test]
        fn a_row_description_is_refused_or_gets_the_requested_formats(
            bytes in vec(0..2_u8, 0..60),
            formats in vec(0..2_i16, 0..3),
        ) {
            if let Ok((columns, _)) = with_formats(&bytes.into(), &formats) {
                prop_assert!(with_formats(&columns, &formats).unwrap().1.is_empty());
            }
        }
    }
}

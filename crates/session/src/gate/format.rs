//! Each replica gets the one result in the formats for which it asked.
//!
//! The database converts: it takes the values back as parameters in one format, and returns them in
//! the other. So the gate needs to know no type, and the operation does not run again.

use super::{
    connection::Connection,
    operation::{Effect, Operation, Outcome, Stage},
    statement::Done,
    upstream::error_message,
    wire::{Malformed, Parts, Value, put},
};
use bytes::{BufMut as _, Bytes, BytesMut};
use std::{io, sync::Arc};

/// How much is converted at once, unless one row has more. A query may have 1,664 columns.
const VALUES_MAX: usize = 1_000;
const BYTES_MAX: usize = 1 << 20;

/// The values of a row; `None` is NULL.
type Row = Vec<Option<Bytes>>;

/// A column that a replica wants in the other format.
#[derive(Debug)]
pub(super) struct Change {
    column: usize,
    kind: u32,
    from: i16,
    to: i16,
}

impl Connection {
    /// An outcome with its columns in these formats.
    pub(super) async fn in_formats(&self, outcome: Arc<Outcome>, formats: &[i16]) -> Done {
        let Some(columns) = outcome.columns.as_ref().filter(|_| outcome.stage == Stage::Done)
        else {
            return Ok(outcome);
        };
        let Ok((columns, changes)) = described_as(columns, formats) else {
            return self.refuse("08P01", "the result formats do not fit the columns", "");
        };
        if changes.is_empty() {
            return Ok(outcome);
        }
        match self.convert(&outcome.rows, &changes).await {
            Ok(rows) => self.done(Outcome { columns: Some(columns), rows, ..(*outcome).clone() }),
            Err(reason) => {
                let message =
                    format!("the statement ran, but its result has another format: {reason}");
                self.refuse("0A000", &message, "ask for this result as text at all replicas")
            }
        }
    }

    async fn convert(&self, rows: &Bytes, changes: &[Change]) -> io::Result<Bytes> {
        let (mut rest, mut out) = (Parts(rows.clone()), BytesMut::new());
        let rows_max = (VALUES_MAX / changes.len()).max(1);
        while !rest.0.is_empty() {
            let (before, mut batch) = (rest.0.len(), Vec::new());
            while !rest.0.is_empty() && batch.len() < rows_max && before - rest.0.len() < BYTES_MAX
            {
                batch.push(read_row(&mut rest)?);
            }
            let echo = self.core.privately(self.replica, &self.echo(&batch, changes)).await?;
            if echo.stage != Stage::Done {
                return Err(io::Error::other(error_message(&echo.end.slice(5..))));
            }
            let mut converted = read_row(&mut Parts(echo.rows))?.into_iter();
            for mut row in batch {
                for change in changes {
                    *row.get_mut(change.column).ok_or(Malformed)? =
                        converted.next().ok_or(Malformed)?;
                }
                put_row(&mut out, &row);
            }
        }
        Ok(out.freeze())
    }

    /// `SELECT $1, $2, ..` with the values that change.
    fn echo(&self, batch: &[Row], changes: &[Change]) -> Operation {
        let list: Vec<_> = (1..=batch.len() * changes.len()).map(|n| format!("${n}")).collect();
        let sql = format!("SELECT {}", list.join(","));
        let mut echo = Operation::plain(&sql, &self.settings, Effect::Read);
        for row in batch {
            for change in changes {
                let bytes = row.get(change.column).cloned().flatten();
                echo.types.push(change.kind);
                echo.values.push(Value { format: change.from, bytes });
                echo.formats.push(change.to);
            }
        }
        echo
    }
}

/// The description of columns with these formats, and the columns that have another one now.
pub(super) fn described_as(
    columns: &Bytes,
    formats: &[i16],
) -> Result<(Bytes, Vec<Change>), Malformed> {
    let (mut parts, mut out) = (Parts(columns.clone()), columns.to_vec());
    let mut changes = Vec::new();
    parts.bytes(5)?;
    for column in 0..usize::from(parts.short()?) {
        let (_name, _origin) = (parts.text()?, parts.bytes(6)?);
        let (kind, _size) = (parts.long()?.cast_unsigned(), parts.bytes(6)?);
        let from = parts.format()?;
        let to = match formats {
            [] => 0,
            [all] => *all,
            each => *each.get(column).ok_or(Malformed)?,
        };
        if from != to {
            let end = columns.len() - parts.0.len();
            out[end - 2..end].copy_from_slice(&to.to_be_bytes());
            changes.push(Change { column, kind, from, to });
        }
    }
    Ok((out.into(), changes))
}

fn read_row(messages: &mut Parts) -> Result<Row, Malformed> {
    messages.bytes(5)?;
    messages.list(Parts::value)
}

fn put_row(out: &mut BytesMut, row: &Row) {
    put(out, b'D', |out| {
        out.put_u16(u16::try_from(row.len()).unwrap_or(u16::MAX));
        for value in row {
            out.put_i32(value.as_ref().and_then(|it| it.len().try_into().ok()).unwrap_or(-1));
            out.put_slice(value.as_deref().unwrap_or_default());
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, option, prelude::*};

    proptest! {
        #![proptest_config(crate::seeded(300))]

        #[test]
        fn a_row_is_read_as_it_was_written(row in vec(option::of(vec(any::<u8>(), 0..9)), 0..9)) {
            let row: Row = row.into_iter().map(|it| it.map(Bytes::from)).collect();
            let mut out = BytesMut::new();
            put_row(&mut out, &row);
            prop_assert_eq!(read_row(&mut Parts(out.freeze())), Ok(row));
        }

        #[test]
        fn columns_are_refused_or_get_their_formats(
            bytes in vec(0..2_u8, 0..60),
            formats in vec(0..2_i16, 0..3),
        ) {
            if let Ok((columns, _)) = described_as(&bytes.into(), &formats) {
                prop_assert!(described_as(&columns, &formats).unwrap().1.is_empty());
            }
        }
    }
}

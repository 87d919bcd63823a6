//! Reads Go's table of functions. The runtime needs it, so stripped executables have it too.

use std::ops::Range;

/// How the table begins on x86-64, since Go 1.20.
const MAGIC: &[u8] = b"\xf1\xff\xff\xff\0\0\x01\x08";

/// These bound the work that a crafted table causes. Longer texts are cut.
const CANDIDATES_MAX: usize = 4;
const TEXT_BYTES_MAX: usize = 1_024;

/// Where a function's record has its offsets into the other parts of the table.
const NAME_AT: usize = 4;
const FILE_RUNS_AT: usize = 20;
const UNIT_AT: usize = 32;

pub(super) struct FunctionTable<'a> {
    /// The functions, in the order of their code.
    pub(super) functions: Vec<Function<'a>>,
    /// The offsets into `files` for each compilation unit.
    units: &'a [u8],
    files: &'a [u8],
    /// Says which value holds for which run of a function's code.
    runs: &'a [u8],
}

pub(super) struct Function<'a> {
    pub(super) name: &'a [u8],
    /// The offsets of its code from that of the first function.
    pub(super) code: Range<usize>,
    record: &'a [u8],
}

impl<'a> FunctionTable<'a> {
    /// Finds the table in a section.
    pub(super) fn find(section: &'a [u8]) -> Option<Self> {
        let starts = (0..section.len()).step_by(8).map(|at| &section[at..]);
        starts.filter(|it| it.starts_with(MAGIC)).take(CANDIDATES_MAX).find_map(Self::parse)
    }

    fn parse(table: &'a [u8]) -> Option<Self> {
        let [names, units, files, runs, index] =
            [32, 40, 48, 56, 64].map(|at| table.get(number(table, at)?..));
        let names = names?;
        let index = index?;
        // The index has the offsets of each function's code and record, and then the code's end.
        let function = |position: usize| {
            let [start, record, end] = [0, 4, 8].map(|at| number(index, 8 * position + at));
            let record = index.get(record?..)?;
            Some(Function {
                name: text(names, number(record, NAME_AT)?)?,
                code: start?..end?,
                record,
            })
        };
        let functions = (0..number(table, 8)?).map(function).collect::<Option<_>>()?;
        Some(Self { functions, units: units?, files: files?, runs: runs? })
    }

    /// Returns the function that has this offset in its code.
    pub(super) fn function_at(&self, offset: usize) -> Option<&Function<'a>> {
        self.functions.get(self.functions.partition_point(|it| it.code.end <= offset))
    }

    /// Returns the source file of an instruction. Inlined code keeps its own file.
    pub(super) fn file_at(&self, offset: usize) -> Option<&'a [u8]> {
        let function = self.function_at(offset)?;
        let mut runs = self.runs.get(number(function.record, FILE_RUNS_AT)?..)?;
        let mut file = -1_i32;
        let mut end = function.code.start;
        while end <= offset {
            // The lowest bit is the sign, and zero ends the list.
            let change = varint(&mut runs).filter(|it| *it != 0)?;
            file = file.wrapping_add((change >> 1).cast_signed() ^ -(change & 1).cast_signed());
            end += varint(&mut runs)? as usize;
        }
        let position = number(function.record, UNIT_AT)? + usize::try_from(file).ok()?;
        text(self.files, number(self.units, 4 * position)?)
    }
}

/// Reads four bytes. The header's fields have eight, but their upper halves are zero.
fn number(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

fn text(bytes: &[u8], at: usize) -> Option<&[u8]> {
    bytes.get(at..)?.chunks(TEXT_BYTES_MAX).next()?.split(|it| *it == 0).next()
}

fn varint(bytes: &mut &[u8]) -> Option<u32> {
    let last = bytes.iter().take(5).position(|it| it & 0x80 == 0)?;
    Some(
        bytes
            .split_off(..=last)?
            .iter()
            .rev()
            .fold(0, |value, it| value << 7 | u32::from(it & 0x7f)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    /// Returns a table with the function `f`, whose 16 bytes come from the files `a` and `b`.
    fn example() -> Vec<u8> {
        let header = [1_u64, 2, 0, 72, 74, 82, 86, 91].map(u64::to_le_bytes);
        let index = [0_u32, 12, 16].map(u32::to_le_bytes);
        let units = [0, 0, 0, 0, 2, 0, 0, 0];
        let runs = [4, 6, 1, 10, 0];
        [
            MAGIC,
            header.as_flattened(),
            b"f\0",
            &units,
            b"a\0b\0",
            &runs,
            index.as_flattened(),
            &[0; 36],
        ]
        .concat()
    }

    #[test]
    fn an_instruction_has_its_function_and_its_file() {
        let section = [vec![7; 16], example()].concat();
        let table = FunctionTable::find(&section).unwrap();
        assert_eq!(table.function_at(15).unwrap().name, b"f");
        assert_eq!([5, 6, 16].map(|it| table.file_at(it)), [Some(&b"b"[..]), Some(b"a"), None]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_damaged_table_yields_nothing_beyond_its_bytes(
            changes in vec((0..139_usize, any::<u8>()), 1..4),
        ) {
            let mut bytes = example();
            changes.into_iter().for_each(|(at, value)| bytes[at] = value);
            if let Some(table) = FunctionTable::find(&bytes) {
                prop_assert!(8 * table.functions.len() < bytes.len());
                prop_assert!((0..20).filter_map(|it| table.file_at(it)).all(|it| !it.contains(&0)));
            }
        }
    }
}

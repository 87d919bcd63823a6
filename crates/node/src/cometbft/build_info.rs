//! Reads the module versions that Go embeds in every program, as `go version -m` does.

use std::io::{self, Read};

/// Go's linker puts these bytes in front of the table of modules.
const TABLE_START: &[u8] =
    b"\x30\x77\xaf\x0c\x92\x74\x08\x02\x41\xe1\xc1\x07\xe6\xd6\x18\xe6path\t";

/// How much of a program is read at a time, and how much of the table.
const CHUNK_BYTES: u64 = 1 << 20;

/// Returns the version of `module` in a Go program, or `None` for any other file.
pub(super) fn module_version(mut program: impl Read, module: &str) -> io::Result<Option<String>> {
    let mut window = Vec::new();
    while program.by_ref().take(CHUNK_BYTES).read_to_end(&mut window)? > 0 {
        if let Some(start) = find_table(&window) {
            program.take(CHUNK_BYTES).read_to_end(&mut window)?;
            let table = String::from_utf8_lossy(window.get(start..).unwrap_or_default());
            return Ok(version_in(&table, module));
        }
        window.drain(..window.len().saturating_sub(TABLE_START.len()));
    }
    Ok(None)
}

/// Programs have tens of megabytes, so the search skips to a rare byte with `memchr`.
fn find_table(bytes: &[u8]) -> Option<usize> {
    const RARE_POSITION: usize = 2;
    let (mut rest, mut position) = (bytes, 0);
    while !rest.is_empty() {
        position += io::BufRead::skip_until(&mut rest, TABLE_START[RARE_POSITION]).ok()?;
        let start = position.checked_sub(RARE_POSITION + 1);
        if start.is_some_and(|start| bytes[start..].starts_with(TABLE_START)) {
            return start;
        }
    }
    None
}

/// A line `=>` replaces the module of the line before it.
fn version_in(table: &str, module: &str) -> Option<String> {
    let rows = table.lines().skip(1).map(|line| line.split('\t').collect::<Vec<_>>());
    let mut rows = rows.take_while(|row| matches!(row[..], ["mod" | "dep" | "=>", ..] | [""]));
    let own = rows.find(|row| matches!(row[..], ["mod" | "dep", name, ..] if name == module))?;
    let replacement = rows.next().filter(|row| row.first() == Some(&"=>"));
    replacement.unwrap_or(own).get(2).map(|version| (*version).to_owned())
}

#[cfg(test)]
pub(super) mod tests {
    use super::{super::frames::tests::random_numbers, *};

    /// Returns the part of a Go program that lists these modules.
    pub(in crate::cometbft) fn table(modules: &str) -> Vec<u8> {
        [TABLE_START, b"x/cmd\n", modules.as_bytes(), b"build\t-compiler=gc\n\xf9\x32"].concat()
    }

    fn version(program: &[u8]) -> Option<String> {
        module_version(program, "x").unwrap()
    }

    #[test]
    fn the_version_is_found_wherever_the_table_is() {
        let chunk = usize::try_from(CHUNK_BYTES).unwrap();
        for offset in [0, 1, chunk - 30, chunk - 10, chunk - 1, chunk, 2 * chunk + 5] {
            let program = [vec![7; offset], table("mod\tx\tv1.2.3\th1:a\n")].concat();
            assert_eq!(version(&program).as_deref(), Some("v1.2.3"), "at {offset}");
        }
    }

    #[test]
    fn a_dependency_counts_and_its_replacement_counts_instead() {
        let modules = "mod\ty\t(devel)\t\ndep\tx\tv1.0.0\n";
        assert_eq!(version(&table(modules)).as_deref(), Some("v1.0.0"));
        let replaced = format!("{modules}=>\tfork\tv0.9.0\th1:b\n\n");
        assert_eq!(version(&table(&replaced)).as_deref(), Some("v0.9.0"));
        assert_eq!(version(&table("mod\txy\tv1.0.0\n")), None);
        assert_eq!(version(b"#!/bin/sh\n# path\tx\nmod\tx\tv1.0.0\n"), None);
    }

    #[test]
    fn a_damaged_table_is_read_without_a_panic() {
        for seed in 0..2_000 {
            let (mut next, mut program) = (random_numbers(seed), table("mod\tx\tv1\n=>\ty\tv2\n"));
            let position = next() as usize % program.len();
            program[position] = next() as u8;
            program.truncate(next() as usize % (2 * program.len()));
            assert!(version(&program).is_none_or(|version| version.len() < program.len() * 3));
        }
    }
}

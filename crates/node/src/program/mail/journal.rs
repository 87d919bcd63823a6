//! Stores a [`MailBook`] in `DATA/mail/noted`, with one record per line, in hex.

use quorate_replica::mail::{
    MailBook,
    MailRecord::{self, Abandoned, Undeliverable, Unnoted},
};
use quorate_system::files::{ignore_not_found, write_private};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

pub(super) struct Journal {
    path: PathBuf,
    /// `None` after an error, which may have left a part of a line.
    file: Option<File>,
}

fn lines(records: impl Iterator<Item = MailRecord>) -> io::Result<String> {
    records.map(|record| Ok(hex::encode(borsh::to_vec(&record)?) + "\n")).collect()
}

impl Journal {
    pub(super) fn of(folder: &Path) -> Self {
        Self { path: folder.join("noted"), file: None }
    }

    /// Returns what was stored. A crash loses only the end, whose notes are then read again.
    pub(super) fn read(&self) -> io::Result<MailBook> {
        let mut bytes = Vec::new();
        ignore_not_found(fs::read(&self.path).map(|stored| bytes = stored))?;
        let parse = |line: &[u8]| borsh::from_slice(&hex::decode(line).ok()?).ok();
        Ok(bytes.split(|byte| *byte == b'\n').map_while(parse).collect())
    }

    /// Replaces the file with the book's fewest records.
    pub(super) fn rewrite(&mut self, book: &mut MailBook) -> io::Result<()> {
        self.file = None;
        book.take_unstored();
        write_private(&self.path, lines(book.records())?)?;
        self.file = Some(File::options().append(true).open(&self.path)?);
        Ok(())
    }

    /// Stores the book's new records. Those that the log cannot supply again become durable.
    pub(super) fn store(&mut self, book: &mut MailBook) -> io::Result<()> {
        let Some(mut file) = self.file.take() else { return self.rewrite(book) };
        let records = book.take_unstored();
        file.write_all(lines(records.iter().copied())?.as_bytes())?;
        let is_own = |record| matches!(record, Unnoted(_) | Abandoned(_) | Undeliverable(_));
        if records.into_iter().any(is_own) {
            file.sync_data()?;
        }
        self.file = Some(file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Index;

    #[test]
    fn a_cut_file_gives_the_records_before_the_cut() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = Journal::of(folder.path());
        let mut book = journal.read().unwrap();
        for next in [5, 9] {
            book.add(MailRecord::Read(Index(next)));
            journal.store(&mut book).unwrap();
        }
        let whole = fs::read(&journal.path).unwrap();
        for (cut, next) in [(0, 9), (2, 5), (3, 5), (whole.len(), 0)] {
            fs::write(&journal.path, &whole[..whole.len() - cut]).unwrap();
            assert_eq!(journal.read().unwrap().next(), Index(next), "{cut}");
        }
    }
}

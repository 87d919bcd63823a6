//! A version's dump scripts. Only their hashes are part of its command line.
//!
//! ```text
//! DATA/versions/roots/HASH.script   the text of one that is not built in
//! ```

use crate::{
    edition::NEWEST,
    error::FilesError,
    rules::built_in_scripts::{ALL, BuiltInScript},
};
use quorate_proof::sha256;
use quorate_system::files::write_private;
use quorate_types::Digest;
use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

const TEXT_BYTES_MAX: usize = 64 << 10;

/// A script that replaces the files which differ between members with a dump, and loads that again.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DumpScript {
    /// The name of a built-in one, or else where it was read.
    pub source: PathBuf,
    /// The script, without a BOM and with each line ending in LF.
    pub text: String,
}

/// Returns the refusal of the script in this file.
pub fn refusal(path: &Path, reason: impl ToString) -> FilesError {
    FilesError::Script { path: path.to_owned(), reason: reason.to_string() }
}

impl DumpScript {
    fn of_built_in(name: &str, script: &BuiltInScript) -> Self {
        Self { source: name.into(), text: script.text.to_owned() }
    }

    fn built_in() -> impl Iterator<Item = Self> {
        ALL.iter().map(|script| Self::of_built_in(script.name, script))
    }

    /// Returns the built-in script with this name, or else reads that file. A family's name gives
    /// its newest script, which a version of an older edition does not take.
    pub fn named(name: &Path) -> Result<Self, FilesError> {
        let text = name.to_string_lossy().to_ascii_lowercase();
        let numbered = ALL.iter().find(|script| script.name == text);
        match numbered.or(BuiltInScript::of_family(&text, NEWEST)) {
            Some(script) => Ok(Self::of_built_in(&text, script)),
            None if name.exists() => Self::read(name),
            None => {
                Err(refusal(name, "there is no such file; `postgres` and `mariadb` are built in"))
            }
        }
    }

    /// Returns how a request for a version names it: by its family, or else by its hash.
    #[must_use]
    pub fn asked_name(&self) -> String {
        let built_in = BuiltInScript::with_hash(&self.hash());
        let family = built_in.map(|script| script.family).filter(|it| self.source == Path::new(it));
        family.map_or_else(|| self.hash().to_string(), str::to_owned)
    }

    /// Whether it takes its server's settings from the image's command, in every edition.
    pub fn reads_command(&self) -> bool {
        BuiltInScript::with_hash(&self.hash()).is_some_and(|script| !script.is_first())
    }

    /// For a family's first script, returns the one that can check its dumps.
    pub fn checker(&self) -> Option<Self> {
        let first = BuiltInScript::with_hash(&self.hash()).filter(|script| script.is_first())?;
        let newest = BuiltInScript::of_family(first.family, NEWEST)?;
        Some(Self::of_built_in(newest.name, newest))
    }

    /// Reads a file.
    pub fn read(path: &Path) -> Result<Self, FilesError> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(2 * TEXT_BYTES_MAX as u64 + 4).read_to_end(&mut bytes))
            .map_err(|error| refusal(path, error))?;
        Self::parse(&bytes, path)
    }

    /// Takes a text as an editor saves it. Its line endings do not change its hash.
    pub fn parse(bytes: &[u8], source: &Path) -> Result<Self, FilesError> {
        let lossy = String::from_utf8_lossy(bytes);
        let lines = lossy.trim_start_matches('\u{feff}').lines();
        let text = String::from_iter(lines.flat_map(|line| [line.trim_end_matches('\r'), "\n"]));
        if text.len() > TEXT_BYTES_MAX || bytes.len() > 2 * TEXT_BYTES_MAX + 3 {
            return Err(refusal(source, format!("it has more than {} KiB", TEXT_BYTES_MAX >> 10)));
        }
        if str::from_utf8(bytes).is_err() || text.contains('\0') {
            return Err(refusal(source, "it must be text in UTF-8"));
        }
        let script = Self { source: source.to_owned(), text };
        if script.interpreter().first().is_none_or(|path| !path.starts_with('/')) {
            return Err(refusal(source, "its first line must name an interpreter, as #!/bin/sh"));
        }
        Ok(script)
    }

    /// Returns the words of its first line, as Linux splits them.
    pub fn interpreter(&self) -> Vec<String> {
        let first = self.text.lines().next().and_then(|line| line.strip_prefix("#!"));
        let words = first.into_iter().flat_map(|line| line.trim().splitn(2, [' ', '\t']));
        words.map(|word| word.trim().to_owned()).collect()
    }

    /// Returns its canonical text.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the SHA-256 of that text.
    #[must_use]
    pub fn hash(&self) -> Digest {
        sha256(self.text.as_bytes())
    }

    /// Whether every member has it without a file.
    #[must_use]
    pub fn is_built_in(&self) -> bool {
        ALL.iter().any(|script| script.text == self.text)
    }

    /// Returns the built-in script with this hash.
    #[must_use]
    pub fn built_in_with(hash: &Digest) -> Option<Self> {
        Self::built_in().find(|script| script.hash() == *hash)
    }

    /// Writes its text to a file that only its owner can read.
    pub fn write(&self, to: &Path) -> io::Result<()> {
        write_private(to, &self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Result<DumpScript, FilesError> {
        DumpScript::parse(bytes, Path::new("dump.sh"))
    }

    #[test]
    fn a_script_has_one_hash_however_it_was_saved() {
        let clean = parse(b"#!/bin/sh -e\nrm a\n").unwrap();
        assert_eq!(parse(b"\xef\xbb\xbf#!/bin/sh -e\r\nrm a"), Ok(clean.clone()));
        assert_eq!(clean.interpreter(), ["/bin/sh", "-e"]);
        for script in DumpScript::built_in() {
            assert!(parse(script.text.as_bytes()).unwrap().is_built_in());
        }
        let named = |name| DumpScript::named(Path::new(name)).unwrap();
        assert_eq!(named("MariaDB").asked_name(), "mariadb");
        assert_eq!(named("mariadb-3").asked_name(), named("mariadb").hash().to_string());
        assert_eq!(named("mariadb-1").checker(), Some(named("mariadb-3")));
        assert_eq!(named("mariadb-3").checker(), None);
    }

    #[test]
    fn the_released_scripts_never_change() {
        let hashes = [
            "49200cdd6418d104ec93cf9dacee26e08ceb33b446f4b6451f006a8d86f302e1",
            "9f684dd2e03c2aa921329ed7b0a8d060bcee5f862e8a4f4eed7653a954d30ed5",
            "83016f28168a0c27e3ded63ebbcc3be73d81b286024444a80bea0138f02bfb57",
            "8a551eba3cd73e4898452ea8f39c15136c7584d78613f2aa35f0decf9ba4e92d",
        ];
        let hash = |name| DumpScript::named(Path::new(name)).unwrap().hash().to_string();
        assert_eq!(["postgres-1", "mariadb-1", "postgres-2", "mariadb-2"].map(hash), hashes);
    }

    #[test]
    fn any_text_is_refused_or_has_a_canonical_form_that_stays() {
        let pieces: [&[u8]; 8] =
            [b"#!/bin/sh", b"\r", b"\n", b"\xef\xbb\xbf", b" ", b"a", b"\xff", b"\0"];
        for seed in 0..2_000_u16 {
            let drawn = sha256(&seed.to_le_bytes()).0;
            let rest = drawn[..6].iter().map(|byte| pieces[usize::from(byte % 8)]);
            let bytes = Vec::from_iter([pieces[0]].into_iter().chain(rest)).concat();
            if let Ok(script) = parse(&bytes) {
                assert_eq!(parse(script.text.as_bytes()), Ok(script));
            }
        }
    }

    #[test]
    fn what_cannot_run_is_refused_with_its_cause() {
        let long = format!("#!/bin/sh\n{}", "a".repeat(TEXT_BYTES_MAX));
        for (bytes, cause) in [
            (&b"rm a\n"[..], "#!/bin/sh"),
            (b"", "#!/bin/sh"),
            (b"\xff\xfe#\0!\0", "UTF-8"),
            (long.as_bytes(), "64 KiB"),
        ] {
            assert!(parse(bytes).unwrap_err().to_string().contains(cause), "{cause}");
        }
        let missing = DumpScript::named(Path::new("postgresql")).unwrap_err();
        assert!(missing.to_string().contains("`postgres` and `mariadb`"), "{missing}");
    }
}

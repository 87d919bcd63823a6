//! An operators' command, which a version runs before its program until it has had a call.

use super::{dumps::DumpRules, profile::Profile};
use serde::{Deserialize, Serialize};

/// The most bytes of a command's words.
const WORDS_BYTES_MAX: usize = 16 << 10;

/// The command of `quorate exec`.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct OneOff {
    /// The number of its deployment, so that equal words can run again. A request may have 0.
    pub number: u64,
    /// The further image in which it runs, or [`DumpRules::OWN`].
    pub image: String,
    /// The program and its arguments.
    pub words: Vec<String>,
}

impl OneOff {
    /// Whether both do the same.
    #[must_use]
    pub fn has_same_words(&self, other: &Self) -> bool {
        self.image == other.image && self.words == other.words
    }

    /// Returns it with the name under which a version has its image.
    #[must_use]
    pub fn placed_in(self, rules: &Profile) -> Self {
        let image = self.image.to_ascii_lowercase();
        let is_own = rules.subnet().program.is_some_and(|name| name == image);
        Self { image: if is_own { DumpRules::OWN.to_owned() } else { image }, ..self }
    }

    pub(super) fn check(&self, rules: &Profile) -> Result<(), String> {
        if !rules.behaviour().runs_commands {
            return Err(
                "`exec` needs edition 5; upgrade all members, and then deploy the running \
                        version with `--edition 5`"
                    .to_owned(),
            );
        }
        let bytes: usize = self.words.iter().map(|word| word.len() + 1).sum();
        if self.words.first().is_none_or(String::is_empty) || bytes > WORDS_BYTES_MAX {
            return Err(format!(
                "a command needs a program, and has at most {WORDS_BYTES_MAX} bytes"
            ));
        }
        if self.words.iter().any(|word| word.contains('\0')) {
            return Err("a command cannot have a zero byte".to_owned());
        }
        let subnet = rules.subnet();
        if self.image == DumpRules::OWN || subnet.further.contains(&self.image) {
            return Ok(());
        }
        let names = Vec::from_iter(subnet.named().map(|(name, _position)| name));
        Err(format!("the program has no image {:?}; --in takes one of {names:?}", self.image))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_needs_edition_5_an_image_of_the_version_and_few_words() {
        let names = "edition-5 trace namespaces image root-# host-web with-db=#";
        let names = names.replace('#', &"1".repeat(64));
        let rules =
            Profile::of_names(&Vec::from_iter(names.split(' ').map(str::to_owned))).unwrap();
        let check = |image: &str, word: &str, rules: &Profile| {
            let words = vec![word.to_owned()];
            OneOff { number: 1, image: image.to_owned(), words }.placed_in(rules).check(rules)
        };
        for image in ["", "Web", "DB"] {
            assert_eq!(check(image, "true", &rules), Ok(()));
        }
        assert!(check("cache", "true", &rules).unwrap_err().contains(r#"["web", "db"]"#));
        for word in ["", "a\0b", &"a".repeat(WORDS_BYTES_MAX)] {
            assert!(check("", word, &rules).is_err());
        }
        let older = Profile { edition: 4, ..Profile::NEWEST };
        assert!(check("", "true", &older).unwrap_err().contains("--edition 5"));
    }
}

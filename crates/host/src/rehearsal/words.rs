//! Splits text into the words by which written data is recognised in a response.

use serde::{Deserialize, Serialize};
use std::str::Chars;

const CHARACTERS_MIN: usize = 4;

/// Programs format numbers and dates in their own ways, so a word needs some letters.
const LETTERS_MIN: usize = 2;

/// The parameters of the hash FNV-1a.
const HASH_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const HASH_PRIME: u64 = 0x0100_0000_01b3;

/// With a million words in a filter of this size, 0.3 % of all others seem to be in it.
const FILTER_BITS: usize = 1 << 25;

/// The hash of a word in lower case. A hold stores it, so it must not change between releases.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct Word(u64);

impl Word {
    /// Hashes any text as one word.
    pub(super) fn of(text: &str) -> Self {
        text.chars().fold(Self(HASH_BASIS), Self::with)
    }

    fn with(self, character: char) -> Self {
        let lower = character.to_lowercase().next().unwrap_or(character);
        Self((self.0 ^ u64::from(lower)).wrapping_mul(HASH_PRIME))
    }
}

/// Returns the words of a text. It may have the escapes of JSON.
pub(super) fn words(text: &str) -> impl Iterator<Item = Word> {
    let mut rest = text.chars();
    std::iter::from_fn(move || {
        while !rest.as_str().is_empty() {
            if let Some(word) = read_run(&mut rest) {
                return Some(word);
            }
        }
        None
    })
}

/// Reads up to the next separator. Returns what it has read, if that is a word.
fn read_run(rest: &mut Chars<'_>) -> Option<Word> {
    let mut word = Word(HASH_BASIS);
    let mut characters = 0;
    let mut letters = 0;
    while let Some(character) = next_unescaped(rest)
        && character.is_alphanumeric()
    {
        word = word.with(character);
        characters += 1;
        letters += usize::from(character.is_alphabetic());
    }
    (characters >= CHARACTERS_MIN && letters >= LETTERS_MIN).then_some(word)
}

fn next_unescaped(rest: &mut Chars<'_>) -> Option<char> {
    let character = rest.next()?;
    if character != '\\' {
        return Some(character);
    }
    let text = rest.as_str();
    if let Some(after) = text.strip_prefix(['n', 'r', 't', '\\']) {
        *rest = after.chars();
    } else if let Some((digits, after)) =
        text.strip_prefix('u').and_then(|code| code.split_at_checked(4))
        && let Ok(code) = u32::from_str_radix(digits, 16)
    {
        *rest = after.chars();
        return char::from_u32(code).or(Some(character));
    }
    Some(character)
}

/// A set of words of a fixed size. It may claim to hold a word that it does not.
pub(super) struct WordFilter(Vec<u64>);

impl WordFilter {
    pub(super) fn new() -> Self {
        Self(vec![0; FILTER_BITS / 64])
    }

    fn bits_of(Word(hash): Word) -> [usize; 2] {
        // FNV leaves the last characters out of the high bits.
        let mixed = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        [mixed >> 39, mixed >> 14].map(|part| part as usize % FILTER_BITS)
    }

    pub(super) fn insert(&mut self, word: Word) {
        for bit in Self::bits_of(word) {
            self.0[bit / 64] |= 1 << (bit % 64);
        }
    }

    pub(super) fn may_contain(&self, word: Word) -> bool {
        Self::bits_of(word).into_iter().all(|bit| self.0[bit / 64] & 1 << (bit % 64) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_word_is_found_in_any_case_and_with_escapes_but_a_number_or_a_date_is_none() {
        let text = r"<b>Oolong</b> tea\nSencha 1234 2027-01-03T10:00:00.000Z Cr\u00e8me, item42";
        let expected = ["oolong", "sencha", "CRÈME", "item42"].map(Word::of);
        assert_eq!(Vec::from_iter(words(text)), expected);
        assert_eq!(Word::of("a"), Word(0xaf63_dc4c_8601_ec8c));
    }

    #[test]
    fn a_filter_holds_its_words_and_few_others() {
        let word = |number: u32| Word::of(&format!("item{number}"));
        let mut filter = WordFilter::new();
        for number in 0..100_000 {
            filter.insert(word(number));
        }
        let found = (0..200_000).filter(|number| filter.may_contain(word(*number))).count();
        assert!((100_000..100_100).contains(&found), "{found}");
    }

    proptest! {
        #![proptest_config(crate::rehearsal::tests::seeded())]

        #[test]
        fn json_has_the_words_of_its_text(text in "[a-cnuè0-9 \n\t\"]{0,40}") {
            let json = serde_json::json!(text).to_string().replace('è', r"\u00e8");
            prop_assert_eq!(Vec::from_iter(words(&json)), Vec::from_iter(words(&text)));
        }

        #[test]
        fn any_text_has_a_bounded_number_of_words(text in r"(\\u?|[a-f0-9è+]|\PC){0,40}") {
            prop_assert!(words(&text).count() <= text.len() / CHARACTERS_MIN);
        }
    }
}

//! Admits the operator to the search of the operations page.
//!
//! Whoever can write the data folder can read the log anyway. So `quorate ui` stores the hash of a
//! new token there, with the time at which it expires. No route issues one, and no backup has one.

use quorate_proof::sha256;
use quorate_system::files;
use quorate_types::UnixMillis;
use std::{fs, io, path::Path};

const FILE: &str = "ui-token";
const VALID_MS: u64 = 3_600_000;

/// Returns a token that is valid for an hour. It replaces the previous one.
///
/// # Errors
/// If the data folder cannot be written.
pub fn issue(data: &Path, now: UnixMillis) -> io::Result<String> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(|error| io::Error::other(error.to_string()))?;
    let token = hex::encode(secret);
    let line = format!("{} {}\n", sha256(token.as_bytes()), now.0 + VALID_MS);
    files::write(&data.join(FILE), line).and(Ok(token))
}

pub(crate) fn is_valid(data: &Path, token: &str, now: UnixMillis) -> bool {
    let line = fs::read_to_string(data.join(FILE)).unwrap_or_default();
    let Some((hash, end)) = line.trim_end().split_once(' ') else { return false };
    // A clock that was set back must not extend it.
    let left_ms = end.parse::<u64>().ok().and_then(|end| end.checked_sub(now.0));
    left_ms.is_some_and(|ms| ms <= VALID_MS + 60_000)
        && hash == sha256(token.as_bytes()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_token_is_valid_and_only_for_an_hour() {
        let folder = tempfile::tempdir().unwrap();
        let (data, now) = (folder.path(), 10 * VALID_MS);
        assert!(!is_valid(data, "", UnixMillis(now)));
        let [old, new] = [(); 2].map(|()| issue(data, UnixMillis(now)).unwrap());
        let is_valid_at = |ms| is_valid(data, &new, UnixMillis(ms));
        let times = [now - VALID_MS, now, now + VALID_MS, now + VALID_MS + 1];
        assert_eq!(times.map(is_valid_at), [false, true, true, false]);
        assert!(!is_valid(data, &old, UnixMillis(now)));
        assert!(!fs::read_to_string(data.join(FILE)).unwrap().contains(&new));
    }
}

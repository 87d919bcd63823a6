//! Reads and stores the values that programs get from the common secret.
//!
//! A replica derives them from `common.key`. A sequencer never has that file. It gets the derived
//! values from the replicas, and stores them in `program.key`:
//!
//! ```text
//! quorate-program-secret/1
//! secret 64-HEX-DIGITS
//! hash-seed NUMBER
//! ```

use super::AgreedError;
use quorate_crypto::{CommonSecret, KeyError};
use quorate_replica::checkpoints::ProgramSecret;
use quorate_system::files::write_private;
use quorate_types::{Digest, Sha256, plain_text};
use quorate_version::parse_digest;
use std::{fs, io, os::unix::fs::PermissionsExt as _, path::Path};

const FILE: &str = "program.key";
const FORMAT: &str = "quorate-program-secret/1";

/// Returns the programs' secret, from `common.key` or else from `program.key`.
///
/// # Errors
/// [`AgreedError::NoSecretYet`] if the folder has neither file.
pub fn read_program_secret(keys_dir: &Path) -> Result<ProgramSecret, AgreedError> {
    match CommonSecret::read(keys_dir) {
        Ok(common) => {
            // If the seed were public, a client could choose keys that make dictionaries slow.
            let [a, b, c, d, ..] = derive(&common, "order of sets");
            let hash_seed = u32::from_be_bytes([a, b, c, d]);
            Ok(ProgramSecret { secret: derive(&common, "programs"), hash_seed })
        }
        Err(KeyError::Missing { .. }) => {
            let path = keys_dir.join(FILE);
            read(&path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => AgreedError::NoSecretYet,
                _ => AgreedError::Secret(format!("{}: {error}", path.display())),
            })
        }
        Err(error) => Err(AgreedError::Secret(error.to_string())),
    }
}

/// Writes `program.key`, which only this user may read. A crash leaves the old file or the new one.
pub fn save_program_secret(keys_dir: &Path, secret: &ProgramSecret) -> io::Result<()> {
    let hex = Digest(secret.secret);
    let seed = secret.hash_seed;
    write_private(&keys_dir.join(FILE), format!("{FORMAT}\nsecret {hex}\nhash-seed {seed}\n"))
}

/// Derives a value for one purpose. It reveals neither the secret nor other derived values.
fn derive(secret: &CommonSecret, purpose: &str) -> [u8; 32] {
    Sha256::of(&[b"quorate-agreed/1 ", secret.bytes().as_ref(), purpose.as_bytes()]).0
}

fn read(path: &Path) -> io::Result<ProgramSecret> {
    let metadata = path.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.permissions().mode() & 0o077 != 0 {
        return Err(io::Error::other("other users have access to it; run `chmod 600` on it"));
    }
    let secret = plain_text(&fs::read(path)?).ok().and_then(|text| parse(&text));
    let reason = "expected a format line, a secret line and a hash-seed line; remove the file, \
                  and the sequencer fetches it again at its next start";
    secret.ok_or_else(|| io::Error::other(reason))
}

fn parse(text: &str) -> Option<ProgramSecret> {
    let [FORMAT, secret, seed] = text.lines().collect::<Vec<_>>()[..] else { return None };
    let secret = parse_digest(secret.strip_prefix("secret ")?)?.0;
    Some(ProgramSecret { secret, hash_seed: seed.strip_prefix("hash-seed ")?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: ProgramSecret = ProgramSecret { secret: [0xab; 32], hash_seed: 7 };

    #[test]
    fn the_saved_secret_is_private_and_survives_an_editor() {
        let keys = tempfile::tempdir().unwrap();
        assert_eq!(read_program_secret(keys.path()), Err(AgreedError::NoSecretYet));
        save_program_secret(keys.path(), &SECRET).unwrap();
        let path = keys.path().join(FILE);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let clean = fs::read_to_string(&path).unwrap();
        let edited = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
        let utf16 = edited.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [clean.into_bytes(), edited.into_bytes(), utf16] {
            fs::write(&path, bytes).unwrap();
            assert_eq!(read_program_secret(keys.path()), Ok(SECRET));
        }
    }

    #[test]
    fn a_damaged_or_public_file_is_refused_by_name() {
        let keys = tempfile::tempdir().unwrap();
        let path = keys.path().join(FILE);
        let refusal = || read_program_secret(keys.path()).unwrap_err().to_string();
        save_program_secret(keys.path(), &SECRET).unwrap();
        fs::write(&path, format!("{FORMAT}\nsecret abab\nhash-seed 7\n")).unwrap();
        assert!(refusal().contains("program.key: expected a format line"), "{}", refusal());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(refusal().contains("chmod 600"), "{}", refusal());
    }
}

//! Pins: the policies that the user has trusted, stored in one file per host and port.

use crate::url::Endpoint;
use quorate_proof::{
    Policy, PolicyChainError, PolicyError, PolicyTree, Strict, epochs::CHAIN_BYTES_MAX,
    policy::POLICY_BYTES_MOST,
};
use quorate_types::{TextError, plain_text};
use std::{
    env, fs, io,
    io::{Read as _, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};
use thiserror::Error;

/// The size limit of a policy file. It exceeds that of a policy, because an editor may save a line
/// feed as six bytes: in UTF-16, after two carriage returns.
const FILE_BYTES_MAX: usize = 2 * CHAIN_BYTES_MAX + POLICY_BYTES_MOST;

/// A directory of pinned policies.
///
/// A pin is permanent until it is removed. A development cluster's pin expires when the process
/// that runs the cluster ends, even by a crash: it is a separate file, which is valid only while
/// that process holds a lock on it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Pins {
    dir: PathBuf,
}

/// The temporary pin of a development cluster. Dropping it removes the pin.
#[derive(Debug)]
pub struct HeldPin {
    path: PathBuf,
    file: fs::File,
}

impl Drop for HeldPin {
    fn drop(&mut self) {
        // Another cluster may have replaced the file with its own pin.
        let is_ours = self.file.metadata().and_then(|ours| {
            let current = fs::metadata(&self.path)?;
            Ok((ours.dev(), ours.ino()) == (current.dev(), current.ino()))
        });
        if is_ours.unwrap_or(false) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Why a policy file cannot be used.
#[derive(Debug, Error)]
pub enum PinError {
    /// Neither `$XDG_CONFIG_HOME` nor `$HOME` is set to an absolute path.
    #[error("there is no home directory for pinned policies; set $HOME")]
    NoHome,
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is not text.
    #[error("{} is {source}", path.display())]
    NoText {
        /// The file.
        path: PathBuf,
        /// The decoding error.
        source: TextError,
    },
    /// The file is not a valid policy.
    #[error("{} is not a policy: {source}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The parse error.
        source: PolicyError,
    },
}

impl PinError {
    /// The stable error code, for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoHome => "no-home",
            Self::Io { source, .. } => {
                let of_chain = source.get_ref().and_then(|it| it.downcast_ref());
                of_chain.map_or("policy-file", PolicyChainError::code)
            }
            Self::NoText { .. } => "file-encoding",
            Self::Malformed { source, .. } => source.code(),
        }
    }
}

impl Pins {
    /// Returns the user's pins, in `$XDG_CONFIG_HOME/quorate/pins` or `~/.config/quorate/pins`.
    ///
    /// # Errors
    /// [`PinError::NoHome`] if neither directory is known.
    pub fn of_user() -> Result<Self, PinError> {
        // The XDG specification says to ignore relative paths.
        let absolute =
            |name| env::var_os(name).map(PathBuf::from).filter(|path: &PathBuf| path.is_absolute());
        let config = absolute("XDG_CONFIG_HOME")
            .or_else(|| absolute("HOME").map(|home| home.join(".config")))
            .ok_or(PinError::NoHome)?;
        Ok(Self::at(config.join("quorate").join("pins")))
    }

    /// Returns the pins in a directory, which does not have to exist yet.
    #[must_use]
    pub fn at(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    /// Returns the path of an endpoint's pin, whether or not the file exists.
    #[must_use]
    pub fn path(&self, endpoint: &Endpoint) -> PathBuf {
        let held = self.held_path(endpoint);
        if is_held(&held) { held } else { self.permanent_path(endpoint) }
    }

    fn permanent_path(&self, endpoint: &Endpoint) -> PathBuf {
        self.dir.join(format!("{}.policy", endpoint.authority()))
    }

    fn held_path(&self, endpoint: &Endpoint) -> PathBuf {
        self.dir.join(format!("{}.held", endpoint.authority()))
    }

    /// Returns the policy that is pinned for an endpoint, if there is one.
    ///
    /// # Errors
    /// As for [`read_policy`]. An unreadable pin is an error, and never counts as a missing pin.
    pub fn find(&self, endpoint: &Endpoint) -> Result<Option<Policy>, PinError> {
        match read_policy(&self.path(endpoint)) {
            Err(PinError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    /// Pins the policy of a development cluster until the returned value is dropped.
    ///
    /// # Errors
    /// [`PinError::Io`] if the file cannot be written or locked.
    pub fn hold(&self, endpoint: &Endpoint, policy: &Policy) -> Result<HeldPin, PinError> {
        let path = self.held_path(endpoint);
        let temporary = self.write_temporary(&path, policy.text())?;
        let hold = || {
            let file = fs::File::open(&temporary)?;
            file.lock()?;
            fs::rename(&temporary, &path)?;
            Ok(file)
        };
        let file = hold().map_err(|source| PinError::Io { path: path.clone(), source })?;
        Ok(HeldPin { path, file })
    }

    /// Pins a policy and replaces any existing pin. It is meant for the creator of a cluster, who
    /// knows the correct policy.
    ///
    /// # Errors
    /// [`PinError::Io`] if the file cannot be written.
    pub fn replace(&self, endpoint: &Endpoint, policy: &Policy) -> Result<(), PinError> {
        self.replace_text(endpoint, policy.text())
    }

    /// Like [`Self::replace`], with the newest policies of a chain. If those make no file of their
    /// own, the pin keeps the chain.
    ///
    /// # Errors
    /// [`PinError`] if the file cannot be written, or could not be read again.
    pub fn replace_with_chain(
        &self,
        endpoint: &Endpoint,
        policies: &PolicyTree,
    ) -> Result<(), PinError> {
        let current = policies
            .current()
            .map_err(|source| PinError::Malformed { path: self.path(endpoint), source })?;
        if Policy::parse(current.text()).is_ok() {
            self.replace(endpoint, &current)
        } else {
            self.replace_text(endpoint, &policies.text())
        }
    }

    fn replace_text(&self, endpoint: &Endpoint, text: &str) -> Result<(), PinError> {
        let _ = fs::remove_file(self.held_path(endpoint));
        let path = self.permanent_path(endpoint);
        let temporary = self.write_temporary(&path, text)?;
        fs::rename(&temporary, &path).map_err(|source| PinError::Io { path, source })?;
        self.sync_dir()
    }

    /// Removes an endpoint's pin. Returns whether there was one.
    ///
    /// # Errors
    /// [`PinError::Io`] if the file cannot be removed.
    pub fn forget(&self, endpoint: &Endpoint) -> Result<bool, PinError> {
        let held = self.held_path(endpoint);
        let was_held = is_held(&held) && fs::remove_file(held).is_ok();
        let path = self.permanent_path(endpoint);
        match fs::remove_file(&path) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(was_held),
            Err(source) => Err(PinError::Io { path, source }),
        }
    }

    /// Makes a new pin's name durable.
    fn sync_dir(&self) -> Result<(), PinError> {
        let synced = fs::File::open(&self.dir).and_then(|dir| dir.sync_all());
        synced.map_err(|source| PinError::Io { path: self.dir.clone(), source })
    }

    fn write_temporary(&self, path: &Path, text: &str) -> Result<PathBuf, PinError> {
        // The policies of two groups with one key can be read only from their chain.
        if let Err(PolicyChainError::Policy(source)) = PolicyTree::parse(text, &Strict) {
            return Err(PinError::Malformed { path: path.to_owned(), source });
        }
        let temporary = path.with_extension(format!("policy.{}", std::process::id()));
        let write = || {
            fs::create_dir_all(&self.dir)?;
            let mut file = fs::File::create(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(|source| PinError::Io { path: temporary.clone(), source })?;
        Ok(temporary)
    }
}

/// Whether the process that holds a pin is still running. The kernel releases its lock at exit.
fn is_held(path: &Path) -> bool {
    let locked = fs::File::open(path).map(|file| file.try_lock_shared());
    matches!(locked, Ok(Err(fs::TryLockError::WouldBlock)))
}

/// Reads a policy file. It normalizes the encoding and the line endings first, so saving the file
/// in an editor does not change the policy's digest.
///
/// # Errors
/// [`PinError::Io`], [`PinError::NoText`] or [`PinError::Malformed`] if the file is unreadable, is
/// not text, or is not a valid policy.
pub fn read_policy(path: &Path) -> Result<Policy, PinError> {
    read_chain(path)?
        .current()
        .map_err(|source| PinError::Malformed { path: path.to_owned(), source })
}

/// Reads a file with a policy chain, or with one policy.
///
/// # Errors
/// As [`read_policy`]. For an invalid chain, [`PinError::Io`] wraps the [`PolicyChainError`].
pub fn read_chain(path: &Path) -> Result<PolicyTree, PinError> {
    let io_error = |source| PinError::Io { path: path.to_owned(), source };
    let malformed = |source| PinError::Malformed { path: path.to_owned(), source };
    let mut bytes = Vec::new();
    let file = fs::File::open(path).map_err(io_error)?;
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(io_error)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(malformed(PolicyError::TooLong));
    }
    let text =
        plain_text(&bytes).map_err(|source| PinError::NoText { path: path.to_owned(), source })?;
    PolicyTree::parse(&text, &Strict).map_err(|error| match error {
        PolicyChainError::Policy(source) => malformed(source),
        error => io_error(io::Error::new(io::ErrorKind::InvalidData, error)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: &str = include_str!("../../proof/testdata/example/policy.txt");

    fn endpoint() -> Endpoint {
        Endpoint::parse("127.0.0.1:7400").unwrap()
    }

    fn other_policy() -> Policy {
        // The same keys in a different order give a different text, and so a different policy.
        let (first, rest) = POLICY.split_once('\n').unwrap();
        let (second, rest) = rest.split_once('\n').unwrap();
        Policy::parse(&format!("{second}\n{first}\n{rest}")).unwrap()
    }

    #[test]
    fn a_pin_can_be_replaced_and_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let pins = Pins::at(dir.path());
        pins.replace(&endpoint(), &Policy::parse(POLICY).unwrap()).unwrap();
        pins.replace(&endpoint(), &other_policy()).unwrap();
        assert_eq!(pins.find(&endpoint()).unwrap().unwrap().text(), other_policy().text());
        assert!(pins.forget(&endpoint()).unwrap());
        assert!(!pins.forget(&endpoint()).unwrap());
    }

    #[test]
    fn the_pin_of_a_development_cluster_expires_with_its_holder() {
        let dir = tempfile::tempdir().unwrap();
        let pins = Pins::at(dir.path());
        let text = |pins: &Pins| pins.find(&endpoint()).unwrap().map(|it| it.text().to_owned());
        pins.replace(&endpoint(), &Policy::parse(POLICY).unwrap()).unwrap();
        let held = pins.hold(&endpoint(), &other_policy()).unwrap();
        assert_eq!(text(&pins).as_deref(), Some(other_policy().text()));
        // Simulate a crash, which closes the file but does not remove it.
        let path = held.path.clone();
        let left = dir.path().join("left");
        fs::hard_link(&path, &left).unwrap();
        drop(held);
        assert!(!path.exists());
        fs::rename(left, path).unwrap();
        assert_eq!(text(&pins).as_deref(), Some(POLICY));
    }

    #[test]
    fn a_policy_that_an_editor_saved_again_is_the_same_policy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("policy.txt");
        let digest = Policy::parse(POLICY).unwrap().digest();
        let crlf = POLICY.replace('\n', "\r\n");
        for saved in [crlf.clone(), format!("\u{feff}{crlf}"), POLICY.trim_end().to_owned()] {
            fs::write(&path, saved).unwrap();
            assert_eq!(read_policy(&path).unwrap().digest(), digest);
        }
        fs::write(&path, b"log \xe9").unwrap();
        assert_eq!(read_policy(&path).unwrap_err().code(), "file-encoding");
    }

    #[test]
    fn a_long_policy_is_read_whole_or_refused_in_any_encoding() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("policy.txt");
        let read = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            read_policy(&path).map(|policy| policy.text().len()).map_err(|error| error.code())
        };
        let too_long = Err("policy-too-long");
        for (length, expected) in
            [(POLICY_BYTES_MOST, Ok(POLICY_BYTES_MOST)), (POLICY_BYTES_MOST + 1, too_long)]
        {
            let text = format!("{POLICY}{}\n", "#".repeat(length - POLICY.len() - 1));
            let crlf = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf16: Vec<u8> = crlf.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for saved in [text.as_bytes(), crlf.as_bytes(), &utf16] {
                assert_eq!(read(saved), expected);
            }
        }
        assert_eq!(read(&vec![b'#'; FILE_BYTES_MAX + 1]), too_long);
    }

    #[test]
    fn an_unreadable_pin_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let pins = Pins::at(dir.path());
        fs::write(pins.path(&endpoint()), "quorum none\n").unwrap();
        assert!(matches!(pins.find(&endpoint()), Err(PinError::Malformed { .. })));
    }
}

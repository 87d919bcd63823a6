//! `quorate keygen FILE`: creates keys.

use crate::{Console, Exit, Failure, files, keys::key_failure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_crypto::{KeyError, PublicKeys, ReplicaKeys, Role, SecretKey};
use std::{
    collections::BTreeMap,
    fs::DirBuilder,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate keygen me.key\n  \
    quorate keygen --replica r0/keys          # the four keys of a replica\n  \
    quorate curl --sign me.key -X PUT -d hello http://127.0.0.1:7400/kv/greeting\n\n\
    The file has mode 0600 and is never overwritten. Its public key identifies the client to\n\
    the service. A gateway cannot alter a signed request.")]
pub(crate) struct Keygen {
    /// Instead, create the four keys of a replica (vote, cosign, log, tls) in a new folder, and
    /// print the public keys in the form that a member has in `quorate.toml`
    #[arg(long)]
    replica: bool,
    /// Instead, create the identity of a trusted counter, and print its public key for
    /// `counter_identities`. Run this as the counter's user
    #[arg(long, conflicts_with = "replica")]
    counter: bool,
    /// The file to write; with --replica, the folder
    file: PathBuf,
}

impl Keygen {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        if self.replica {
            return self.create_replica_keys(console);
        }
        let role = if self.counter { Role::Counter } else { Role::Client };
        let key = SecretKey::generate(role).map_err(key_failure)?;
        check_absent(&self.file)?;
        files::create_one(&self.file, |path| key.create(path).map_err(key_failure))
            .map_err(as_key_io)?;
        let public =
            if self.counter { key.public().to_string() } else { STANDARD.encode(key.public().0) };
        let text = format!("{}: a {role} key, public {public}", self.file.display());
        let file = self.file.to_string_lossy();
        console.result(&serde_json::json!({ "file": file, "public": public }), text);
        Ok(Exit::Done)
    }

    fn create_replica_keys(&self, console: &Console) -> Result<Exit, Failure> {
        let keys = ReplicaKeys::generate().map_err(key_failure)?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.file);
        created.map_err(|source| key_failure(KeyError::Io { path: self.file.clone(), source }))?;
        let save = |folder: &Path| {
            for key in [&keys.vote, &keys.cosign, &keys.log, &keys.tls] {
                check_absent(&self.file.join(key.role().file_name()))?;
            }
            keys.save(folder).map_err(key_failure)
        };
        files::create(&self.file, "keys", save).map_err(as_key_io)?;
        let PublicKeys { vote, cosign, log, tls } = keys.public();
        let named = [("vote", vote), ("cosign", cosign), ("log", log), ("tls", tls)];
        let public = BTreeMap::from(named.map(|(name, key)| (name, key.to_string())));
        let text = named.map(|(name, key)| format!("{name} = \"{key}\"")).join("\n");
        let folder = self.file.to_string_lossy();
        console.result(&serde_json::json!({ "folder": folder, "public": public }), text);
        Ok(Exit::Done)
    }
}

fn check_absent(path: &Path) -> Result<(), Failure> {
    match path.symlink_metadata() {
        Ok(_) => Err(key_failure(KeyError::Exists { path: path.to_owned() })),
        Err(_) => Ok(()),
    }
}

/// Reports every failure to write a key as `key-io`, whichever step failed.
fn as_key_io(failure: Failure) -> Failure {
    if failure.code == "file" { Failure { code: "key-io".into(), ..failure } } else { failure }
}

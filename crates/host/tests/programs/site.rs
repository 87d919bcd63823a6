//! The folder of one replica or sequencer, with the files of the program.

use quorate_crypto::{CommonSecret, SecretShare};
use quorate_host::{
    CallRules,
    agreed::{AgreedValues, read_program_secret, save_program_secret},
    program::ProgramPlan,
};
use quorate_proof::{ChainRules, Coverage};
use quorate_sandbox::{Notice, NoticeBoard};
use quorate_store::states::KeptStates;
use quorate_types::{Digest, Request, Salt, UnixMillis};
use quorate_version::Version;
use std::{fs, path::PathBuf};

pub(crate) const NAME: &str = "shop.example";
pub(crate) const GENESIS: UnixMillis = UnixMillis(1_763_658_123_456);
pub(crate) const BODY_MAX: usize = 1 << 20;

pub(crate) struct Site(tempfile::TempDir, NoticeBoard);

/// Returns the command line of a version that shows this name in its answers.
pub(crate) fn command(version: &str) -> String {
    format!("python3 shop.py {{port}} {version} \"$QUORATE_START_SEED\" $QUORATE_START_TIME")
}

/// Returns a request without a body. `number` makes it unique.
pub(crate) fn request(method: &str, path: &str, number: u64) -> Request {
    Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: "".into(),
        salt: Salt(u128::from(number).to_le_bytes()),
        signature: None,
    }
}

pub(crate) fn call_rules() -> CallRules {
    CallRules {
        authority: NAME.to_owned(),
        public_urls: Vec::new(),
        epochs: Default::default(),
        chain: ChainRules::NEWEST,
        coverage: Coverage::default(),
        volatile: Vec::new(),
        canonical_json: false,
        body_max: BODY_MAX,
        call_timeout: crate::TIMEOUT,
        reserved_paths: Vec::new(),
        hardening: quorate_proof::Hardening::V1,
    }
}

impl Site {
    /// Creates a folder without a secret.
    pub(crate) fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap(), NoticeBoard::default());
        for name in ["keys", "shop", "data"] {
            fs::create_dir(site.path(name)).unwrap();
        }
        fs::write(site.path("shop/shop.py"), include_str!("shop.py")).unwrap();
        site
    }

    pub(crate) fn with_common_secret() -> Self {
        let site = Self::new();
        let secret = CommonSecret::from_shares([&SecretShare::generate().unwrap()]);
        secret.create(&site.keys()).unwrap();
        site
    }

    /// Creates the folder of another replica of the same cluster.
    pub(crate) fn sibling_replica(&self) -> Self {
        let site = Self::new();
        fs::copy(self.path("keys/common.key"), site.path("keys/common.key")).unwrap();
        site
    }

    /// Creates the folder of a sequencer of the same cluster.
    pub(crate) fn sibling_sequencer(&self) -> Self {
        let site = Self::new();
        save_program_secret(&site.keys(), &read_program_secret(&self.keys()).unwrap()).unwrap();
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn keys(&self) -> PathBuf {
        self.path("keys")
    }

    pub(crate) fn states(&self) -> KeptStates {
        self.plan().store().states()
    }

    /// Stores a version, as a deployment does.
    pub(crate) fn add(&self, command: &str) -> Digest {
        self.states().versions().add(command, Some(&self.path("shop"))).unwrap().0
    }

    pub(crate) fn wait_for(&self, notice: &Notice) {
        crate::wait_until(|| self.1.all().contains(notice));
    }

    /// Returns whether a process holds the program's lock.
    pub(crate) fn is_program_running(&self) -> bool {
        fs::File::open(self.path("data/program/lock")).unwrap().try_lock().is_err()
    }

    /// Returns the version with this stored text, and with the shop's files.
    pub(crate) fn version(&self, text: impl Into<String>) -> Version {
        let mut version = Version::parse(text.into()).unwrap();
        version.files = Some(self.path("shop"));
        version
    }

    pub(crate) fn plan(&self) -> ProgramPlan {
        ProgramPlan {
            version: self.version(command("one")),
            home: self.path("data/program"),
            closed: vec![self.keys()],
            notices: self.1.clone(),
            agreed: Some(AgreedValues::at_genesis(self.keys(), GENESIS.0)),
            start_timeout: crate::TIMEOUT,
            ..ProgramPlan::default()
        }
    }
}

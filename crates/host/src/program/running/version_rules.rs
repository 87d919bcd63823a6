//! What the running version of a program changes in its calls.

use crate::{
    agreed::ProgramSecret,
    program::people::{CookieTable, Users, counts_cookies},
};
use quorate_proof::sha256;
use quorate_replica::instance::CallLog;
use quorate_sandbox::NoticeBoard;
use quorate_system::locked;
use quorate_types::Digest;
use quorate_version::{Behaviour, BodyRules, Mechanism, Profile};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

/// The rules of a version for requests and responses. The default is that of a service by URL.
#[derive(Clone, Debug, Default)]
pub(crate) struct VersionRules {
    pub(crate) body: BodyRules,
    pub(crate) volatile: Arc<BTreeSet<String>>,
    pub(crate) behaviour: Behaviour,
    /// Whether a tick only moves the program's clock.
    pub(crate) has_ticks: bool,
    pub(crate) users: Option<Arc<Users>>,
    /// All clients of one start share it.
    pub(crate) cookies: Arc<Mutex<CookieTable>>,
    pub(crate) notices: NoticeBoard,
    secret: Option<ProgramSecret>,
}

impl VersionRules {
    /// `secret` is that of the instance's start. A replay has it too, unlike the newest epoch's.
    pub(crate) fn of(
        rules: &Profile,
        secret: Option<ProgramSecret>,
        cookies: CookieTable,
    ) -> Result<Self, String> {
        Ok(Self {
            body: BodyRules::new(&rules.replace)?,
            volatile: Arc::new(rules.volatile.clone()),
            behaviour: rules.behaviour(),
            has_ticks: rules.behaviour().makes_up_turns && rules.has(Mechanism::Timers),
            users: rules.users.clone().map(|rules| Users::new(rules).into()),
            cookies: Mutex::new(cookies).into(),
            notices: NoticeBoard::default(),
            secret,
        })
    }

    /// Forgets the cookies of responses that the log has replaced, as after a disagreement. Each
    /// instance may have noted others, and its states would differ from then on.
    pub(crate) fn forget_unsent_cookies(&self, log: &impl CallLog) {
        let is_unsent = |entry| log.exchange(entry).is_some_and(|it| !counts_cookies(&it.response));
        locked(&self.cookies).forget(is_unsent);
    }

    /// Returns the value of `Quorate-Seed` for a call with this seed, which its client can compute.
    pub(crate) fn shown_seed(&self, seed: Digest) -> Digest {
        match self.secret {
            Some(ProgramSecret { secret, .. }) if self.behaviour.hides_seed => {
                sha256(&[b"quorate-seed/2", &secret[..], &seed.0].concat())
            }
            _ => seed,
        }
    }
}

//! What the running version of a program changes in its calls.

use crate::{
    BodyRules,
    agreed::ProgramSecret,
    program::{Preamble, rules::edition::Behaviour},
};
use quorate_proof::sha256;
use quorate_types::Digest;
use std::{collections::BTreeSet, sync::Arc};

/// The rules of a version for requests and responses. The default is that of a service by URL.
#[derive(Clone, Debug, Default)]
pub(crate) struct VersionRules {
    pub(super) body: BodyRules,
    pub(super) volatile: Arc<BTreeSet<String>>,
    pub(super) behaviour: Behaviour,
    secret: Option<ProgramSecret>,
}

impl VersionRules {
    /// `secret` is that of the instance's start. A replay has it too, unlike the newest epoch's.
    pub(crate) fn of(rules: &Preamble, secret: Option<ProgramSecret>) -> Result<Self, String> {
        Ok(Self {
            body: BodyRules::new(rules.replace.as_deref().unwrap_or_default())?,
            volatile: Arc::new(rules.volatile.clone().unwrap_or_default()),
            behaviour: rules.behaviour(),
            secret,
        })
    }

    /// Returns the value of `Quorate-Seed` for a call with this seed, which its client can compute.
    pub(super) fn shown_seed(&self, seed: Digest) -> Digest {
        match self.secret {
            Some(ProgramSecret { secret, .. }) if self.behaviour.hides_seed => {
                sha256(&[b"quorate-seed/2", &secret[..], &seed.0].concat())
            }
            _ => seed,
        }
    }
}

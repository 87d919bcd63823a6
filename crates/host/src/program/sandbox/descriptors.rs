//! The limit on open files that every program has, from edition 3 on. Operators' own limits differ,
//! and a program that reaches its limit answers differently.

use crate::program::{Profile, ProgramError, rules::profile::AGREED_DESCRIPTORS};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;

impl Profile {
    /// Returns the program's limit, unless it inherits one.
    pub(crate) fn descriptors(&self) -> Option<u64> {
        self.behaviour().limits_descriptors.then_some(AGREED_DESCRIPTORS)
    }

    /// Checks that this process could give a program its limit.
    pub(crate) fn check_descriptors(&self) -> Result<(), ProgramError> {
        self.check_hard_limit(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX))
    }

    fn check_hard_limit(&self, limit: u64) -> Result<(), ProgramError> {
        if self.descriptors() > Some(limit) {
            Err(ProgramError::FewDescriptors(limit))
        } else {
            Ok(())
        }
    }
}

/// Gives this process and its descendants a limit that they cannot raise.
pub(crate) fn set_limit(limit: u64) -> io::Result<()> {
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum: Some(limit) })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_edition_3_refuses_a_machine_with_a_lower_limit() {
        let check = |edition, limit| Profile { edition, ..Profile::NEWEST }.check_hard_limit(limit);
        assert_eq!(check(3, 4_096).unwrap_err().code(), "descriptors-few");
        assert!(check(3, AGREED_DESCRIPTORS).is_ok() && check(2, 4_096).is_ok());
    }
}

//! Linux's rules for a process's users and groups; see credentials(7).
//!
//! They include the refusals, because programs check that they cannot become root again.

use quorate_version::rules::user::{ImageUser, Owner};
use rustix::io::Errno;
use std::rc::Rc;

/// As an argument, this leaves an id as it is.
const UNCHANGED: u32 = u32::MAX;

/// The ids of one kind: users or groups.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Ids {
    pub(super) real: u32,
    pub(super) effective: u32,
    pub(super) saved: u32,
    /// Only `setfsuid` and `setfsgid` show this one.
    pub(super) files: u32,
}

/// What `setuid`, `setreuid` and `setresuid` ask for, or their like for groups.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    One(u32),
    Two([u32; 2]),
    Three([u32; 3]),
}

impl Ids {
    fn all(id: u32) -> Self {
        Self { real: id, effective: id, saved: id, files: id }
    }

    pub(super) fn change(&mut self, change: Change, is_privileged: bool) -> Result<(), Errno> {
        let Self { real, effective, saved, .. } = *self;
        let permit = |asked: u32, held: &[u32]| {
            let is_allowed = is_privileged || asked == UNCHANGED || held.contains(&asked);
            if is_allowed { Ok(()) } else { Err(Errno::PERM) }
        };
        let asked = match change {
            Change::One(UNCHANGED) => return Err(Errno::INVAL),
            Change::One(id) if is_privileged => [id; 3],
            Change::One(id) => permit(id, &[real, saved]).and(Ok([real, id, saved]))?,
            Change::Two([new_real, new_effective]) => {
                permit(new_real, &[real, effective])?;
                permit(new_effective, &[real, effective, saved])?;
                let is_saved = new_real != UNCHANGED || ![UNCHANGED, real].contains(&new_effective);
                let new_effective =
                    if new_effective == UNCHANGED { effective } else { new_effective };
                [new_real, new_effective, if is_saved { new_effective } else { saved }]
            }
            Change::Three(ids) => {
                ids.into_iter().try_for_each(|id| permit(id, &[real, effective, saved]))?;
                ids
            }
        };
        for (id, new) in
            [&mut self.real, &mut self.effective, &mut self.saved].into_iter().zip(asked)
        {
            if new != UNCHANGED {
                *id = new;
            }
        }
        self.files = self.effective;
        Ok(())
    }

    /// Returns the former id for files, whether or not it may change.
    pub(super) fn change_for_files(&mut self, id: u32, is_privileged: bool) -> u32 {
        let former = self.files;
        if id != UNCHANGED
            && (is_privileged || [self.real, self.effective, self.saved].contains(&id))
        {
            self.files = id;
        }
        former
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Credentials {
    pub(super) users: Ids,
    pub(super) groups: Ids,
    pub(super) further_groups: Rc<[u32]>,
    /// Whether root has asked to keep its rights after a change of users, as `setpriv` does.
    pub(super) keeps_rights: bool,
}

impl Credentials {
    pub(super) fn of(user: &ImageUser) -> Self {
        Self {
            users: Ids::all(user.ids.user),
            groups: Ids::all(user.ids.group),
            further_groups: user.groups.as_slice().into(),
            keeps_rights: false,
        }
    }

    pub(super) fn is_privileged(&self) -> bool {
        self.users.effective == 0 || self.keeps_rights
    }

    pub(super) fn effective(&self) -> Owner {
        Owner { user: self.users.effective, group: self.groups.effective }
    }

    pub(super) fn on_exec(&mut self) {
        self.keeps_rights = false;
        for ids in [&mut self.users, &mut self.groups] {
            *ids = Ids { real: ids.real, ..Ids::all(ids.effective) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Change::*, *};

    const SAME: u32 = UNCHANGED;

    /// Returns the users after some changes by root, or the last one's error.
    fn after(changes: &[Change]) -> Result<[u32; 3], Errno> {
        let mut process = Credentials::of(&ImageUser::default());
        for change in changes {
            process.users.change(*change, process.is_privileged())?;
        }
        Ok([process.users.real, process.users.effective, process.users.saved])
    }

    #[test]
    fn root_can_return_only_while_it_holds_its_id() {
        assert_eq!(after(&[One(7)]), Ok([7, 7, 7]));
        assert_eq!(after(&[One(7), One(0)]), Err(Errno::PERM));
        assert_eq!(after(&[One(7), Two([SAME, 0])]), Err(Errno::PERM));
        assert_eq!(after(&[One(7), Three([SAME, SAME, 8])]), Err(Errno::PERM));
        assert_eq!(after(&[Three([SAME, 7, SAME]), One(0)]), Ok([0, 0, 0]));
        assert_eq!(after(&[Three([7, 7, 0]), One(0)]), Ok([7, 0, 0]));
        assert_eq!(after(&[One(SAME)]), Err(Errno::INVAL));
    }

    #[test]
    fn setreuid_saves_the_effective_id_unless_it_returns_to_the_real_one() {
        assert_eq!(after(&[Two([SAME, 7])]), Ok([0, 7, 7]));
        assert_eq!(after(&[Two([SAME, 7]), Two([SAME, 0])]), Ok([0, 0, 7]));
        assert_eq!(after(&[Two([SAME, 7]), Two([7, 0])]), Ok([7, 0, 0]));
        assert_eq!(after(&[Three([7, 7, 0]), Two([0, SAME])]), Err(Errno::PERM));
    }

    #[test]
    fn an_exec_ends_the_kept_rights_and_the_saved_id() {
        let mut process =
            Credentials { keeps_rights: true, ..Credentials::of(&ImageUser::default()) };
        process.users.change(Three([7, 7, 0]), true).unwrap();
        assert!(process.is_privileged());
        process.on_exec();
        assert!(!process.is_privileged());
        assert_eq!(process.users, Ids::all(7));
    }
}

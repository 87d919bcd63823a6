//! Linux's rules for the capabilities of a thread; see capabilities(7).

use crate::tracer::credentials::{Credentials, Ids};
use quorate_inodes::{Actor, Rights};
use quorate_version::rules::user::{ImageUser, Owner};
use rustix::{
    io::Errno,
    thread::{CapabilitiesSecureBits as Bits, CapabilitySet as Set},
};

/// The number of the highest capability. Kernels differ in that.
const LAST: u64 = 40;

/// Those that follow the user for files.
const FOR_FILES: Set = Set::CHOWN
    .union(Set::DAC_OVERRIDE)
    .union(Set::DAC_READ_SEARCH)
    .union(Set::FOWNER)
    .union(Set::FSETID)
    .union(Set::LINUX_IMMUTABLE)
    .union(Set::MKNOD)
    .union(Set::MAC_OVERRIDE);

/// Each secure bit has its lock just above it.
const LOCKS: u32 = 0b1010_1010;

/// A thread's ids and capabilities.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(in crate::tracer) struct Privileges {
    pub(in crate::tracer) credentials: Credentials,
    pub(super) effective: Set,
    pub(super) permitted: Set,
    pub(super) inheritable: Set,
    bounding: Set,
    ambient: Set,
    secure_bits: Bits,
    gains_none: bool,
}

fn require(is_allowed: bool) -> Result<(), Errno> {
    if is_allowed { Ok(()) } else { Err(Errno::PERM) }
}

fn numbered(number: u64) -> Result<Set, Errno> {
    if number <= LAST { Ok(Set::from_bits_retain(1 << number)) } else { Err(Errno::INVAL) }
}

impl Privileges {
    /// Returns those with which a container's runtime executes the entrypoint.
    pub(super) fn first(user: &ImageUser, capabilities: Set, gains_none: bool) -> Self {
        Self {
            credentials: Credentials::of(user),
            effective: capabilities,
            permitted: capabilities,
            inheritable: Set::empty(),
            bounding: capabilities,
            ambient: Set::empty(),
            secure_bits: Bits::empty(),
            gains_none,
        }
    }

    fn actor_with(&self, id: impl Fn(&Ids) -> u32, capabilities: Set) -> Actor {
        let Credentials { users, groups, further_groups, .. } = &self.credentials;
        let ids = Owner { user: id(users), group: id(groups) };
        Actor { ids, groups: further_groups.clone(), capabilities }
    }

    pub(super) fn actor(&self) -> Actor {
        self.actor_with(|ids| ids.files, self.effective)
    }

    /// Returns who `access` asks for.
    pub(super) fn real_actor(&self) -> Actor {
        let capabilities = match self.credentials.users.real {
            _ if self.secure_bits.contains(Bits::NO_SETUID_FIXUP) => self.effective,
            0 => self.permitted,
            _ => Set::empty(),
        };
        self.actor_with(|ids| ids.real, capabilities)
    }

    /// Adjusts the capabilities after a change of the users, which were these before.
    pub(super) fn follow_users(&mut self, old: Ids, is_for_files: bool) {
        let new = self.credentials.users;
        let has_root = |ids: Ids| [ids.real, ids.effective, ids.saved].contains(&0);
        if self.secure_bits.contains(Bits::NO_SETUID_FIXUP) {
            return;
        }
        if has_root(old) && !has_root(new) {
            self.ambient = Set::empty();
            if !self.secure_bits.contains(Bits::KEEP_CAPS) {
                self.permitted = Set::empty();
                self.effective = Set::empty();
            }
        }
        let (before, after, affected) = if is_for_files {
            (old.files, new.files, FOR_FILES)
        } else {
            (old.effective, new.effective, Set::from_bits_retain(u64::MAX))
        };
        if before == 0 && after != 0 {
            self.effective -= affected;
        } else if before != 0 && after == 0 {
            self.effective |= self.permitted & affected;
        }
    }

    /// Follows `capset`.
    pub(super) fn set(&mut self, sets: [Set; 3]) -> Result<(), Errno> {
        let known = Set::from_bits_retain((2 << LAST) - 1);
        let [effective, permitted, inheritable] = sets.map(|set| set & known);
        let may_add = self.effective.contains(Set::SETPCAP);
        require(may_add || (self.inheritable | self.permitted).contains(inheritable))?;
        require((self.inheritable | self.bounding).contains(inheritable))?;
        require(self.permitted.contains(permitted) && permitted.contains(effective))?;
        let ambient = self.ambient & permitted & inheritable;
        *self = Self { effective, permitted, inheritable, ambient, ..self.clone() };
        Ok(())
    }

    /// Follows `prctl` with one of the options for privileges.
    pub(super) fn control(&mut self, option: i32, [first, second]: [u64; 2]) -> Result<u64, Errno> {
        let may_change = self.effective.contains(Set::SETPCAP);
        match option {
            libc::PR_GET_KEEPCAPS => return Ok(self.secure_bits.contains(Bits::KEEP_CAPS).into()),
            libc::PR_GET_SECUREBITS => return Ok(self.secure_bits.bits().into()),
            libc::PR_GET_NO_NEW_PRIVS => return Ok(self.gains_none.into()),
            libc::PR_CAPBSET_READ => return Ok(self.bounding.contains(numbered(first)?).into()),
            libc::PR_CAP_AMBIENT => return self.control_ambient(first as i32, second),
            libc::PR_SET_KEEPCAPS if first <= 1 => {
                require(!self.secure_bits.contains(Bits::KEEP_CAPS_LOCKED))?;
                self.secure_bits.set(Bits::KEEP_CAPS, first == 1);
            }
            libc::PR_SET_SECUREBITS => {
                let old = self.secure_bits.bits();
                let locked = old & LOCKS | (old & LOCKS) >> 1;
                require(may_change && first <= 0xff && (old ^ first as u32) & locked == 0)?;
                self.secure_bits = Bits::from_bits_retain(first as u32);
            }
            libc::PR_SET_NO_NEW_PRIVS if first == 1 => self.gains_none = true,
            libc::PR_CAPBSET_DROP => self.bounding -= require(may_change).and(numbered(first))?,
            _ => return Err(Errno::INVAL),
        }
        Ok(0)
    }

    fn control_ambient(&mut self, command: i32, number: u64) -> Result<u64, Errno> {
        let named = numbered(number)?;
        match command {
            libc::PR_CAP_AMBIENT_IS_SET => return Ok(self.ambient.contains(named).into()),
            libc::PR_CAP_AMBIENT_RAISE => {
                require((self.permitted & self.inheritable).contains(named))?;
                require(!self.secure_bits.contains(Bits::NO_CAP_AMBIENT_RAISE))?;
                self.ambient |= named;
            }
            libc::PR_CAP_AMBIENT_LOWER => self.ambient -= named,
            libc::PR_CAP_AMBIENT_CLEAR_ALL => self.ambient = Set::empty(),
            _ => return Err(Errno::INVAL),
        }
        Ok(0)
    }

    /// Follows the execution of a file. Returns the value of `AT_SECURE`.
    pub(super) fn execute(&mut self, file: Option<&Rights>) -> bool {
        let before = self.credentials.effective();
        let Credentials { users, groups, .. } = &mut self.credentials;
        if let Some(file) = file
            && !self.gains_none
        {
            let (user, group) = file.given_ids();
            users.effective = user.unwrap_or(users.effective);
            groups.effective = group.unwrap_or(groups.effective);
        }
        self.credentials.on_exec();
        let Credentials { users, groups, .. } = self.credentials;
        let given = file.map(|file| file.capabilities).unwrap_or_default();
        let mut permitted = Set::from_bits_retain(given.permitted) & self.bounding
            | Set::from_bits_retain(given.inheritable) & self.inheritable;
        let mut is_effective = given.is_effective;
        // A set-user-ID file with capabilities gives only those.
        let is_root = users.real == 0 || users.effective == 0 && given.is_empty();
        if is_root && !self.secure_bits.contains(Bits::NO_ROOT) {
            permitted = self.bounding | self.inheritable;
            is_effective |= users.effective == 0;
        }
        if self.gains_none {
            permitted &= self.permitted;
        }
        if !given.is_empty() || self.credentials.effective() != before {
            self.ambient = Set::empty();
        }
        self.permitted = permitted | self.ambient;
        self.effective = if is_effective { self.permitted } else { self.ambient };
        self.secure_bits -= Bits::KEEP_CAPS;
        let has_gained = is_effective || self.permitted != self.ambient;
        users.effective != users.real
            || groups.effective != groups.real
            || users.real != 0 && has_gained
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tracer::credentials::Change;
    use quorate_inodes::FileCapabilities;

    const HELD: Set = Set::CHOWN.union(Set::SETUID).union(Set::SETPCAP);

    fn started(user: u32, gains_none: bool) -> Privileges {
        let user = ImageUser { ids: Owner { user, group: user }, groups: Vec::new() };
        let mut first = Privileges::first(&user, HELD, gains_none);
        assert!(!first.execute(None));
        first
    }

    fn change(own: &mut Privileges, change: Change) -> Result<(), Errno> {
        let old = own.credentials.users;
        own.credentials.users.change(change, own.effective.contains(Set::SETUID))?;
        own.follow_users(old, false);
        Ok(())
    }

    #[test]
    fn root_gets_its_capabilities_back_only_while_it_keeps_one_of_its_ids() {
        let mut own = started(0, false);
        change(&mut own, Change::Three([7, 7, 0])).unwrap();
        assert_eq!((own.effective, own.permitted), (Set::empty(), HELD));
        change(&mut own, Change::One(0)).unwrap();
        assert_eq!(own.effective, HELD);
        change(&mut own, Change::One(7)).unwrap();
        assert_eq!(change(&mut own, Change::One(0)), Err(Errno::PERM));
        assert_eq!(own.set([HELD; 3]), Err(Errno::PERM));
    }

    #[test]
    fn a_set_user_id_file_raises_rights_unless_that_is_forbidden() {
        let file = Rights::new(Some(Owner::default()), 0o104_755);
        for gains_none in [false, true] {
            let mut own = started(7, gains_none);
            assert_eq!(own.permitted, Set::empty());
            assert_eq!(own.execute(Some(&file)), !gains_none);
            let expected = if gains_none { (7, Set::empty()) } else { (0, HELD) };
            assert_eq!((own.actor().ids.user, own.effective), expected);
            assert_eq!(own.real_actor().capabilities, Set::empty());
        }
    }

    #[test]
    fn a_file_gives_no_capability_beyond_the_bounding_set() {
        let permitted = (Set::CHOWN | Set::SYS_ADMIN).bits();
        let capabilities = FileCapabilities { permitted, inheritable: 0, is_effective: true };
        let mut own = started(7, false);
        assert!(own.execute(Some(&Rights { capabilities, ..Rights::new(None, 0o100_755) })));
        assert_eq!(own.effective, Set::CHOWN);
        own.execute(None);
        assert_eq!(own.permitted, Set::empty());
    }

    #[test]
    fn an_ambient_capability_outlasts_the_change_of_users_and_the_execution() {
        let mut own = started(0, false);
        own.control(libc::PR_SET_KEEPCAPS, [1, 0]).unwrap();
        change(&mut own, Change::One(7)).unwrap();
        own.set([Set::CHOWN; 3]).unwrap();
        own.control(libc::PR_CAP_AMBIENT, [libc::PR_CAP_AMBIENT_RAISE as u64, 0]).unwrap();
        assert!(!own.execute(None));
        assert_eq!(own.effective, Set::CHOWN);
        assert_eq!(own.control(libc::PR_GET_KEEPCAPS, [0, 0]), Ok(0));
    }

    #[test]
    fn a_locked_secure_bit_stays() {
        let mut own = started(0, false);
        own.control(libc::PR_SET_SECUREBITS, [0b11, 0]).unwrap();
        assert_eq!(own.control(libc::PR_SET_SECUREBITS, [0b10, 0]), Err(Errno::PERM));
        own.execute(None);
        assert_eq!(own.permitted, Set::empty());
    }
}

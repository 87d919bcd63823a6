//! Linux's rules for who may do what to a file; see path_resolution(7), chown(2) and chmod(2).

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_version::rules::user::Owner;
pub use rustix::fs::Access;
use rustix::{fs::FileType, io::Errno, thread::CapabilitySet};
use std::rc::Rc;

/// The bit of a mode that gives a process the file's user.
pub const SET_USER: u32 = 0o4000;

/// Likewise for its group. A folder with this bit passes its group on.
pub const SET_GROUP: u32 = 0o2000;

const STICKY: u32 = 0o1000;
const FOR_ALL_TO_EXECUTE: u32 = 0o111;

/// The group's bit counts only together with that for execution.
const SET_GROUP_AND_EXECUTE: u32 = SET_GROUP | 0o010;

/// The capabilities that a file gives to the process that executes it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct FileCapabilities {
    /// Those that every process gets.
    pub permitted: u64,
    /// Those that a process may pass on.
    pub inheritable: u64,
    /// Whether they take effect at once.
    pub is_effective: bool,
}

impl FileCapabilities {
    /// Reads the value of the attribute `security.capability`.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let word = |at: usize| value.as_chunks().0.get(at).map(|word| u32::from_le_bytes(*word));
        let set = |at| Some(u64::from(word(at)?) | u64::from(word(at + 2).unwrap_or(0)) << 32);
        Some(Self { permitted: set(1)?, inheritable: set(2)?, is_effective: word(0)? & 1 != 0 })
    }

    /// Whether it gives none.
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }
}

/// Who may use a file.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Rights {
    /// `None` if it is unclaimed.
    pub owner: Option<Owner>,
    /// Its type and all its permissions.
    pub mode: u32,
    /// What it gives when it is executed.
    pub capabilities: FileCapabilities,
}

impl Rights {
    /// Returns rights without capabilities.
    pub fn new(owner: Option<Owner>, mode: u32) -> Self {
        Self { owner, mode, capabilities: FileCapabilities::default() }
    }

    /// Returns the file's type.
    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    /// Whether the file is a folder.
    pub fn is_folder(&self) -> bool {
        self.kind() == FileType::Directory
    }

    /// Whether every user may search this folder.
    pub fn is_searchable(&self) -> bool {
        self.owner.is_none() || self.mode & FOR_ALL_TO_EXECUTE == FOR_ALL_TO_EXECUTE
    }

    /// Returns the user and the group that a process gets when it executes the file.
    pub fn given_ids(&self) -> (Option<u32>, Option<u32>) {
        let given = |bits: u32| if self.mode & bits == bits { self.owner } else { None };
        (given(SET_USER).map(|ids| ids.user), given(SET_GROUP_AND_EXECUTE).map(|ids| ids.group))
    }

    /// Whether executing the file can give a process more rights.
    pub fn raises_rights(&self) -> bool {
        self.kind() == FileType::RegularFile
            && (self.given_ids() != (None, None) || !self.capabilities.is_empty())
    }

    /// Returns them with other permissions.
    #[must_use]
    pub fn with_mode(self, mode: u32) -> Self {
        Self { mode: self.mode & !0o7777 | mode & 0o7777, ..self }
    }

    fn lowered(self) -> Self {
        let of_group = if self.mode & 0o010 == 0 { 0 } else { SET_GROUP };
        Self::new(self.owner, self.mode & !(SET_USER | of_group))
    }
}

/// A thread, as far as files are concerned.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Actor {
    /// Its user and its group for files.
    pub ids: Owner,
    /// Its further groups.
    pub groups: Rc<[u32]>,
    /// Its effective capabilities.
    pub capabilities: CapabilitySet,
}

fn require(is_allowed: bool, error: Errno) -> Result<(), Errno> {
    if is_allowed { Ok(()) } else { Err(error) }
}

impl Actor {
    fn has(&self, capability: CapabilitySet) -> bool {
        self.capabilities.contains(capability)
    }

    fn is_in(&self, group: u32) -> bool {
        self.ids.group == group || self.groups.contains(&group)
    }

    /// Whether it may search every folder.
    pub fn searches_all(&self) -> bool {
        self.capabilities.intersects(CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH)
    }

    /// Whether it may do what only a file's owner may.
    pub fn owns(&self, file: &Rights) -> bool {
        self.has(CapabilitySet::FOWNER) || file.owner.is_none_or(|it| it.user == self.ids.user)
    }

    /// Returns what it may do to a file.
    pub fn access_to(&self, file: &Rights) -> Access {
        let can_run = file.is_folder() || file.mode & FOR_ALL_TO_EXECUTE != 0;
        let most = if can_run { 0o7 } else { 0o6 };
        let mut bits = match file.owner {
            Some(_) if self.has(CapabilitySet::DAC_OVERRIDE) => most,
            Some(owner) if owner.user == self.ids.user => file.mode >> 6,
            Some(owner) if self.is_in(owner.group) => file.mode >> 3,
            Some(_other) => file.mode,
            None => most,
        };
        if self.has(CapabilitySet::DAC_READ_SEARCH) {
            bits |= if file.is_folder() { 0o5 } else { 0o4 };
        }
        Access::from_bits_retain((bits & 0o7) as _)
    }

    /// Checks that it may read, write or execute a file.
    pub fn check(&self, file: &Rights, wanted: Access) -> Result<(), Errno> {
        require(self.access_to(file).contains(wanted), Errno::ACCESS)
    }

    /// Checks that it may add a name to a folder.
    pub fn check_create(&self, folder: &Rights) -> Result<(), Errno> {
        self.check(folder, Access::WRITE_OK | Access::EXEC_OK)
    }

    /// Checks that it may remove a file's name from a folder.
    pub fn check_remove(&self, folder: &Rights, file: &Rights) -> Result<(), Errno> {
        self.check_create(folder)?;
        require(folder.mode & STICKY == 0 || self.owns(folder) || self.owns(file), Errno::PERM)
    }

    /// Checks that it may give a file another name, as under `fs.protected_hardlinks`.
    pub fn check_link(&self, file: &Rights) -> Result<(), Errno> {
        let is_harmless = file.kind() == FileType::RegularFile
            && file.given_ids() == (None, None)
            && self.check(file, Access::READ_OK | Access::WRITE_OK).is_ok();
        require(is_harmless || self.owns(file), Errno::PERM)
    }

    /// Returns the rights of a file that it creates in a folder. The `mode` has the type.
    pub fn create(&self, folder: &Rights, mode: u32) -> Rights {
        let inherited = folder.owner.filter(|_owner| folder.mode & SET_GROUP != 0);
        let group = inherited.map_or(self.ids.group, |owner| owner.group);
        let mut file = Rights::new(Some(Owner { group, ..self.ids }), mode);
        if file.is_folder() && inherited.is_some() {
            file.mode |= SET_GROUP;
        } else if file.given_ids().1.is_some() && !self.keeps_group_bit(group) {
            file.mode &= !SET_GROUP;
        }
        file
    }

    fn keeps_group_bit(&self, group: u32) -> bool {
        self.is_in(group) || self.has(CapabilitySet::FSETID)
    }

    /// Returns a file's rights after `chmod`.
    pub fn change_mode(&self, file: &Rights, mode: u32) -> Result<Rights, Errno> {
        require(self.owns(file), Errno::PERM)?;
        let keeps_bit = file.owner.is_none_or(|owner| self.keeps_group_bit(owner.group));
        Ok(file.with_mode(if keeps_bit { mode } else { mode & !SET_GROUP }))
    }

    /// Returns a file's rights after `chown`. It has `seen` this owner, also if it is unclaimed.
    pub fn change_owner(
        &self,
        file: &Rights,
        seen: Owner,
        [user, group]: [Option<u32>; 2],
    ) -> Result<Rights, Errno> {
        let is_own = file.owner.is_none_or(|owner| owner.user == self.ids.user);
        let may_give = |is_usual: bool| self.has(CapabilitySet::CHOWN) || is_own && is_usual;
        require(user.is_none_or(|user| may_give(user == seen.user)), Errno::PERM)?;
        let is_usual = |group: u32| group == seen.group || self.is_in(group);
        require(group.is_none_or(|group| may_give(is_usual(group))), Errno::PERM)?;
        let mut changed = if file.is_folder() { *file } else { file.lowered() };
        require(changed.mode == file.mode || self.owns(file), Errno::PERM)?;
        if user.or(group).is_some() {
            let user = user.unwrap_or(seen.user);
            changed.owner = Some(Owner { user, group: group.unwrap_or(seen.group) });
        }
        Ok(changed)
    }

    /// Returns a file's rights once it can write to that.
    pub fn write(&self, file: &Rights) -> Rights {
        if self.has(CapabilitySet::FSETID) {
            Rights::new(file.owner, file.mode)
        } else {
            file.lowered()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const FILE: u32 = 0o100_000;
    const FOLDER: u32 = 0o040_000;

    fn actor(user: u32, capabilities: CapabilitySet) -> Actor {
        Actor { ids: Owner { user, group: user }, groups: [50].into(), capabilities }
    }

    fn user(id: u32) -> Actor {
        actor(id, CapabilitySet::empty())
    }

    fn owned(user: u32, group: u32, mode: u32) -> Rights {
        Rights::new(Some(Owner { user, group }), mode)
    }

    #[test]
    fn only_the_first_class_that_matches_counts() {
        let file = owned(7, 50, FILE | 0o146);
        assert_eq!(user(7).access_to(&file), Access::EXEC_OK);
        assert_eq!(user(8).access_to(&file), Access::READ_OK);
        let stranger = Actor { groups: [].into(), ..user(8) };
        assert_eq!(stranger.access_to(&file), Access::READ_OK | Access::WRITE_OK);
    }

    #[test]
    fn root_needs_its_capabilities_and_executes_only_programs() {
        let closed = owned(7, 7, FILE | 0o600);
        assert_eq!(user(0).check(&closed, Access::READ_OK), Err(Errno::ACCESS));
        let root = actor(0, CapabilitySet::DAC_OVERRIDE);
        assert_eq!(root.access_to(&closed), Access::READ_OK | Access::WRITE_OK);
        assert_eq!(actor(8, CapabilitySet::DAC_READ_SEARCH).access_to(&closed), Access::READ_OK);
    }

    #[test]
    fn a_sticky_folder_protects_the_files_of_others() {
        let folder = owned(0, 0, FOLDER | 0o1777);
        let file = owned(7, 7, FILE | 0o666);
        assert_eq!(user(7).check_remove(&folder, &file), Ok(()));
        assert_eq!(user(8).check_remove(&folder, &file), Err(Errno::PERM));
        assert_eq!(user(8).check_remove(&folder.with_mode(0o777), &file), Ok(()));
        assert_eq!(user(7).check_remove(&folder.with_mode(0o755), &file), Err(Errno::ACCESS));
    }

    #[test]
    fn a_folder_passes_its_group_on_and_an_unclaimed_file_is_open_until_a_chown() {
        let shared = owned(0, 9, FOLDER | 0o2777);
        assert_eq!(user(7).create(&shared, FOLDER | 0o755), owned(7, 9, FOLDER | 0o2755));
        assert_eq!(user(7).create(&shared, FILE | 0o2755), owned(7, 9, FILE | 0o755));

        let unclaimed = Rights::new(None, FILE | 0o4000);
        assert_eq!(user(8).check(&unclaimed, Access::WRITE_OK), Ok(()));
        assert!(!unclaimed.raises_rights());
        let claimed = user(7).change_owner(&unclaimed, user(7).ids, [None, Some(50)]);
        assert_eq!(claimed, Ok(owned(7, 50, FILE)));
    }

    proptest! {
        #[test]
        fn an_ordinary_user_never_makes_a_file_that_gives_other_ids(
            owner in 6..9_u32, group in 6..9_u32, old in 0..0o7777_u32, new in 0..0o7777_u32,
            asked in prop::array::uniform2(prop::option::of(6..9_u32)),
        ) {
            let actor = user(7);
            let file = owned(owner, group, FILE | old);
            let changed = [
                actor.change_mode(&file, new),
                actor.change_owner(&file, Owner { user: owner, group }, asked),
                Ok(actor.write(&file)),
                Ok(actor.create(&owned(owner, group, FOLDER | old), FILE | new)),
            ];
            for rights in changed.into_iter().flatten() {
                let (user, group) = rights.given_ids();
                prop_assert!(user.unwrap_or(7) == 7 && group.unwrap_or(7) == 7, "{rights:?}");
            }
        }

        #[test]
        fn any_bytes_are_capabilities_or_too_short(
            value in prop::collection::vec(any::<u8>(), 0..30),
        ) {
            prop_assert_eq!(FileCapabilities::parse(&value).is_some(), value.len() >= 12);
        }
    }
}

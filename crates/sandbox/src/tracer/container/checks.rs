//! Looks at a call that names a file, before the kernel runs it.
//!
//! It refuses only what the kernel would allow because one user owns everything. Where the kernel
//! has another error that comes first, such as `EEXIST`, the call passes.

use super::{
    SEARCH,
    answers::{self, Receipt},
    calls::{FileCall, NewTime},
    changes::{Change, Place},
    nodes::{Described, Node, Refusal, examine},
    paths::{Named, Target, Walker},
};
use crate::tracer::{
    Action, AfterCall,
    attributes::owners::{Answer, Viewer},
};
use quorate_inodes::{Access, Actor, FileCapabilities, Rights};
use rustix::{fs::FileType, io::Errno, thread::CapabilitySet};

const DONE: Refusal = Refusal::Answers(Action::Return(0));

type Checked = Result<Change, Refusal>;

pub(super) struct Checks<'a, 'table> {
    pub(super) walker: Walker<'a, 'table>,
    pub(super) receipt: Option<Receipt>,
    /// Whether the service has asked for a read-only root.
    pub(super) is_read_only: bool,
}

/// Returns the file that a path leads to.
fn existing(target: &Target) -> Result<&Node, Refusal> {
    let node = target.node.as_ref().ok_or(Refusal::Fails(Errno::NOENT))?;
    if target.is_barred { Err(Refusal::Fails(Errno::ACCESS)) } else { Ok(node) }
}

impl Checks<'_, '_> {
    pub(super) fn check(mut self, call: FileCall) -> Checked {
        match call {
            FileCall::Stat(file, answer) => self.stat(&file, answer),
            FileCall::Open { file, flags, mode } => self.open(&file, flags, mode),
            FileCall::Access { file, wanted, .. } => self.access(&file, wanted),
            FileCall::Execute(file) => self.usable(&file, Access::EXEC_OK).and(Ok(Change::Nothing)),
            FileCall::Connect(file) => {
                self.usable(&file, Access::WRITE_OK).and(Ok(Change::Nothing))
            }
            FileCall::Enter { folder, is_root } => self.enter(&folder, is_root),
            FileCall::Create(name, mode) => {
                let target = self.walker.find(&name)?;
                Ok(Change::Created(self.vacancy(&target)?, mode))
            }
            FileCall::Link(names) => self.link(&names),
            FileCall::Remove(name) => {
                let target = self.walker.find(&name)?;
                let (place, file) = self.removable(&target)?;
                Ok(Change::Removed(place, file))
            }
            FileCall::Rename(names, flags) => self.rename(&names, flags),
            FileCall::SetMode(file, mode) => {
                let Some(file) = self.changeable(&file)? else { return Ok(Change::Hidden) };
                let rights = self.actor().change_mode(&file.row.rights, mode);
                Ok(Change::Mode(file, rights.map_err(Refusal::Fails)?.mode))
            }
            FileCall::SetOwner(file, ids) => self.set_owner(&file, ids),
            FileCall::SetTimes(file, times) => self.set_times(&file, times),
            FileCall::SetCapabilities(file, given) => self.set_capabilities(&file, given),
            FileCall::Truncate(file) => self.usable(&file, Access::WRITE_OK).map(Change::Truncated),
            FileCall::Map(file) => self.usable(&file, Access::empty()).map(Change::Mapped),
        }
    }

    fn actor(&self) -> &Actor {
        &self.walker.actor
    }

    fn require(&self, file: &Described, wanted: Access) -> Result<(), Refusal> {
        self.actor().check(&file.row.rights, wanted).map_err(Refusal::Fails)
    }

    /// Returns a file's row, or lets the call pass if the kernel supplies that file.
    fn own(&mut self, node: &Node) -> Result<Described, Refusal> {
        self.walker.describe(node)?.ok_or(Refusal::Passes)
    }

    fn usable(&mut self, named: &Named, wanted: Access) -> Result<Described, Refusal> {
        let target = self.walker.find(named)?;
        let file = self.own(existing(&target)?)?;
        self.require(&file, wanted).and(Ok(file))
    }

    /// Lets the program learn a file's number, and lets its library repeat what it learns.
    fn show(&mut self, mut file: Described) -> Result<Described, Refusal> {
        examine(self.walker.table, file.key, &mut file.row)?;
        self.receipt.iter().for_each(|receipt| receipt.give(&self.walker, &file));
        Ok(file)
    }

    fn stat(&mut self, named: &Named, answer: Answer) -> Checked {
        let target = self.walker.find(named)?;
        let Some(file) = self.walker.describe(existing(&target)?)? else {
            let viewer = Viewer { ids: self.actor().ids, changes: 0 };
            return Err(Refusal::Answers(Action::Finish(AfterCall::Owner(answer, viewer))));
        };
        let file = self.show(file)?;
        let written = answers::write(&self.walker, answer, &file);
        Err(if written.is_some() { DONE } else { Refusal::Fails(Errno::FAULT) })
    }

    /// The kernel would answer without the capability that gives the program all of its files.
    fn access(&mut self, named: &Named, wanted: Access) -> Checked {
        let target = self.walker.find(named)?;
        let file = self.own(existing(&target)?)?;
        let file = self.show(file)?;
        self.require(&file, wanted)?;
        let is_refused = wanted.contains(Access::WRITE_OK) && answers::is_read_only(&file.node);
        Err(if is_refused { Refusal::Fails(Errno::ROFS) } else { DONE })
    }

    fn enter(&mut self, named: &Named, is_root: bool) -> Checked {
        let target = self.walker.find(named)?;
        let node = existing(&target)?;
        if !node.is_folder() {
            return Err(Refusal::Fails(Errno::NOTDIR));
        }
        self.walker.describe(node)?.iter().try_for_each(|folder| self.require(folder, SEARCH))?;
        if is_root && !self.actor().capabilities.contains(CapabilitySet::SYS_CHROOT) {
            return Err(Refusal::Fails(Errno::PERM));
        }
        Ok(Change::Nothing)
    }

    fn open(&mut self, named: &Named, flags: i32, mode: u32) -> Checked {
        let flags = if flags & libc::O_PATH == 0 { flags } else { libc::O_PATH };
        let has = |wanted: i32| flags & wanted == wanted;
        let target = self.walker.find(named)?;
        let opened = |place, before| Change::Opened { place, before, flags, mode };
        if has(libc::O_CREAT) && (target.node.is_none() || has(libc::O_EXCL)) {
            return Ok(opened(Some(self.vacancy(&target)?), None));
        }
        let file = self.own(existing(&target)?)?;
        if has(libc::O_TMPFILE) {
            self.actor().check_create(&file.row.rights).map_err(Refusal::Fails)?;
            return Ok(opened(Some(Place { folder: file, name: Vec::new() }), None));
        }
        let mut wanted = match flags & libc::O_ACCMODE {
            _ if has(libc::O_PATH) => Access::empty(),
            libc::O_RDONLY => Access::READ_OK,
            libc::O_WRONLY => Access::WRITE_OK,
            _ => Access::READ_OK | Access::WRITE_OK,
        };
        wanted.set(Access::WRITE_OK, wanted.contains(Access::WRITE_OK) || has(libc::O_TRUNC));
        let writes = wanted.contains(Access::WRITE_OK);
        let is_wrong_kind = if file.node.is_folder() { writes } else { has(libc::O_DIRECTORY) };
        if is_wrong_kind {
            return Err(Refusal::Passes);
        }
        if !writes && !has(libc::O_CREAT) {
            let file = self.show(file)?;
            return self.require(&file, wanted).and(Ok(Change::Nothing));
        }
        self.require(&file, wanted)?;
        if file.node.real.kind() != FileType::RegularFile {
            return Ok(Change::Nothing);
        }
        // Another thread may remove the file first, and the call then creates one.
        let folder = target.folder.as_ref().filter(|_folder| has(libc::O_CREAT));
        let folder = folder.map(|folder| self.walker.describe(folder)).transpose()?.flatten();
        Ok(opened(folder.map(|folder| Place { folder, name: target.name }), Some(file)))
    }

    /// Returns the folder in which a call changes a name.
    fn place(&mut self, target: &Target) -> Result<Place, Refusal> {
        if target.is_barred {
            return Err(Refusal::Fails(Errno::ACCESS));
        }
        let is_name = ![&b"."[..], b".."].contains(&&*target.name);
        match &target.folder {
            Some(folder) if is_name && !folder.mount.is_read_only => {
                Ok(Place { folder: self.own(folder)?, name: target.name.clone() })
            }
            _ => Err(Refusal::Passes),
        }
    }

    fn vacancy(&mut self, target: &Target) -> Result<Place, Refusal> {
        let place = self.place(target)?;
        // The kernel reports a name that is taken, unless another thread has freed it by then.
        if target.node.is_none() {
            self.actor().check_create(&place.folder.row.rights).map_err(Refusal::Fails)?;
        }
        Ok(place)
    }

    fn removable(&mut self, target: &Target) -> Result<(Place, Described), Refusal> {
        let place = self.place(target)?;
        let file = self.own(existing(target)?)?;
        let allowed = self.actor().check_remove(&place.folder.row.rights, &file.row.rights);
        allowed.map_err(Refusal::Fails).and(Ok((place, file)))
    }

    fn link(&mut self, [from, to]: &[Named; 2]) -> Checked {
        let source = self.walker.find(from)?;
        let file = self.own(existing(&source)?)?;
        let target = self.walker.find(to)?;
        let is_possible = |folder: &Node| folder.place().0 == file.node.place().0;
        if target.node.is_none() && target.folder.as_ref().is_some_and(is_possible) {
            self.place(&target)?;
            self.actor().check_link(&file.row.rights).map_err(Refusal::Fails)?;
        }
        Ok(Change::Linked(self.vacancy(&target)?, file))
    }

    fn rename(&mut self, [from, to]: &[Named; 2], flags: u32) -> Checked {
        let source = self.walker.find(from)?;
        let target = self.walker.find(to)?;
        let [left, entered] = [self.place(&source)?, self.place(&target)?];
        let [from_mount, to_mount] = [&left, &entered].map(|place| place.folder.node.place().0);
        let is_same = target.node.as_ref().map(Node::place) == Some(existing(&source)?.place());
        if from_mount != to_mount || is_same {
            return Err(Refusal::Passes);
        }
        let (_left, file) = self.removable(&source)?;
        let other = match &target.node {
            Some(_taken) if flags & libc::RENAME_NOREPLACE != 0 => {
                return Err(Refusal::Fails(Errno::EXIST));
            }
            Some(_taken) => Some(self.removable(&target)?.1),
            None => self.vacancy(&target).and(Ok(None))?,
        };
        let is_exchange = flags & libc::RENAME_EXCHANGE != 0;
        // A folder's entry `..` changes when it gets another parent.
        if left.folder.key != entered.folder.key {
            let moved = [Some(&file), if is_exchange { other.as_ref() } else { None }];
            let mut folders = moved.into_iter().flatten().filter(|moved| moved.node.is_folder());
            folders.try_for_each(|folder| self.require(folder, Access::WRITE_OK))?;
        }
        Ok(Change::Renamed { places: Box::new([left, entered]), file, other, is_exchange })
    }

    /// Returns `None` if a call that sets attributes should succeed without effect. Docker's
    /// devices are not read-only, and neither are most of its mounts. But a service with a
    /// read-only root must learn that it cannot write, as entrypoints try with `touch`.
    fn changeable(&mut self, named: &Named) -> Result<Option<Described>, Refusal> {
        let target = self.walker.find(named)?;
        let node = existing(&target)?;
        match self.walker.describe(node)? {
            Some(_file) if node.mount.is_read_only && self.is_read_only => {
                Err(Refusal::Fails(Errno::ROFS))
            }
            _ if node.mount.is_read_only => Ok(None),
            file => Ok(file),
        }
    }

    fn set_owner(&mut self, named: &Named, ids: [Option<u32>; 2]) -> Checked {
        let file = self.changeable(named)?.ok_or(DONE)?;
        let seen = self.walker.nodes.seen_owner(&file, self.actor().ids);
        let rights = self.actor().change_owner(&file.row.rights, seen, ids);
        self.set_rights(&file, rights.map_err(Refusal::Fails)?)
    }

    fn set_capabilities(&mut self, named: &Named, capabilities: FileCapabilities) -> Checked {
        let file = self.changeable(named)?.ok_or(DONE)?;
        if !self.actor().capabilities.contains(CapabilitySet::SETFCAP) {
            return Err(Refusal::Fails(Errno::PERM));
        }
        self.set_rights(&file, Rights { capabilities, ..file.row.rights })
    }

    /// The real file needs no change, so the overlay does not even copy it.
    fn set_rights(&mut self, file: &Described, rights: Rights) -> Checked {
        super::changes::put_rights(self.walker.table, file, rights)?;
        Err(DONE)
    }

    fn set_times(&mut self, named: &Named, times: [NewTime; 2]) -> Checked {
        if times == [NewTime::Unchanged; 2] {
            return Err(Refusal::Passes);
        }
        let Some(file) = self.changeable(named)? else { return Ok(Change::Hidden) };
        match times {
            _ if self.actor().owns(&file.row.rights) => {}
            [NewTime::Now, NewTime::Now] => self.require(&file, Access::WRITE_OK)?,
            _ => return Err(Refusal::Fails(Errno::PERM)),
        }
        Ok(Change::Times(file, times))
    }
}

//! Limits what a program can reach. One ordered request exploits a vulnerability at every replica,
//! so the program must not reach any signing key or any other client's request.
//!
//! It gets plain paths and flags, and knows nothing of versions.
//!
//! Three Linux mechanisms work together. Each is used as far as the kernel supports it.
//!
//! | module | job |
//! |---|---|
//! | `kernel` | detects which mechanisms this system offers |
//! | `access` | builds the list of paths that a program may read |
//! | `mounts` | namespaces: builds a read-only root with only those paths, and a private `/tmp` |
//! | `overlay` | namespaces: builds the writable root of an image instead |
//! | `services` | namespaces: adds a service's mounts to that root |
//! | `machine_files` | namespaces: covers the files that describe the machine |
//! | `rules` | Landlock: restricts files, sockets, ports and signals |
//! | `own_files` | Landlock: finds what the only user of an image may reach in it |
//! | `filter` | seccomp: closes the ways around Landlock, and what the other two leave open |
//! | `network` | namespaces: gives it a network without a link to the machine |
//! | `seal` | also keeps the instance of a rehearsal from the machine's Unix sockets |
//! | `guard`, `supervisor`, `first` | run the processes around the program |
//! | `ordered_stop`, `ending` | stop it in order, and decide on each step |
//! | `old_stop`, `stop` | stop an older edition, and say whether a program has saved |
//! | `launch`, `descriptors` | give it its variables and its limit on open files |
//! | `report` | reports what is enforced, for `quorate status` |

pub mod access;
mod descriptors;
mod ending;
mod filter;
mod first;
pub(crate) mod guard;
pub(crate) mod kernel;
pub mod launch;
mod machine_files;
mod mounts;
pub(crate) mod network;
mod old_stop;
mod ordered_stop;
mod overlay;
mod own_files;
mod report;
pub(crate) mod rules;
mod seal;
mod services;
pub mod stop;
mod supervisor;

use crate::{
    exceptions::{Author, SandboxExceptions},
    machine::{self, Machine},
    messages::ContainerPlan,
};
use access::AccessList;
pub use access::POSTGRES_SOCKETS;
use filter::{Fallbacks, UserCalls};
pub use kernel::KernelFeatures;
use network::NetworkPlace;
use own_files::OwnFiles;
use quorate_version::{
    Behaviour,
    image_parts::ImageFolders,
    layout,
    rules::mechanism::AGREED_HOME,
    subnet::{Position, Subnet},
};
pub use rules::port_range;
use rustix::{
    process::{DumpableBehavior, set_dumpable_behavior},
    thread::{
        CapabilitySet, CapabilitySets, capabilities, remove_capability_from_bounding_set,
        set_capabilities,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    env, fs, io,
    path::{Path, PathBuf},
};
pub use supervisor::EXIT_TIMEOUT;

/// The capabilities that a superuser keeps: those over files and users, which the sandbox confines.
/// Others would reach the system's memory and disks directly.
const CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::NET_BIND_SERVICE);

/// The folders that all users share. A program never sees them. With namespaces it gets its own.
const SHARED: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// The sandbox of one start of a program.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Sandbox {
    /// What the kernel offers.
    pub kernel: KernelFeatures,
    /// The program's private folder.
    pub home: PathBuf,
    /// The program's files as the operator gave them. The working copy must not decide what the
    /// program may read, because the program could have changed it.
    pub files: Option<PathBuf>,
    /// The folder with the targets of the links in those, if it has any.
    pub linked_files: Option<PathBuf>,
    /// The folder that replaces the machine's software and settings.
    pub root: Option<PathBuf>,
    /// If that is an image, its folders.
    pub image: Option<ImageFolders>,
    /// The home folder of the replica's user.
    pub user_home: Option<PathBuf>,
    /// That user's temporary folder.
    pub user_temporary: PathBuf,
    /// The paths that the program may not read, even inside an open folder.
    pub closed: Vec<PathBuf>,
    /// The ports that the program may not connect to, besides those of other instances.
    pub closed_ports: Vec<u16>,
    /// The ports on which the program may listen.
    pub ports: Vec<u16>,
    /// The ports of the program's further images.
    pub exposed_ports: Vec<u16>,
    /// Whether it may connect only to those, and to its gate.
    pub is_offline: bool,
    /// In the session tier, the port that leads to the gate.
    pub gate_port: Option<u16>,
    /// `None` on the machine's network. In one of its own, no port is closed.
    pub network: Option<NetworkPlace>,
    /// Who has chosen the program.
    pub author: Author,
    /// The operator's exceptions.
    pub exceptions: SandboxExceptions,
    /// Whether the program gets the same process ids, host name and paths as all other instances.
    pub is_equal: bool,
    /// How the program is treated.
    pub behaviour: Behaviour,
}

/// If memory runs out, the kernel kills a process of the program before its replica, which would
/// take the votes and the log with it. A rehearsal's processes go even earlier.
fn yield_to_replica() {
    const PATH: &str = "/proc/self/oom_score_adj";
    const SCORE: i32 = 500;
    let score = fs::read_to_string(PATH).ok().and_then(|text| text.trim().parse::<i32>().ok());
    if score.is_some_and(|score| score < SCORE) {
        // A program can run without this protection.
        let _ = fs::write(PATH, SCORE.to_string());
    }
}

/// Returns the paths at which a program sees the folders that it writes to, each with a name.
pub fn own_folders(sandbox: Option<&Sandbox>, home: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    if let Some(image) = sandbox.and_then(|sandbox| sandbox.image.as_ref()) {
        let work = layout::work(Path::new(AGREED_HOME));
        let named = |(target, folder)| (target, work.join::<&Path>(folder).display().to_string());
        let volumes = image.of_volumes().map(named);
        let fixed = [AGREED_HOME, "/dev/shm"].map(|folder| (folder.into(), folder.to_owned()));
        return Ok(volumes.chain(fixed).collect());
    }
    let home = home.canonicalize()?;
    let mut homes = vec![mounts::below(mounts::HOST, &home), home];
    homes.extend(sandbox.filter(|it| it.is_equal).map(|_| AGREED_HOME.into()));
    let has_mounts = sandbox.is_some_and(|sandbox| sandbox.kernel.has_mounts());
    let shared = if has_mounts { SHARED.iter() } else { [].iter() };
    let shared = shared.map(|it| (it.into(), (*it).to_owned()));
    Ok(homes.into_iter().map(|it| (it, AGREED_HOME.to_owned())).chain(shared).collect())
}

impl Sandbox {
    /// Returns a path of the program's folder. In a root, it has no other than the agreed one.
    fn seen_home(&self) -> &Path {
        if self.root.is_some() { Path::new(AGREED_HOME) } else { &self.home }
    }

    fn is_sealed(&self) -> bool {
        self.author == Author::Rehearser
    }

    /// Returns its network and its position, if it has one of its own.
    fn own_network(&self) -> Option<&(Subnet, Position)> {
        self.network.as_ref()?.own.as_ref()
    }

    fn maps_user(&self) -> bool {
        self.is_equal && self.behaviour.maps_user
    }

    /// Lets the next child of this process enter the sandbox. The process must have one thread, and
    /// may be unable to start another one afterwards.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        if self.is_sealed() {
            seal::note_machine_sockets(&self.home)?;
            seal::yield_memory()?;
        } else {
            yield_to_replica();
        }
        match &self.network {
            Some(place) => place.join()?,
            None if self.is_sealed() || self.behaviour.has_own_network => {
                return Err(io::Error::other("it has no network to join"));
            }
            None => {}
        }
        if self.kernel.has_mounts() {
            let further = if self.image.is_some() {
                self.image_capabilities()
            } else {
                CapabilitySet::empty()
            };
            // Otherwise init makes that namespace, and stays outside it.
            let pids = self.kernel.pids && !self.behaviour.is_process_one;
            mounts::prepare(pids, self.maps_user(), further)?;
        }
        Ok(())
    }

    /// Confines this process, which has one thread, and everything that it starts. `line` is the
    /// program's command line.
    pub(crate) fn enter(&self, line: &str, container: Option<&ContainerPlan>) -> io::Result<()> {
        let mut own_files = None;
        let mut access = AccessList::of(self, line, |name| env::var_os(name))?;
        access.machine = Machine::of(self.behaviour, container);
        access.machine.iter().try_for_each(|_machine| machine::limit_stack())?;
        let fallbacks = Fallbacks::of(&self.kernel, &self.exceptions);
        let compile = || filter::compile(fallbacks, self.behaviour, self.user_calls());
        let filters = self.kernel.seccomp.then(compile).transpose()?;
        if let Some((root, image)) = self.root.as_ref().zip(self.image.as_ref()) {
            mounts::name_host(image.host_name.as_deref())?;
            let only_user = container.map(own_files::only_user).transpose()?.flatten();
            overlay::enter(&access, &self.home, (root, image), self.behaviour)?;
            std::fs::create_dir_all(&image.working)
                .and_then(|()| env::set_current_dir(&image.working))
                .map_err(mounts::context("the image's working folder"))?;
            if let Some((actor, listed)) = only_user {
                own_files = Some(OwnFiles::of(&actor, &listed, image, &env::current_dir()?));
            }
        } else if self.kernel.has_mounts() {
            let alias = self.is_equal.then_some(Path::new(AGREED_HOME));
            alias.iter().try_for_each(|_| mounts::name_host(None))?;
            mounts::enter(&mut access, Some(&self.home), alias, self.kernel.pids)?;
            env::set_current_dir(layout::work(alias.unwrap_or(&self.home)))?;
        }
        rules::apply(self, &access, own_files.as_ref())?;
        // A filter may let `capset` succeed without effect, so this comes first.
        self.drop_capabilities()?;
        filters.iter().flatten().try_for_each(filter::apply)?;
        // This process holds files from outside, which the program must not reach through `/proc`.
        Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
    }

    /// Returns what every process of an image really has. `chroot` cannot leave its mounts.
    fn image_capabilities(&self) -> CapabilitySet {
        let further = if self.behaviour.has_container {
            CapabilitySet::SYS_CHROOT
        } else {
            CapabilitySet::empty()
        };
        overlay::CAPABILITY | further
    }

    fn user_calls(&self) -> UserCalls {
        if self.behaviour.has_container {
            UserCalls::Contained
        } else if self.behaviour.has_users {
            UserCalls::Traced
        } else if self.image.is_some() {
            UserCalls::Ignored
        } else {
            UserCalls::Real
        }
    }

    fn drop_capabilities(&self) -> io::Result<()> {
        // Otherwise each `exec` of a superuser would count as gaining capabilities, and randomise
        // addresses again. Other users may not do this, and need not.
        for capability in (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit)) {
            if !CAPABILITIES.contains(capability) {
                let _ = remove_capability_from_bounding_set(capability);
            }
        }
        // An image's root may write a file of any mode. In its user namespace, that covers all
        // files of the replica's user, so only mounts and Landlock protect those. Every other
        // ambient capability ends, because it is no longer inheritable.
        let is_root = self.behaviour.has_users && self.maps_user();
        let held = capabilities(None)?;
        let allowed = if is_root { CAPABILITIES | self.image_capabilities() } else { CAPABILITIES };
        let kept = CapabilitySets {
            effective: held.effective & allowed,
            permitted: held.permitted & allowed,
            inheritable: if is_root { self.image_capabilities() } else { CapabilitySet::empty() },
        };
        Ok(set_capabilities(None, kept)?)
    }
}

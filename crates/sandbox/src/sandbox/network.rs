//! Gives one start of a program a network that has no link to the machine.
//!
//! ```text
//!                 holder: makes the namespaces, and answers for names
//!                /   |
//! replica <-sockets  program's namespace ---eth0--- bridge ---eth0--- a further image's namespace
//! ```
//!
//! The holder needs no privileges. It hands the replica unconnected sockets from the program's
//! namespace. A socket stays in the network in which it was made, so no port of the machine leads
//! to the instance. Each guard joins its image's namespace, and then gives up its rights over it.
//!
//! | module | job |
//! |---|---|
//! | this one | says what to make, and lets a guard join it |
//! | `holder` | runs that process |
//! | `namespaces`, `links` | make the namespaces, and their devices and routes |
//! | `names` | answers DNS queries |
//! | `sink` | takes the program's mail |
//! | `files` | writes what a program reads about its network |
//! | `channel`, `inside` | carry descriptors to the replica, and use them there |

mod channel;
pub(super) mod files;
pub(super) mod holder;
pub(crate) mod inside;
mod links;
mod names;
pub(super) mod namespaces;
mod sink;

use super::mounts::context;
use quorate_version::subnet::{Position, Subnet};
use rustix::thread::{
    CapabilitySet, CapabilitySets, LinkNameSpaceType, move_into_link_name_space, set_capabilities,
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd as _, RawFd},
};

/// What a holder makes.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum NetworkPlan {
    /// One namespace for each image, and a name server.
    Own(Box<Subnet>),
    /// One namespace for all images, in which a rehearsal runs an older edition.
    Shared {
        /// Whether it runs as the agreed user.
        maps_user: bool,
    },
}

/// The namespace in which one image runs.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NetworkPlace {
    /// The holder's process id, and its descriptor for that namespace.
    holder: u32,
    descriptor: RawFd,
    /// `None` if all images share it.
    pub own: Option<(Subnet, Position)>,
}

impl NetworkPlace {
    /// Moves this process there. It must have one thread.
    pub(super) fn join(&self) -> io::Result<()> {
        let Self { holder, descriptor, .. } = self;
        let join = || {
            let network = File::open(format!("/proc/{holder}/fd/{descriptor}"))?;
            let user = format!("/proc/{holder}/ns/user");
            let has_other_user = fs::read_link(&user)? != fs::read_link("/proc/self/ns/user")?;
            if has_other_user {
                let kind = Some(LinkNameSpaceType::User);
                move_into_link_name_space(File::open(user)?.as_fd(), kind)?;
            }
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            // The sandbox then makes a further user namespace, which cannot change the network.
            // It needs that capability to map the superuser.
            if has_other_user { keep_only(CapabilitySet::SETFCAP) } else { Ok(()) }
        };
        join().map_err(context::<io::Error>("its network"))
    }
}

fn keep_only(kept: CapabilitySet) -> io::Result<()> {
    let inheritable = CapabilitySet::empty();
    Ok(set_capabilities(None, CapabilitySets { effective: kept, permitted: kept, inheritable })?)
}

//! Derives the surroundings of a start from its plan.
//!
//! | module | job |
//! |---|---|
//! | this one | fills in the [`Sandbox`] |
//! | `secret_links` | finds the targets of links among keys and data, which stay closed |
//! | `environment` | lists the program's variables |
//! | `machine` | checks that this machine offers what a version needs |

pub(super) mod environment;
pub mod machine;
mod secret_links;

use super::ProgramPlan;
use quorate_gateway::{SandboxGap, SandboxStatus};
use quorate_sandbox::{
    AccessList, Author, KernelFeatures, NetworkPlace, ProgramPorts, Sandbox, sandbox::access,
};
use quorate_store::versions::{ImageStart, linked};
use quorate_types::Digest;
use quorate_version::Mechanism;
use std::{
    env, io,
    path::{PathBuf, absolute},
};
use tracing::warn;

/// Returns the sandbox for a program with these claimed ports, or `None` without Landlock.
pub(super) fn sandbox_of(
    plan: &ProgramPlan,
    ports: Option<&ProgramPorts>,
    network: Option<NetworkPlace>,
    image: Option<&ImageStart>,
) -> io::Result<Option<Sandbox>> {
    let kernel = KernelFeatures::get()?;
    let exceptions = plan.exceptions.with_environment()?;
    kernel.warn_once(&exceptions, plan.behaviour().has_own_network);
    // A socket may be created later, so this is not an error.
    for path in exceptions.open.iter().filter(|path| !path.exists()) {
        warn!(path = %path.display(), "a path in `open` does not exist");
    }
    if plan.author == Author::Stranger {
        kernel.check_holds_stranger(&exceptions)?;
    }
    if plan.author == Author::Rehearser && !kernel.has_mounts() {
        return Err(io::Error::other("a rehearsal needs namespaces"));
    }
    if !kernel.has_landlock() {
        return Ok(None);
    }
    let sandbox = sandbox_with_paths(plan)?;
    Ok(Some(Sandbox {
        kernel: kernel.clone().requiring_pids(sandbox.is_equal),
        closed_ports: plan.closed_ports.clone(),
        ports: ports.iter().flat_map(|ports| ports.own()).collect(),
        exposed_ports: ports.iter().flat_map(|it| it.exposed.table().into_values()).collect(),
        network,
        is_offline: plan.rules().has(Mechanism::Offline) || plan.author == Author::Stranger,
        gate_port: plan.gate_port,
        // The folder of a further image does not lie beside the store.
        root: image.map(|image| access::resolve(&image.root)).or(sandbox.root.clone()),
        image: image.map(|image| image.folders.clone()),
        ..sandbox
    }))
}

/// Returns the part of the sandbox that decides on paths.
fn sandbox_with_paths(plan: &ProgramPlan) -> io::Result<Sandbox> {
    let root = plan.rules().unpacked_root().map(|root| plan.store().versions().roots().files(root));
    let files = plan.version.files.as_ref().map(absolute).transpose()?;
    let linked_files = files.as_deref().map(linked::folder_of);
    let linked = plan.secret_folders.link_targets(&plan.home)?;
    Ok(Sandbox {
        is_equal: plan.rules().has(Mechanism::Namespaces),
        behaviour: plan.behaviour(),
        home: absolute(&plan.home)?,
        files,
        linked_files: linked_files.filter(|folder| folder.exists()),
        user_home: env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_absolute()),
        user_temporary: env::temp_dir(),
        root: root.map(access::resolve),
        closed: plan.closed.iter().chain(&linked).map(absolute).collect::<io::Result<_>>()?,
        author: plan.author,
        exceptions: plan.exceptions.with_environment()?,
        ..Sandbox::default()
    })
}

/// Returns which of the machine's files and folders a program may read.
pub(super) fn access_of(plan: &ProgramPlan) -> io::Result<AccessList> {
    AccessList::of(&sandbox_with_paths(plan)?, plan.version.line(), |name| env::var_os(name))
}

impl ProgramPlan {
    /// Returns what this machine enforces for a stored version, or else for the plan's own.
    pub fn sandbox_status(&self, version: Option<Digest>) -> io::Result<SandboxStatus> {
        let stored = version.and_then(|it| self.store().versions().rules_of(&it));
        let has_own_network = stored.as_ref().unwrap_or(self.rules()).has_own_network();
        let kernel = KernelFeatures::get()?;
        let status = kernel.status(&self.exceptions.with_environment()?, has_own_network);
        let gap =
            |(name, reason): (&str, &str)| SandboxGap { name: name.into(), reason: reason.into() };
        Ok(SandboxStatus {
            landlock_abi: kernel.landlock,
            seccomp: kernel.seccomp,
            namespaces: kernel.has_mounts(),
            namespaces_reason: kernel.why_no_mounts().map(str::to_owned),
            enforced: status.enforced,
            not_enforced: status.not_enforced.into_iter().map(gap).collect(),
            restrictions: status.restrictions,
        })
    }
}

//! The files from which a program learns about its own network.

use crate::{
    listener::LOOPBACK_DEVICE,
    sandbox::mounts::{NEW, below, mount_tmpfs},
};
use quorate_system::entries::set_time;
use quorate_version::{
    rules::user::HOSTS_FILE,
    subnet::{DEVICE, MTU, NAME_SERVER, Position, Subnet},
};
use std::{fs, io, path::Path, time::SystemTime};

/// The machine's own file could name a service that asks other machines.
pub(in crate::sandbox) const NAME_SOURCES: (&str, &str) =
    ("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n");

/// Through its sockets, names would still leave.
pub(in crate::sandbox) const MACHINE_RESOLVER: &str = "/run/systemd/resolve";

/// It shows the devices of the namespace in which it was mounted, which is the machine's.
const DEVICES: &str = "/sys/class/net";

/// Returns the paths and the texts of the files that name hosts.
pub(in crate::sandbox) fn of_names(subnet: &Subnet) -> [(&'static str, String); 2] {
    let line = |(name, address)| format!("{address} {name}\n");
    let hosts = HOSTS_FILE.1.to_owned() + &String::from_iter(subnet.hosts().map(line));
    let resolver = format!("nameserver {NAME_SERVER}\noptions ndots:0\n");
    [("/etc/hosts", hosts), ("/etc/resolv.conf", resolver)]
}

/// Writes a file whose time is equal everywhere.
pub(in crate::sandbox) fn write_fixed(path: &Path, text: &str) -> io::Result<()> {
    fs::write(path, text)?;
    set_time(path, SystemTime::UNIX_EPOCH)
}

/// Covers the machine's devices in the new root with those of an image.
pub(in crate::sandbox) fn cover_devices(position: Position) -> io::Result<()> {
    let all = below(NEW, Path::new(DEVICES));
    if !all.is_dir() {
        return Ok(());
    }
    mount_tmpfs(&all, c"mode=755")?;
    let own = (DEVICE, position.hardware_address(), position.device_index(), MTU, "up", 1);
    let loopback = ("lo", [0; 6], LOOPBACK_DEVICE, 65_536, "unknown", 772);
    for (name, address, index, mtu, state, kind) in [own, loopback] {
        let folder = all.join(name);
        fs::create_dir(&folder)?;
        for (file, value) in [
            ("address", address.map(|byte| format!("{byte:02x}")).join(":")),
            ("ifindex", index.to_string()),
            ("mtu", mtu.to_string()),
            ("operstate", state.to_owned()),
            ("type", kind.to_string()),
        ] {
            write_fixed(&folder.join(file), &format!("{value}\n"))?;
        }
        set_time(&folder, SystemTime::UNIX_EPOCH)?;
    }
    set_time(&all, SystemTime::UNIX_EPOCH)
}

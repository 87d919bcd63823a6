//! Reads the calls with which a program signals its own processes.

use super::{SystemCall, thread::Thread};

/// The calls that can send a signal, and the position of that argument.
pub(super) const SENDING_CALLS: [(libc::c_long, u8); 6] = [
    (libc::SYS_kill, 1),
    (libc::SYS_tkill, 1),
    (libc::SYS_tgkill, 2),
    (libc::SYS_rt_sigqueueinfo, 1),
    (libc::SYS_rt_tgsigqueueinfo, 2),
    (libc::SYS_pidfd_send_signal, 1),
];

/// Returns the signal that a call sends, if it is one of those.
pub(super) fn signal_of(call: &SystemCall) -> Option<i32> {
    let (_number, position) =
        SENDING_CALLS.iter().find(|(number, _position)| *number == call.number)?;
    Some(call.arguments[usize::from(*position)] as i32)
}

/// The processes that a call reaches.
#[derive(Clone, Copy)]
pub(super) enum Target {
    /// Those with a thread that has this id, in the status line with this label. The line has one
    /// id for each level of namespaces.
    Id {
        label: &'static str,
        level: usize,
        id: i32,
    },
    All,
}

impl Target {
    /// If a target cannot be read, the call may reach anybody.
    pub(super) fn of(call: &SystemCall) -> Self {
        Self::read(call).unwrap_or(Self::All)
    }

    fn read(call: &SystemCall) -> Option<Self> {
        let sender = call.thread;
        let first = call.arguments[0] as i32;
        let groups = sender.status().numbers("NSpgid:");
        let level = groups.len().checked_sub(1)?;
        Some(match (call.number, first) {
            // The flags can name the whole group.
            (libc::SYS_pidfd_send_signal, _) if call.arguments[3] as u32 != 0 => Self::All,
            (libc::SYS_pidfd_send_signal, _) => {
                let id = sender.number_of_descriptor(first, "Pid:")?;
                Self::Id { label: "NSpid:", level: 0, id }
            }
            (_, -1) => Self::All,
            (_, 0) => Self::Id { label: "NSpgid:", level, id: groups[level] },
            (_, ..0) => Self::Id { label: "NSpgid:", level, id: first.wrapping_neg() },
            (_, id) => Self::Id { label: "NSpid:", level, id },
        })
    }

    pub(super) fn includes(self, thread: Thread) -> bool {
        let Self::Id { label, level, id } = self else { return true };
        thread.status().numbers(label).get(level) == Some(&id)
    }
}

//! The user that every program with namespaces is, from edition 2 on. Operators' own users differ.
//!
//! From edition 4 on, an image's users exist in the tracer. For the kernel, it stays this one.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

/// Its user id and its group id.
pub const AGREED_ID: u32 = 1_000;

/// The files that name it. Files of all other users appear to belong to `nobody`.
pub const USER_FILES: [(&str, &str); 2] = [
    (
        "etc/passwd",
        "root:x:0:0::/root:/bin/sh\nquorate:x:1000:1000::/quorate/home:/bin/sh\n\
         nobody:x:65534:65534::/nonexistent:/bin/false\n",
    ),
    ("etc/group", "root:x:0:\nquorate:x:1000:\nnogroup:x:65534:\n"),
];

/// The file that lets a program in a root find its own host.
pub const HOSTS_FILE: (&str, &str) = ("etc/hosts", "127.0.0.1 localhost\n::1 ip6-localhost\n");

/// A user and a group of an image.
#[derive(
    BorshDeserialize,
    BorshSerialize,
    Clone,
    Copy,
    Debug,
    Default,
    Deserialize,
    Eq,
    PartialEq,
    Serialize,
)]
pub struct Owner {
    /// The user's id.
    pub user: u32,
    /// The group's id.
    pub group: u32,
}

/// Who an image's first process is.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ImageUser {
    /// Its own id, and that of its group.
    pub ids: Owner,
    /// Its further groups, in ascending order.
    pub groups: Vec<u32>,
}

impl ImageUser {
    /// Returns the user that every image of edition 3 is.
    pub fn agreed() -> Self {
        Self { ids: Owner { user: AGREED_ID, group: AGREED_ID }, groups: Vec::new() }
    }
}

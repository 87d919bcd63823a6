//! The user that every program with namespaces is, from edition 2 on. Operators' own users differ.

/// Its user id and its group id.
pub(super) const AGREED_ID: u32 = 1_000;

/// The files that name it. Files of all other users appear to belong to `nobody`.
pub(super) const USER_FILES: [(&str, &str); 2] = [
    (
        "etc/passwd",
        "root:x:0:0::/root:/bin/sh\nquorate:x:1000:1000::/quorate/home:/bin/sh\n\
         nobody:x:65534:65534::/nonexistent:/bin/false\n",
    ),
    ("etc/group", "root:x:0:\nquorate:x:1000:\nnogroup:x:65534:\n"),
];

//! Looks up an image's user in its own `etc/passwd` and `etc/group`, as a container's runtime does.

use crate::layers::USER_FILE_BYTES_MAX;
use quorate_system::lookup::Lookup as _;
use quorate_version::rules::user::{ImageUser, Owner};
use std::{fs::File, io::Read as _, path::Path};

/// The lists of users and groups in an image.
pub struct UserFiles {
    users: Vec<u8>,
    groups: Vec<u8>,
}

/// A line of `etc/passwd`.
struct Account {
    name: String,
    ids: Owner,
}

fn read(root: &Path, name: &str) -> Option<Vec<u8>> {
    let path = root.join(root.resolve(Path::new(name)).ok()?);
    // Opening a named pipe would never return.
    if !path.is_file() {
        return None;
    }
    let mut text = Vec::new();
    File::open(path).ok()?.take(2 * USER_FILE_BYTES_MAX).read_to_end(&mut text).ok()?;
    Some(text)
}

fn rows(text: &[u8]) -> Vec<Vec<String>> {
    let text = String::from_utf8_lossy(text);
    text.lines().map(|line| line.split(':').map(str::to_owned).collect()).collect()
}

/// Splits `USER` or `USER:GROUP`. An empty user is root.
fn split(user: &str) -> (&str, Option<&str>) {
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    (if user.is_empty() { "0" } else { user }, Some(group).filter(|group| !group.is_empty()))
}

/// The highest number means "unchanged" in system calls.
fn parse_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

impl UserFiles {
    /// Reads those of an unpacked image.
    pub fn read(root: &Path) -> Self {
        Self {
            users: read(root, "etc/passwd").unwrap_or_default(),
            groups: read(root, "etc/group").unwrap_or_default(),
        }
    }

    /// Edition 3 ignores a list of users that is not UTF-8.
    pub fn without_other_encodings(mut self) -> Self {
        if str::from_utf8(&self.users).is_err() {
            self.users.clear();
        }
        self
    }

    /// Returns the home of `NAME`, `ID` or either with `:GROUP`.
    pub fn home_of(&self, user: &str) -> String {
        let (user, _group) = split(user);
        let home = rows(&self.users).into_iter().find_map(|row| match &row[..] {
            [name, _, id, _, _, home, ..] if name == user || id == user => Some(home.clone()),
            _ => None,
        });
        home.filter(|home| !home.is_empty()).unwrap_or_else(|| "/".to_owned())
    }

    /// Whether a user has this id.
    pub fn has_account(&self, id: u32) -> bool {
        self.account(&id.to_string()).is_some()
    }

    fn account(&self, user: &str) -> Option<Account> {
        rows(&self.users).into_iter().find_map(|row| match &row[..] {
            [name, _, id, group, ..] if name == user || id == user => {
                let ids = Owner { user: parse_id(id)?, group: parse_id(group)? };
                Some(Account { name: name.clone(), ids })
            }
            _ => None,
        })
    }

    /// Returns the ids of the groups whose name and list of members fit.
    fn groups_with(&self, fits: impl Fn(&str, &str) -> bool) -> Vec<u32> {
        let fitting = rows(&self.groups).into_iter().filter_map(|row| match &row[..] {
            [name, _, id, members, ..] if fits(name, members) => parse_id(id),
            _ => None,
        });
        fitting.collect()
    }

    /// Returns the id of a group, which is given by its name or by that id.
    pub fn group(&self, group: &str) -> Option<u32> {
        self.groups_with(|name, _members| name == group).first().copied().or(parse_id(group))
    }

    /// Returns the ids of `NAME`, `ID` or either with `:GROUP`.
    pub fn resolve(&self, user: &str) -> Result<ImageUser, String> {
        let (user, group) = split(user);
        let lacks = |kind, name| format!("the image has no {kind} {name:?}; name one with --user");
        let account = self.account(user);
        let unlisted = parse_id(user).map(|user| Owner { user, group: 0 });
        let ids = account.as_ref().map(|account| account.ids).or(unlisted);
        let mut ids = ids.ok_or_else(|| lacks("user", user))?;
        let mut groups = Vec::new();
        if let Some(group) = group {
            ids.group = self.group(group).ok_or_else(|| lacks("group", group))?;
        } else if let Some(Account { name: own, .. }) = account {
            groups = self.groups_with(|_name, members| members.split(',').any(|name| name == own));
        }
        groups.push(ids.group);
        groups.sort_unstable();
        groups.dedup();
        Ok(ImageUser { ids, groups })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, test_runner::RngSeed};

    fn files() -> UserFiles {
        UserFiles {
            users: b"root:x:0:0::/root:/bin/sh\r\nbroken\nwww:x:33:34:J\xf6rg:/srv:/bin/sh".into(),
            groups: b"root:x:0:\nwww:x:34:\nmail:x:8:other,www\r\nlog:x:4:wwwx".into(),
        }
    }

    #[test]
    fn a_user_is_resolved_as_in_a_container() {
        for (name, user, group, groups, home) in [
            ("", 0, 0, &[0][..], "/root"),
            ("www", 33, 34, &[8, 34], "/srv"),
            ("33", 33, 34, &[8, 34], "/srv"),
            ("www:mail", 33, 8, &[8], "/srv"),
            ("77", 77, 0, &[0], "/"),
            ("77:78", 77, 78, &[78], "/"),
        ] {
            let expected = ImageUser { ids: Owner { user, group }, groups: groups.into() };
            assert_eq!(files().resolve(name), Ok(expected), "{name}");
            assert_eq!(files().home_of(name), home);
        }
        assert_eq!(files().without_other_encodings().home_of("www"), "/");
    }

    #[test]
    fn an_unknown_name_is_refused() {
        for (name, cause) in [("app", "user"), ("4294967295", "user"), ("www:app", "group")] {
            assert!(files().resolve(name).unwrap_err().contains(&format!("no {cause}")), "{name}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

        #[test]
        fn a_user_is_in_its_own_group(text in "[a1:,\n]{0,40}", user in "[a1:]{0,4}") {
            let files = UserFiles { users: text.clone().into(), groups: text.into() };
            if let Ok(found) = files.resolve(&user) {
                prop_assert!(found.groups.contains(&found.ids.group));
            }
            prop_assert!(!files.home_of(&user).is_empty());
        }
    }
}

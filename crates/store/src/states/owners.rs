//! Carries the rows of a container's files from its table into a state, and back.
//!
//! A state has the file `work/.quorate-owners`, so that owners are hashed, packed and fetched like
//! any data. While the program runs, only the table counts, and that file does not exist.
//!
//! # Format
//!
//! Each line is `USER:GROUP MODE CAPABILITIES PATH`, in the byte order of the paths.
//!
//! - **MODE** has four octal digits. The real file lacks the bits 04000 and 02000.
//! - **CAPABILITIES** is `-`, or `PERMITTED,INHERITABLE,EFFECTIVE` in hex.
//! - **PATH** begins with `work` or `home`. Quotes, backslashes and bytes that are not printable
//!   ASCII are escaped, as in `\n` or `\xc3`.
//!
//! A file without a line is unclaimed. The modification times are those of the real files.

use super::folder::{list_roots, list_state};
use quorate_inodes::{FileCapabilities, Nanos, RealFile, Rights, Row, Table, number_of};
use quorate_system::{
    entries,
    files::{ignore_not_found, short},
};
use quorate_version::{Behaviour, layout, rules::user::Owner};
use rustix::fs::CWD;
use std::{
    collections::{HashMap, HashSet},
    fmt::Write as _,
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    time::SystemTime,
};

/// Its name in `work`.
pub(crate) const OWNERS_FILE: &str = ".quorate-owners";

/// Examines a file, whose path may be long.
pub(crate) fn examine(path: &Path) -> io::Result<RealFile> {
    Ok(RealFile::at(CWD, &*short(path)?)?)
}

fn format_rights(rights: &Rights) -> Option<String> {
    let Owner { user, group } = rights.owner?;
    let FileCapabilities { permitted, inheritable, is_effective } = rights.capabilities;
    let capabilities = match rights.capabilities.is_empty() {
        true => "-".to_owned(),
        false => format!("{permitted:x},{inheritable:x},{}", u8::from(is_effective)),
    };
    Some(format!("{user}:{group} {:04o} {capabilities}", rights.mode & 0o7777))
}

/// Returns a line's escaped path, and rights without a type.
fn parse_line(line: &str) -> Option<(&str, Rights)> {
    let mut words = line.splitn(4, ' ');
    let (user, group) = words.next()?.split_once(':')?;
    let owner = Owner { user: user.parse().ok()?, group: group.parse().ok()? };
    let mut rights = Rights::new(Some(owner), u32::from_str_radix(words.next()?, 8).ok()? & 0o7777);
    let mut sets = words.next()?.split(',').map(|set| u64::from_str_radix(set, 16).unwrap_or(0));
    let [permitted, inheritable, effective] = std::array::from_fn(|_| sets.next().unwrap_or(0));
    rights.capabilities = FileCapabilities { permitted, inheritable, is_effective: effective != 0 };
    Some((words.next()?, rights))
}

/// Removes the list, or whatever a program has put in its place. Returns its text.
fn take_list(folder: &Path) -> io::Result<String> {
    let work = layout::work(folder);
    let path = work.join(OWNERS_FILE);
    entries::restore_permissions(&work, 0o700);
    let Ok(found) = path.symlink_metadata() else { return Ok(String::new()) };
    let time = work.metadata()?.modified()?;
    let bytes = if found.is_file() { fs::read(&path).unwrap_or_default() } else { Vec::new() };
    let removed =
        if found.is_dir() { entries::remove_written(&path) } else { fs::remove_file(&path) };
    ignore_not_found(removed).and(entries::set_time(&work, time))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Creates the table of a program's folder that was just filled, with a row for each file.
pub fn load(home: &Path, start: Option<SystemTime>) -> io::Result<Table> {
    let table = Table::create(home, start.map(Nanos::from))?;
    let text = take_list(home)?;
    let listed = HashMap::<_, _>::from_iter(text.lines().filter_map(parse_line));
    let start = table.with(|table| Ok(table.start()))?;
    let mut seen = HashSet::new();
    let mut rows = Vec::new();
    for (name, (path, metadata)) in list_roots(home, Behaviour::NEWEST)? {
        let real = examine(&path)?;
        // The listing has opened the folders that were locked.
        let mut rights = Rights::new(None, metadata.mode());
        if let Some(own) = listed.get(&*name.escape_ascii().to_string()) {
            rights = Rights { mode: rights.with_mode(own.mode).mode, ..*own };
        }
        // A cache, which no state has, keeps a real time.
        let is_local = crate::files::local::may_be_local(super::folder::path_of(&name));
        let time = if is_local && rights.owner.is_none() { start } else { real.0.stx_mtime.into() };
        if seen.insert(real.key()) {
            rows.push((real.key(), Row::new(rights, number_of(&name), time)));
        }
    }
    table.with(|table| table.put_all(&rows))?;
    table.outlast_births().and(Ok(table))
}

/// Gives the files that a program has left in `folder` the times and modes of their rows, and lists
/// their owners. `home` has the program's table, unless it has run without one.
pub(crate) fn save(home: &Path, folder: &Path) -> io::Result<()> {
    let Some(table) = Table::left_in(home)? else { return Ok(()) };
    take_list(folder)?;
    let found = list_state(folder, Behaviour::NEWEST)?;
    let mut text = String::new();
    let mut changed = Vec::new();
    table.with(|table| {
        for (name, (path, metadata)) in &found {
            let real = examine(path)?;
            let supplied = || Row::of_supplied(&real, name, table.start());
            let supplied = Row { rights: Rights::new(None, metadata.mode()), ..supplied() };
            let row = table.row(real.key(), &real)?.unwrap_or(supplied);
            if let Some(rights) = format_rights(&row.rights) {
                writeln!(text, "{rights} {}", name.escape_ascii()).map_err(io::Error::other)?;
            }
            changed.push((path, real, row));
        }
        Ok(())
    })?;
    let work = layout::work(folder);
    if !text.is_empty() {
        let mut file = File::create_new(work.join(OWNERS_FILE))?;
        file.write_all(text.as_bytes()).and(file.set_permissions(Permissions::from_mode(0o644)))?;
        file.set_modified(SystemTime::UNIX_EPOCH)?;
    }
    // A folder comes after its entries, because its mode may lock it.
    for (path, real, row) in changed.into_iter().rev() {
        if Nanos::from(real.0.stx_mtime) != row.modified || *path == work {
            entries::set_exact_time(path, row.modified.parts())?;
        }
        let mode = row.rights.mode & 0o1777;
        if !real.kind().is_symlink() && u32::from(real.0.stx_mode) & 0o7777 != mode {
            fs::set_permissions(short(path)?, Permissions::from_mode(mode))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_line_keeps_all_rights_whatever_its_path(
            user: u32, group: u32, mode in 0..=0o7777_u32, permitted: u64, inheritable: u64,
            is_effective: bool, name: Vec<u8>,
        ) {
            let capabilities = FileCapabilities { permitted, inheritable, is_effective };
            let rights = Rights { owner: Some(Owner { user, group }), mode, capabilities };
            let path = name.escape_ascii().to_string();
            let line = format!("{} {path}", format_rights(&rights).unwrap());
            prop_assert_eq!(line.lines().count(), 1);
            prop_assert_eq!(parse_line(&line), Some((&*path, rights)));
        }
    }

    #[test]
    fn owners_modes_and_times_return_after_a_stop_and_other_files_stay_unclaimed() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        crate::files::recreate(home, None, None).unwrap();
        let [own, old] = ["a \n\u{e9}", "old"].map(|name| layout::work(home).join(name));
        for path in [&own, &old] {
            fs::write(path, "").unwrap();
        }
        let row_of = |table: &Table, path: &Path| {
            let real = examine(path).unwrap();
            (real.key(), table.with(|table| table.row(real.key(), &real)).unwrap().unwrap())
        };
        let table = load(home, None).unwrap();
        let (key, mut row) = row_of(&table, &own);
        row.rights = Rights::new(Some(Owner { user: 7, group: 8 }), 0o106_750);
        row.modified = Nanos(1_234_567_891);
        table.with(|table| table.put(key, &row)).unwrap();

        save(home, home).unwrap();
        assert_eq!(own.metadata().unwrap().mode(), 0o100_750);
        let list = layout::work(home).join(OWNERS_FILE);
        assert_eq!(fs::read_to_string(&list).unwrap(), "7:8 6750 - work/a \\n\\xc3\\xa9\n");
        Table::remove(home).unwrap();
        let table = load(home, None).unwrap();
        let (_key, loaded) = row_of(&table, &own);
        assert_eq!(loaded, Row::new(row.rights, row.number, row.modified));
        assert_eq!(row_of(&table, &old).1.rights.owner, None);
        assert!(!list.exists());
    }
}

//! Notices that requests make an image write outside its volumes. The next start discards that.
//!
//! What it writes before its first request does not count, because each start repeats it.

use quorate_sandbox::{Notice, NoticeBoard};
use quorate_store::versions::{FileTime, Overlay, image::changes::changed_at};
use std::{
    collections::BTreeSet,
    fs::File,
    io,
    sync::mpsc::{RecvTimeoutError, Sender, channel},
    thread,
    time::Duration,
};

const PERIOD: Duration = Duration::from_secs(3);

/// Searches the overlay's changes every few seconds, and once more when it is dropped.
#[derive(Debug)]
pub(crate) struct OutsideWrites {
    search: Search,
    /// The thread ends when this is dropped.
    thread: Option<Sender<()>>,
}

#[derive(Clone, Debug)]
struct Search {
    overlay: Overlay,
    notices: NoticeBoard,
    /// The time of the first request.
    since: Option<FileTime>,
}

impl OutsideWrites {
    pub(crate) fn new(overlay: Overlay, notices: NoticeBoard) -> Self {
        Self { search: Search { overlay, notices, since: None }, thread: None }
    }

    /// Begins to search, unless it has. After an error, the next request tries again.
    pub(crate) fn on_request(&mut self) -> io::Result<()> {
        if self.search.since.is_none() {
            let mark = File::create(self.search.overlay.mark())?;
            self.search.since = Some(changed_at(&mark.metadata()?));
        }
        if self.thread.is_none() {
            let search = self.search.clone();
            let (sender, dropped) = channel();
            thread::Builder::new().name("outside-writes".to_owned()).spawn(move || {
                while dropped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                    search.report();
                }
            })?;
            self.thread = Some(sender);
        }
        Ok(())
    }
}

impl Drop for OutsideWrites {
    fn drop(&mut self) {
        self.search.report();
    }
}

impl Search {
    /// Names the folders that would keep the changed files if they were volumes.
    fn report(&self) {
        let Self { overlay, notices, since } = self;
        let changed = overlay.list_since_first_request(&|_name| false).entries;
        // The search may have met the files of the next start.
        if overlay.first_request() != *since {
            return;
        }
        for folder in BTreeSet::from_iter(changed.keys().map(|file| overlay.volume_for(file))) {
            notices.post(Notice::WritesOutside(format!("{}/{}", overlay.prefix, folder.display())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_system::entries;
    use quorate_version::layout;
    use std::fs;

    #[test]
    fn only_the_folders_of_lasting_files_that_requests_change_are_named() {
        let home = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("srv/shop")).unwrap();
        let write = |name: &str| {
            let path = layout::changes(home.path()).join(name);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, "a")).unwrap()
        };
        let notices = NoticeBoard::default();
        let overlay = Overlay::new(home.path(), root.path(), "");
        let mut outside = OutsideWrites::new(overlay, notices.clone());
        ["etc/app.conf", "srv/shop/shop.db"].into_iter().for_each(write);
        // Some file systems have a coarse clock.
        thread::sleep(Duration::from_millis(20));
        outside.on_request().unwrap();
        ["srv/shop/shop.db", "srv/uploads/a/b", "var/log/app", "app/__pycache__/a.pyc"]
            .into_iter()
            .for_each(write);
        write("etc/service/shop/supervise/status");
        entries::make_pipe(
            &layout::changes(home.path()).join("etc/service/shop/supervise/control"),
        )
        .unwrap();
        drop(outside);
        let expected = ["/srv/shop", "/srv/uploads"].map(|path| Notice::WritesOutside(path.into()));
        assert_eq!(notices.all(), expected.into());
    }
}

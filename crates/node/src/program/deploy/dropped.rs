//! Refuses to propose a version that would drop the program's data, or hide it.

use super::waiting::{CATCH_UP_TIMEOUT, wait_until};
use crate::api::backend::blocking;
use quorate_gateway::RemovedFiles;
use quorate_host::{InstanceMetrics, InstanceState, program::ProgramPlan};
use quorate_store::{
    Store,
    states::{CarriedFiles, DroppedFiles},
};
use quorate_types::{Digest, Refusal};
use quorate_version::quote_for_shell;
use std::{collections::BTreeSet, path::Path};

/// How many paths a refusal names.
const NAMED_MAX: usize = 10;

/// How often the program's own folder is read, while checkpoints keep replacing it.
const ATTEMPTS_MAX: usize = 3;

/// Returns the files that a stored version would remove, unless it drops data. With `is_undone`, it
/// finds the newest kept state instead of the running version's files.
pub(super) async fn check_dropped(
    (plan, instance): (&ProgramPlan, &InstanceMetrics),
    version: Digest,
    is_undone: bool,
    discard: &[String],
) -> Result<RemovedFiles, Refusal> {
    let program = RunningProgram { plan, instance };
    let dropped = if is_undone {
        program.dropped_by(version, CarriedFiles::Kept).await?
    } else {
        program.dropped_of_newest(version).await?
    };
    check_data(&dropped, discard)?;
    let removed = dropped.removed;
    Ok(RemovedFiles { count: removed.count, bytes: removed.bytes, first: removed.first })
}

struct RunningProgram<'a> {
    plan: &'a ProgramPlan,
    instance: &'a InstanceMetrics,
}

impl RunningProgram<'_> {
    fn is_in_step(&self) -> bool {
        matches!(self.instance.state(), InstanceState::InStep { .. })
    }

    /// A checkpoint moves the program's folder away and fills it again. Meanwhile the folder may be
    /// empty, and the newest kept state may lack a migration.
    async fn dropped_of_newest(&self, version: Digest) -> Result<DroppedFiles, Refusal> {
        let states = self.plan.store().states();
        for _attempt in 0..ATTEMPTS_MAX {
            wait_until(CATCH_UP_TIMEOUT, || self.is_in_step() || self.instance.is_broken()).await;
            let kept = states.kept_entry();
            if !self.is_in_step() {
                break;
            }
            let dropped = self.dropped_by(version, CarriedFiles::Live).await;
            if self.is_in_step() && states.kept_entry() == kept {
                return dropped;
            }
        }
        self.dropped_by(version, CarriedFiles::LastServed).await
    }

    async fn dropped_by(
        &self,
        version: Digest,
        carried: CarriedFiles,
    ) -> Result<DroppedFiles, Refusal> {
        let Some(running) = self.instance.version() else { return Ok(DroppedFiles::default()) };
        let home = self.plan.home.clone();
        let dropped = blocking(move || {
            Store::of_program(&home).states().dropped_by(&version, (&home, &running), carried)
        });
        dropped.await?.map_err(|error| Refusal::new(500, error.code(), error.to_string()))
    }
}

fn check_data(dropped: &DroppedFiles, discard: &[String]) -> Result<(), Refusal> {
    let stranded = dropped.stranded.outside(discard, NAMED_MAX);
    let shipped = dropped.shipped.outside(discard, NAMED_MAX);
    let in_home = dropped.in_former_home.outside(discard, NAMED_MAX);
    let refusal = refusal_of_images(&dropped.of_removed_images.outside(discard, NAMED_MAX))
        .or_else(|| refusal_of_volumes(&dropped.unmounted.outside(discard, NAMED_MAX)))
        .or_else(|| self::refusal(&stranded, &shipped, &dropped.volumes));
    refusal.or_else(|| refusal_of_home(&in_home, dropped.former_user)).map_or(Ok(()), Err)
}

fn refusal_of_images(folders: &[&Path]) -> Option<Refusal> {
    let detail = format!(
        "this version lacks an image, and would delete its data: {}; keep it under its name, or \
         give the data up with {}",
        list(folders),
        discard_options(folders)
    );
    (!folders.is_empty()).then(|| Refusal::new(409, "deploy-drops-data", detail))
}

fn refusal_of_volumes(folders: &[&Path]) -> Option<Refusal> {
    let detail = format!(
        "no service of this version would find this data: {}; keep each volume under its name, or \
         at its path in the same service, where no new service has another. Mount nothing over \
         its folders. Or give the data up with {}",
        list(folders),
        discard_options(folders)
    );
    (!folders.is_empty()).then(|| Refusal::new(409, "deploy-drops-data", detail))
}

fn refusal_of_home(paths: &[&Path], former_user: u32) -> Option<Refusal> {
    if paths.is_empty() {
        return None;
    }
    let detail = format!(
        "the image's user gets another home, so it may not find this data: {}; keep the user with \
         --user {former_user}, or first deploy a version whose command moves the data. If the \
         program finds it anyway, or may lose it, pass {}",
        list(paths),
        discard_options(paths)
    );
    Some(Refusal::new(409, "deploy-drops-data", detail))
}

fn refusal(stranded: &[&Path], shipped: &[&Path], volumes: &BTreeSet<String>) -> Option<Refusal> {
    let detail = if !stranded.is_empty() {
        // A shipped database must move together with its journal.
        let all = Vec::from_iter(BTreeSet::from_iter([stranded, shipped].concat()));
        format!(
            "the image would start without this data, because no volume covers it: {}; {}, or give \
             it up with {}",
            list(&all),
            advice_on_moving(volumes),
            discard_options(&all)
        )
    } else if !shipped.is_empty() {
        format!(
            "this version would remove or replace data that the program has added to: {}; ship \
             those files unchanged, or give new data another name and pass {}",
            list(shipped),
            discard_options(shipped)
        )
    } else {
        return None;
    };
    Some(Refusal::new(409, "deploy-drops-data", detail))
}

fn advice_on_moving(volumes: &BTreeSet<String>) -> String {
    let describe = |volume: &String| format!("{}/ for {volume}", volume.trim_start_matches('/'));
    let folders = Vec::from_iter(volumes.iter().map(describe));
    let target = if folders.is_empty() {
        "data/, with --volume /data for the image".to_owned()
    } else {
        folders.join(", ")
    };
    format!(
        "first deploy one version without the image, whose command moves it into a volume's folder \
         ({target}), and then the image"
    )
}

fn quoted<'a>(paths: &'a [&Path]) -> impl Iterator<Item = String> + 'a {
    paths.iter().take(NAMED_MAX).map(|path| quote_for_shell(&path.to_string_lossy()))
}

fn list(paths: &[&Path]) -> String {
    let more = if paths.len() > NAMED_MAX { ", .." } else { "" };
    Vec::from_iter(quoted(paths)).join(", ") + more
}

fn discard_options(paths: &[&Path]) -> String {
    Vec::from_iter(quoted(paths).map(|path| format!("--discard {path}"))).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_names_each_path_and_the_option_that_gives_it_up() {
        let none = BTreeSet::new();
        assert_eq!(refusal(&[], &[], &none), None);
        let refusal = refusal(&[], &["shop.db", "my photos"].map(Path::new), &none).unwrap();
        assert_eq!(refusal.code, "deploy-drops-data");
        assert!(refusal.detail.ends_with("--discard shop.db --discard 'my photos'"), "{refusal:?}");
    }

    #[test]
    fn the_refusal_of_a_removed_image_names_its_folder() {
        assert_eq!(refusal_of_images(&[]), None);
        let detail = refusal_of_images(&[Path::new("quorate/db")]).unwrap().detail;
        assert!(detail.ends_with("--discard quorate/db"), "{detail}");
    }

    #[test]
    fn the_refusal_of_another_home_names_the_user_that_keeps_it() {
        assert_eq!(refusal_of_home(&[], 1000), None);
        let detail = refusal_of_home(&[Path::new("~/.shop")], 1000).unwrap().detail;
        assert!(
            detail.contains("--user 1000") && detail.ends_with("--discard '~/.shop'"),
            "{detail}"
        );
    }

    #[test]
    fn the_refusal_of_an_image_names_the_step_that_moves_the_data() {
        let stranded = ["shop.db-wal", "~/key"].map(Path::new);
        let refusal = refusal(&stranded, &[Path::new("shop.db")], &["/srv/data".to_owned()].into());
        let detail = refusal.unwrap().detail;
        assert!(detail.contains(": shop.db, shop.db-wal, '~/key'; first deploy"), "{detail}");
        assert!(detail.contains("(srv/data/ for /srv/data), and then the image"), "{detail}");
    }
}

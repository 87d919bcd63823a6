//! Refuses to propose a version that would drop the program's initial data.

use crate::api::backend::{Node, blocking};
use quorate_gateway::RemovedFiles;
use quorate_host::program::{
    ProgramPlan, quote_for_shell,
    states::{CarriedFiles, KeptStates},
};
use quorate_types::{Digest, Refusal};
use std::path::Path;

/// How many paths a refusal names.
const NAMED_MAX: usize = 10;

impl Node {
    /// Returns the files that a stored version would remove.
    pub(super) async fn check_dropped(
        &self,
        plan: &ProgramPlan,
        version: Digest,
        carried: CarriedFiles,
        discard: &[String],
    ) -> Result<RemovedFiles, Refusal> {
        let Some(running) = self.status.instance().and_then(|instance| instance.version()) else {
            return Ok(RemovedFiles::default());
        };
        let home = plan.home.clone();
        let dropped = blocking(move || {
            KeptStates::beside(&home).dropped_by(&version, (&home, &running), carried)
        });
        let dropped =
            dropped.await?.map_err(|error| Refusal::new(500, error.code(), error.to_string()))?;
        check_data(&dropped.data_outside(discard))?;
        Ok(dropped.removed)
    }
}

fn check_data(data: &[&Path]) -> Result<(), Refusal> {
    if data.is_empty() {
        return Ok(());
    }
    let named = Vec::from_iter(
        data.iter().take(NAMED_MAX).map(|path| quote_for_shell(&path.to_string_lossy())),
    );
    let more = if data.len() > NAMED_MAX { ", .." } else { "" };
    let detail = format!(
        "this version would remove or replace data that the program has added to: {}{more}; ship \
         those files unchanged, or give new data another name and pass --discard {}",
        named.join(", "),
        named.join(" --discard ")
    );
    Err(Refusal::new(409, "deploy-drops-data", detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_names_each_path_and_the_option_that_gives_it_up() {
        assert!(check_data(&[]).is_ok());
        let refusal = check_data(&["shop.db", "my photos"].map(Path::new)).unwrap_err();
        assert_eq!(refusal.code, "deploy-drops-data");
        assert!(refusal.detail.ends_with("--discard shop.db --discard 'my photos'"), "{refusal:?}");
    }
}

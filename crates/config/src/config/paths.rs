//! Refuses paths that only a shell would understand.
//!
//! Taken literally, `data = "~/data"` names an empty folder, which looks like a lost disk.

use super::{ConfigError, ConfigFile, invalid};
use std::path::Path;

/// Checks one setting. A path that exists as it is written is meant that way.
pub(crate) fn check_literal(field: &str, path: &Path, folder: &Path) -> Result<(), ConfigError> {
    let text = path.to_string_lossy();
    let is_for_shell = text.starts_with(['~', '"', '\''])
        || text.contains(['$', '`', '\\', '*', '?', '{'])
        || text.trim() != text;
    if !is_for_shell || folder.join(path).exists() {
        return Ok(());
    }
    let reason = "no shell reads this file, so ~, variables, patterns, quotes and spaces count \
                  literally; write the full path, or one relative to this file. If it is \
                  meant literally, create it first";
    Err(invalid(field, text, reason))
}

pub(super) fn check_all(file: &ConfigFile, folder: &Path) -> Result<(), ConfigError> {
    let paths = [
        ("data", Some(&file.data)),
        ("keys", Some(&file.keys)),
        ("policy", file.policy.as_ref()),
        ("counter_socket", file.counter_socket.as_ref()),
        ("counter_identity", file.counter_identity.as_ref()),
        ("tls.certificate", file.tls.as_ref().map(|it| &it.certificate)),
        ("tls.key", file.tls.as_ref().map(|it| &it.key)),
        ("log.archive", file.log.archive.as_ref()),
        ("copy.files", file.instance.files.as_ref()),
        ("outbox.cacert", file.outbox.cacert.as_ref()),
        ("mail.password_file", file.mail.password_file.as_ref()),
        ("mail.cacert", file.mail.cacert.as_ref()),
        ("groups_cacert", file.groups_cacert.as_ref()),
        ("groups.cacert", file.groups.as_ref().and_then(|it| it.cacert.as_ref())),
    ];
    let open = file.instance.open.iter().map(|it| ("copy.open", it));
    let headers = file.outbox.headers.values().map(|it| ("outbox.headers", it));
    let mut all = paths.into_iter().filter_map(|it| Some((it.0, it.1?))).chain(open).chain(headers);
    all.try_for_each(|(field, path)| check_literal(field, path, folder))
}

#[cfg(test)]
mod tests {
    use crate::{ClusterPlan, Config, init};
    use std::fs;

    #[test]
    fn a_data_folder_that_is_written_for_a_shell_is_refused_unless_it_exists() {
        let top = tempfile::tempdir().unwrap();
        let path = init(&ClusterPlan::example(top.path())).unwrap().configs.remove(0);
        let text = fs::read_to_string(&path).unwrap();
        for data in ["~/data", "$HOME/data", "${STATE}", "my\\ data", "\"data\"", "dat*", "data "] {
            fs::write(&path, text.replace("data = \"data\"", &format!("data = '{data}'"))).unwrap();
            assert!(Config::load(&path).unwrap_err().to_string().contains("no shell"), "{data}");
            fs::create_dir_all(path.with_file_name("").join(data)).unwrap();
            Config::load(&path).unwrap();
        }
    }
}

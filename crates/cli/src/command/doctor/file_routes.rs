//! Finds the folders of a site's files, which could be read routes.

use super::{compare::CallResult, settings::Settings};
use quorate_types::{Call, Request, Response};
use quorate_version::{Mechanism, route::is_read_path};
use std::collections::BTreeMap;

/// Fewer requests say too little about a folder.
const REQUESTS_MIN: usize = 10;

/// Returns a note on each such folder. A recording cannot show that a route never writes, so the
/// doctor adds none.
pub(super) fn notes(settings: &Settings, calls: &[Call], results: &[CallResult]) -> Vec<String> {
    let Some(spec) = settings.spec().filter(|spec| !spec.rules().has(Mechanism::Timers)) else {
        return Vec::new();
    };
    let exchanges = calls.iter().zip(results).map(|(call, it)| (&*call.request, it.as_ref().ok()));
    let ordered = exchanges.filter(|(request, _)| !is_read_path(&spec.read_routes, &request.path));
    let note = |folder| {
        format!(
            "/{folder}/ seems to hold only files; if no request there changes anything, \
             --read-route '/{folder}/*' makes pages faster, and doubles the program's memory"
        )
    };
    folders_of_files(ordered).map(note).collect()
}

fn folders_of_files<'a>(
    exchanges: impl Iterator<Item = (&'a Request, Option<&'a Response>)>,
) -> impl Iterator<Item = &'a str> {
    let mut folders = BTreeMap::<_, Vec<bool>>::new();
    for (request, response) in exchanges {
        let Some((folder, _rest)) = request.path.get(1..).and_then(|it| it.split_once('/')) else {
            continue;
        };
        let has = |name| response.is_some_and(|response| response.field(name).is_some());
        let is_read = matches!(request.method.as_str(), "GET" | "HEAD");
        let is_file = is_read && has("last-modified") && !has("set-cookie");
        folders.entry(folder).or_default().push(is_file);
    }
    folders.retain(|_folder, files| files.len() >= REQUESTS_MIN && !files.contains(&false));
    folders.into_keys()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Salt;

    #[test]
    fn one_write_or_cookie_rules_a_folder_out() {
        let file = Response::new(200).with_field("last-modified", "then");
        let with_cookie = file.clone().with_field("set-cookie", "a=1");
        let mut exchanges = Vec::new();
        for (method, path, response, count) in [
            ("GET", "/static/css/a.css", &file, 10),
            ("GET", "/few/a.css", &file, 9),
            ("GET", "/a.css", &file, 10),
            ("GET", "/media/a.png", &file, 10),
            ("PUT", "/media/b.png", &file, 1),
            ("GET", "/pages/a", &file, 10),
            ("GET", "/pages/b", &with_cookie, 1),
        ] {
            let probe = quorate_replica::reads::probe(Salt([0; 16]));
            let request = Request { method: method.into(), path: path.into(), ..probe };
            exchanges.extend(vec![(request, response); count]);
        }
        let exchanges = exchanges.iter().map(|(request, response)| (request, Some(*response)));
        assert_eq!(Vec::from_iter(folders_of_files(exchanges)), ["static"]);
    }
}

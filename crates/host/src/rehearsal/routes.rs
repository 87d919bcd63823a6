//! Groups paths into routes, and reads the routes whose data operators give up.

/// A segment of this length is a name or an id, even without a digit.
const ID_BYTES_MIN: usize = 20;

/// Parts of the paths at which users log in.
const LOGIN_PATHS: [&str; 5] = ["login", "signin", "session", "auth", "token"];

/// The ends of the paths at which programs report what they have done since their start.
const STATUS_PATHS: [&str; 4] = ["progress", "stat", "stats", "status"];

/// Returns a path with `*` for each segment that looks like an id.
pub(super) fn route_of(path: &str) -> String {
    let segments = path.split('/').map(|segment| if is_id(segment) { "*" } else { segment });
    Vec::from_iter(segments).join("/")
}

fn is_id(segment: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_digit();
    let is_version = segment.strip_prefix('v').is_some_and(|rest| rest.chars().all(is_digit));
    segment.len() >= ID_BYTES_MIN || segment.contains(is_digit) && !is_version
}

pub(super) fn is_login_path(path: &str) -> bool {
    let letters = path.to_ascii_lowercase().replace(['-', '_'], "").replace("author", "");
    LOGIN_PATHS.iter().any(|part| letters.contains(part))
}

pub(super) fn is_status_path(path: &str) -> bool {
    let path = path.trim_end_matches('/').to_ascii_lowercase();
    STATUS_PATHS.iter().any(|end| path.ends_with(end))
}

/// Returns a path without its last segment.
pub(super) fn parent_of(path: &str) -> &str {
    path.trim_end_matches('/').rsplit_once('/').map_or("", |(parent, _last)| parent)
}

/// Returns the longest start of a path that has no id, for operators to discard.
pub(super) fn prefix_of(path: &str) -> String {
    let fixed = path.split('/').take_while(|segment| !is_id(segment));
    let prefix = Vec::from_iter(fixed).join("/");
    if prefix.is_empty() { path.to_owned() } else { prefix }
}

/// The routes whose data a switch may lose, and the folders outside an image's volumes.
#[derive(Clone, Debug, Default)]
pub struct DiscardedRoutes(Vec<String>);

impl DiscardedRoutes {
    /// Takes an operator's paths. Those of routes begin with a slash. The others name files, as
    /// `srv/uploads` and `db=var/lib/x` do.
    #[must_use]
    pub fn among(paths: &[String]) -> Self {
        let trimmed = |path: &String| {
            let trimmed = path.trim_end_matches(['*', '/']);
            if path.starts_with('/') {
                return Some(trimmed.to_owned());
            }
            (!trimmed.is_empty()).then(|| trimmed.replacen("=/", "=", 1))
        };
        Self(paths.iter().filter_map(trimmed).collect())
    }

    /// Whether there is no route among them.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.covers_all() && !self.0.iter().any(|path| path.starts_with('/'))
    }

    /// Whether they cover every path, so that nothing is rehearsed.
    #[must_use]
    pub fn covers_all(&self) -> bool {
        self.0.iter().any(String::is_empty)
    }

    pub(super) fn covers(&self, path: &str) -> bool {
        let mut rests = self.0.iter().filter_map(|route| path.strip_prefix(route));
        self.covers_all() || rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_belong_to_no_route() {
        assert_eq!(route_of("/api/v2/orders/17/items"), "/api/v2/orders/*/items");
        assert_eq!(prefix_of("/api/v2/orders/17/items"), "/api/v2/orders");
        assert_eq!(["/17", "/", "/cart/"].map(prefix_of), ["/17", "/", "/cart/"]);
        assert_eq!(["/a/b/", "/a", "/"].map(parent_of), ["/a", "", ""]);
    }

    #[test]
    fn a_discarded_route_covers_whole_segments() {
        for route in ["/cart", "/cart/", "/cart/*"] {
            let routes = DiscardedRoutes::among(&[route.to_owned(), "carts".to_owned()]);
            let covered = ["/cart", "/cart/7", "/carts", "/"].map(|path| routes.covers(path));
            assert_eq!(covered, [true, true, false, false]);
            assert!(!routes.covers_all());
        }
        assert!(DiscardedRoutes::among(&["/".to_owned()]).covers_all());
    }

    #[test]
    fn a_discarded_folder_covers_the_files_of_one_image_and_no_route() {
        let folders = DiscardedRoutes::among(&["srv/", "db=/var/lib", "*", ""].map(str::to_owned));
        let paths = ["srv/a", "db=var/lib/x", "db=srv/a", "var/lib/x", "/srv/a"];
        assert_eq!(paths.map(|path| folders.covers(path)), [true, true, false, false, false]);
        assert!(folders.is_empty());
    }
}

//! The routes that operators name: a path, or the start of paths and a final `*`.

/// Checks a route's form.
pub fn check(route: &str) -> Result<(), &'static str> {
    let start = route.strip_suffix('*').unwrap_or(route);
    let is_valid = start.starts_with('/')
        && start.bytes().all(|it| it.is_ascii_graphic() && !b"*?{".contains(&it));
    if is_valid { Ok(()) } else { Err("a route is a percent-encoded path, which may end with *") }
}

/// Returns whether a path belongs to a route.
#[must_use]
pub fn covers(route: &str, path: &str) -> bool {
    route.strip_suffix('*').map_or(path == route, |start| path.starts_with(start))
}

/// Returns whether a path belongs to one of the read routes, however the program reads it.
#[must_use]
pub fn is_read_path(read_routes: &[String], path: &str) -> bool {
    read_routes.iter().any(|it| covers(it, path)) && !quorate_proof::path::is_ambiguous(path)
}

//! The registry of a binary's custom and built-in services.

use crate::{BUILTIN, Service, builtin};
use std::{fmt, sync::Arc};

const NAME_BYTES_MAX: usize = 64;

/// Creates a new value of a service.
type Factory = Arc<dyn Fn() -> Box<dyn Service> + Send + Sync>;

/// The services that `service` in a replica's configuration can name.
///
/// ```
/// use quorate_service::{Kv, Services};
///
/// let mut services = Services::default();
/// services.add("shelf", || Kv)?;
/// assert_eq!(services.names().collect::<Vec<_>>(), ["shelf", "cart", "kv"]);
/// assert_eq!(services.first(), "shelf");
/// assert!(services.make("shelf").is_some() && services.make("sql").is_none());
/// # Ok::<(), quorate_service::ServiceNameError>(())
/// ```
#[derive(Clone, Default)]
pub struct Services {
    custom: Vec<(String, Factory)>,
}

/// The reason why a service's name was refused.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ServiceNameError {
    /// The name does not satisfy [`is_name`], so it could be mistaken for a URL or a command.
    Form(String),
    /// Another service already has the name.
    Taken(String),
}

impl fmt::Display for ServiceNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Form(name) => write!(
                f,
                "invalid service name {name:?}: use 1 to {NAME_BYTES_MAX} of a-z, 0-9, - and _"
            ),
            Self::Taken(name) => write!(f, "two services have the name {name:?}"),
        }
    }
}

impl std::error::Error for ServiceNameError {}

impl Services {
    /// Registers a service. `make` is called whenever a replica starts or the log is re-executed.
    ///
    /// # Errors
    /// [`ServiceNameError`] if the name is taken, or does not satisfy [`is_name`].
    pub fn add<S: Service + 'static>(
        &mut self,
        name: &str,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Result<(), ServiceNameError> {
        if !is_name(name) {
            return Err(ServiceNameError::Form(name.to_owned()));
        }
        if self.names().any(|taken| taken == name) {
            return Err(ServiceNameError::Taken(name.to_owned()));
        }
        self.custom.push((name.to_owned(), Arc::new(move || Box::new(make()))));
        Ok(())
    }

    /// Creates the service with this name, if there is one.
    #[must_use]
    pub fn make(&self, name: &str) -> Option<Box<dyn Service>> {
        match self.custom.iter().find(|(custom, _)| custom == name) {
            Some((_, make)) => Some(make()),
            None => builtin(name),
        }
    }

    /// Returns all names: first the added services, then the built-in ones.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.custom.iter().map(|(name, _)| name.as_str()).chain(BUILTIN)
    }

    /// Returns the default service's name: the first one added, or `kv` if none was added.
    #[must_use]
    pub fn first(&self) -> &str {
        self.custom.first().map_or("kv", |(name, _)| name)
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// Returns whether `text` is a valid service name: 1 to 64 characters from `a-z`, `0-9`, `-` and
/// `_`.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cart, Kv};

    #[test]
    fn a_duplicate_or_built_in_name_is_refused() {
        let mut services = Services::default();
        assert_eq!(services.first(), "kv");
        services.add("a-2", || Kv).unwrap();
        services.add("b_3", || Cart).unwrap();
        for taken in ["a-2", "kv"] {
            let taken = taken.to_owned();
            assert_eq!(services.add(&taken, || Kv), Err(ServiceNameError::Taken(taken)));
        }
        assert_eq!(format!("{services:?}"), r#"["a-2", "b_3", "cart", "kv"]"#);
        assert_eq!(services.first(), "a-2");
    }

    #[test]
    fn a_name_that_looks_like_a_url_or_a_command_is_refused() {
        let long = "a".repeat(65);
        for invalid in ["", "http://a", "Counter", "python3 app.py", "a.b", "ä", &long] {
            let error = Services::default().add(invalid, || Kv).unwrap_err();
            assert_eq!(error, ServiceNameError::Form(invalid.to_owned()));
        }
    }
}

//! What replicas, gateways and clients agree on about caching, compression and retries.

/// With the value `gzip`, a client says that it decodes a response before it verifies that. A
/// compressed response has this name in `Vary`, which the client removes too.
pub const ACCEPT_GZIP: &str = "quorate-accept-encoding";

/// A gateway compresses no larger body.
pub const COMPRESSED_BYTES_MAX: usize = 8 << 20;

/// The default `Cache-Control` of a program's file. A browser keeps it, and asks before each use.
pub const CACHING_OF_FILES: &str = "private, no-cache, no-transform";

/// The default `Cache-Control` of all other responses.
pub const CACHING_OF_OTHERS: &str = "no-store, no-transform";

/// With this header and value, a gateway says that a full slot caused a `copies-silent`.
pub const RETRY_WITH_NEW_KEY: (&str, &str) = ("quorate-retry", "new-key");

/// The text of a `copies-silent`. The replicas let no service give this very response.
pub const SILENT_DETAIL: &str =
    "too few of the service's instances answered; the request counts as not executed";

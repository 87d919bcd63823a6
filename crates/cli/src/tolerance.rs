//! The arguments that say how an executed request may differ from the one that was sent.

use quorate_client::Tolerance;

/// What to do about the error `field-unbound`.
pub(crate) const HINT: &str = "the request may have been executed; if the difference is harmless, \
    allow it with `--incidental NAME` or `--accept-first-answer`";

#[derive(clap::Args)]
pub(crate) struct ToleranceArguments {
    /// A request header that may be added, dropped or changed on the way; `*` matches any text
    #[arg(long, value_name = "NAME")]
    incidental: Vec<http::HeaderName>,
    /// Under a given Idempotency-Key, accept the response to an attempt with other credentials
    #[arg(long)]
    accept_first_answer: bool,
}

impl ToleranceArguments {
    pub(crate) fn tolerance(&self) -> Tolerance {
        let tolerance = Tolerance::default().accepting_first_answer(self.accept_first_answer);
        self.incidental.iter().fold(tolerance, |it, name| it.with_incidental(name.as_str()))
    }
}

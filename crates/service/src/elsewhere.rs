//! The placeholder for a service that is an HTTP program.

use crate::{Context, Service};
use quorate_types::{Request, Response};

/// The placeholder that a replica holds when its service runs in another process. It computes
/// nothing, because the replicas agree on the responses of their service instances instead.
#[derive(Clone, Debug, Default)]
pub struct Elsewhere {
    /// The extra request headers that the instances see, in lower case.
    pub request_fields: Vec<String>,
    /// The extra response headers that clients see, in lower case.
    pub response_fields: Vec<String>,
}

impl Service for Elsewhere {
    fn handle(&mut self, _: &mut Context<'_>, _: &Request) -> Response {
        Response::problem(500, "runs-elsewhere", "the service runs outside this replica")
    }

    fn coverage(&self) -> (Vec<String>, Vec<String>) {
        (self.request_fields.clone(), self.response_fields.clone())
    }
}

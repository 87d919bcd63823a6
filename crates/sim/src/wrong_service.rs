//! A service that sometimes gives wrong results, for [`crate::Behaviour::ExecuteWrongly`].

use quorate_service::{Context, Service};
use quorate_types::{Request, Response};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// One request in this many gets a wrong result.
const ONE_IN: u64 = 20;

/// The number of wrong results in a run.
#[derive(Clone, Debug, Default)]
pub struct Wrongs(Arc<AtomicU64>);

impl Wrongs {
    /// Returns the number.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Wraps a service. All Byzantine replicas give the same wrong results, so their cosignatures
/// match.
pub struct WrongService<S> {
    service: S,
    wrongs: Wrongs,
}

impl<S: Service> WrongService<S> {
    /// Wraps `service`.
    pub fn new(service: S, wrongs: Wrongs) -> Self {
        Self { service, wrongs }
    }
}

impl<S: Service> Service for WrongService<S> {
    fn handle(&mut self, context: &mut Context<'_>, request: &Request) -> Response {
        let header_bytes = request.fields.iter().flat_map(|(_, value)| value.bytes());
        let number =
            header_bytes.fold(7_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        if !number.is_multiple_of(ONE_IN) {
            return self.service.handle(context, request);
        }
        self.wrongs.add();
        match number / ONE_IN % 3 {
            // It claims success without executing the request.
            0 => Response::new(204),
            // It executes the request, but changes the status.
            1 => {
                let mut response = self.service.handle(context, request);
                response.status = if response.status == 200 { 404 } else { 200 };
                response
            }
            // It executes a different request.
            _ => {
                let other = Request { body: "wrong".into(), ..request.clone() };
                self.service.handle(context, &other)
            }
        }
    }
}

//! A service that sometimes gives wrong results, for [`crate::Behaviour::ExecuteWrongly`].

use quorate_service::{Context, Kv, Service};
use quorate_types::{Request, Response};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// One request in this many gets a wrong result.
const ONE_IN: u64 = 20;

/// The key-value service with some wrong results. All Byzantine replicas give the same wrong
/// results, so their cosignatures match.
pub(crate) struct WrongService {
    /// Counts the wrong results of the whole run.
    pub(crate) wrong_results: Arc<AtomicU64>,
}

impl Service for WrongService {
    fn tenant_of(&self, key: &[u8]) -> Option<Vec<u8>> {
        Kv.tenant_of(key)
    }

    fn handle(&mut self, context: &mut Context<'_>, request: &Request) -> Response {
        let header_bytes = request.fields.iter().flat_map(|(_, value)| value.bytes());
        let number =
            header_bytes.fold(7_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        if !number.is_multiple_of(ONE_IN) {
            return Kv.handle(context, request);
        }
        self.wrong_results.fetch_add(1, Ordering::Relaxed);
        match number / ONE_IN % 3 {
            // It claims success without executing the request.
            0 => Response::new(204),
            // It executes the request, but changes the status.
            1 => {
                let mut response = Kv.handle(context, request);
                response.status = if response.status == 200 { 404 } else { 200 };
                response
            }
            // It executes a different request.
            _ => {
                let other = Request { body: "wrong".into(), ..request.clone() };
                Kv.handle(context, &other)
            }
        }
    }
}

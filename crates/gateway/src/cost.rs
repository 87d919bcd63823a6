//! Exposes the response writer to `examples/proof_cost.rs`, so that it measures the cost of a proof
//! on the production code.

use crate::{
    backend::TimedResponse,
    config::GatewayConfig,
    response::{Reply, ResponseWriter, without_proof},
};
use quorate_types::{self as types, Refusal};

/// Builds responses with and without their proofs.
#[derive(Debug)]
pub struct BenchWriter(ResponseWriter);

impl BenchWriter {
    /// Creates the writer that a gateway with this configuration uses.
    pub fn new(config: &GatewayConfig) -> Self {
        Self(ResponseWriter::new(config))
    }

    /// Builds a certified response with all proof headers.
    ///
    /// # Errors
    /// A refusal if the response is not valid HTTP.
    pub fn proven(&self, submitted: TimedResponse, method: &str) -> Result<Reply, Refusal> {
        self.0.certified(submitted.proven, Some(submitted.timing), method, None, None)
    }

    /// Builds the same response without the proof headers.
    pub fn without_proof(&self, response: types::Response, method: &str) -> Result<Reply, Refusal> {
        without_proof(response, method)
    }
}

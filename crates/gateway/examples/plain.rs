//! A server that accepts any request and does nothing: it does not order, execute, log or prove.
//! It shows the cost of HTTP alone, which is the upper bound in comparisons.
//!
//! ```text
//! cargo run --release -p quorate-gateway --example plain -- 127.0.0.1:7600
//! listening on 127.0.0.1:7600
//! ```

use axum::{Router, body::Bytes, http::StatusCode};
use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7600".to_owned());
    let listener = tokio::net::TcpListener::bind(&address).await?;
    println!("listening on {}", listener.local_addr()?);
    // It reads the body, as every other server must.
    let created = |_body: Bytes| async { StatusCode::CREATED };
    axum::serve(listener, Router::new().fallback(created)).await?;
    Ok(())
}

//! Named counters: a replicated service and its binary, in under 100 lines.
//!
//! ```text
//! $ cargo run --package quorate --example counter -- dev
//! $ cargo run --package quorate --example counter -- curl -X POST http://127.0.0.1:7400/tickets
//! 1
//! ```

use quorate::{Context, Program, Request, Response, Service, State};
use std::process::ExitCode;

fn main() -> ExitCode {
    Program::new().service("counter", || Counter).run()
}

/// `POST /NAME` increments a counter, and `GET /NAME` returns it. `POST /NAME/draw` draws a random
/// ticket between 1 and the count.
///
/// The type has no fields. It keeps its data in the context's state, so every replica gives the
/// same responses, even after a restart.
struct Counter;

impl Service for Counter {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        let name = request.path.trim_start_matches('/');
        match (request.method.as_str(), name.strip_suffix("/draw")) {
            ("GET", None) => match count(cx.state(), name) {
                0 => text(404, "no such counter"),
                count => text(200, &count.to_string()),
            },
            ("POST", None) => {
                let next = count(cx.state(), name).saturating_add(1);
                cx.state().put(name, next.to_be_bytes().to_vec());
                text(200, &next.to_string())
            }
            ("POST", Some(name)) => match count(cx.state(), name) {
                0 => text(404, "no such counter"),
                count => {
                    // Every replica draws the same ticket, but the gateway could have chosen it.
                    let drawn = cx.rng().below(count).saturating_add(1);
                    text(200, &format!("ticket {drawn} of {count}"))
                }
            },
            _ => text(405, "use GET, POST, or POST to NAME/draw"),
        }
    }
}

fn count(state: &State, name: &str) -> u64 {
    let stored = state.get(name).and_then(|value| value[..].try_into().ok());
    stored.map_or(0, u64::from_be_bytes)
}

fn text(status: u16, text: &str) -> Response {
    Response::new(status).with_body("text/plain", text.to_owned())
}

/// Tests the service without replicas.
#[cfg(test)]
mod tests {
    use super::Counter;
    use quorate::Drive;

    #[test]
    fn tickets_are_counted_and_drawn() {
        let mut counter = Drive::new(Counter);
        let mut ask = |method, path| {
            let response = counter.ask(method, path, "");
            (response.status, String::from_utf8(response.body.to_vec()).unwrap())
        };
        assert_eq!(ask("POST", "/tickets"), (200, "1".to_owned()));
        assert_eq!(ask("POST", "/tickets"), (200, "2".to_owned()));
        assert_eq!(ask("GET", "/tickets"), (200, "2".to_owned()));
        assert_eq!(ask("GET", "/coats"), (404, "no such counter".to_owned()));
        assert!(ask("POST", "/tickets/draw").1.ends_with(" of 2"));
        assert_eq!(ask("DELETE", "/tickets").0, 405);
    }
}

//! Waits for an overdue response while the service's program restarts for a checkpoint or a
//! deployment. No other gateway could respond meanwhile.

use crate::{client::fetch_from, transport::Transport, url::Endpoint};
use serde_json::Value;
use std::{pin::Pin, time::Duration};
use tokio::time::{sleep, timeout};

const POLL_PERIOD: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How many other gateways are asked.
const WITNESSES_MAX: usize = 3;

#[derive(Debug)]
pub(crate) struct Restarts {
    /// A transport that does not wait for restarts itself.
    pub(crate) transport: Transport,
    pub(crate) gateways: Vec<Endpoint>,
    pub(crate) limit: Duration,
}

impl Restarts {
    /// Ends when no restart explains why this gateway is late. The box breaks a recursive type.
    pub(crate) fn wait<'a>(
        &'a self,
        late: &'a Endpoint,
    ) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        let waiting = async {
            let mut is_excused = self.is_excused(late).await;
            while is_excused {
                sleep(POLL_PERIOD).await;
                // A machine that starts a program may miss one poll.
                is_excused = self.is_excused(late).await || self.is_excused(late).await;
            }
        };
        Box::pin(async { timeout(self.limit, waiting).await.unwrap_or_default() })
    }

    /// The late gateway must be alive. It could lie to delay requests, so another must excuse it.
    async fn is_excused(&self, late: &Endpoint) -> bool {
        for other in self.gateways.iter().filter(|it| *it != late).take(WITNESSES_MAX) {
            if self.is_switching(other).await == Some(true) {
                return self.is_switching(late).await.is_some();
            }
        }
        self.gateways.len() == 1 && self.is_switching(late).await == Some(true)
    }

    async fn is_switching(&self, gateway: &Endpoint) -> Option<bool> {
        let fetched = fetch_from(
            &self.transport,
            gateway,
            "/.well-known/quorate/status",
            STATUS_TIMEOUT.into(),
        )
        .await;
        let status: Value = serde_json::from_slice(&fetched.ok()?.body).ok()?;
        Some(status["copy"]["switching"] == true)
    }
}

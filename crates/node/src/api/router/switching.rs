//! Lets a router wait while another group's program restarts for a checkpoint or a deployment.

use quorate_client::{Client, Endpoint};
use quorate_gateway::Status;
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

const POLL_PERIOD: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How many of the group's other gateways are asked.
const WITNESSES_MAX: usize = 3;

/// Returns a client that waits up to `limit` longer for these gateways of one group.
pub(super) fn waiting_client(plain: &Client, gateways: &[Endpoint], limit: Duration) -> Client {
    let shared = Arc::new((plain.clone(), gateways.to_vec()));
    plain.clone().with_grace(move |late| {
        let shared = Arc::clone(&shared);
        let waiting = async move {
            while is_excused(&shared.0, &late, &shared.1).await {
                sleep(POLL_PERIOD).await;
            }
        };
        async move { timeout(limit, waiting).await.unwrap_or_default() }
    })
}

/// The late gateway must be alive. It could lie to delay requests, so another names the switch.
async fn is_excused(client: &Client, late: &Endpoint, gateways: &[Endpoint]) -> bool {
    let Some(own_word) = is_switching(client, late).await else { return false };
    for other in gateways.iter().filter(|it| *it != late).take(WITNESSES_MAX) {
        if is_switching(client, other).await == Some(true) {
            return true;
        }
    }
    own_word && gateways.len() == 1
}

async fn is_switching(client: &Client, gateway: &Endpoint) -> Option<bool> {
    let response = timeout(STATUS_TIMEOUT, client.fetch(gateway, "status")).await.ok()?.ok()?;
    Some(serde_json::from_slice::<Status>(&response.body).ok()?.instance?.switching)
}

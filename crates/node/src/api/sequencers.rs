//! Polls the sequencers of layer 2 for their status. The results are unverified, and appear only in
//! this replica's status and metrics.

use crate::tasks;
use quorate_client::{Authorities, Client, Options, Url};
use quorate_config::Config;
use quorate_gateway::{Layer2Status, SequencerReport, SequencerStatus};
use quorate_system::{locked, metrics::Exposition};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// How long a sequencer may take to respond, including a TLS handshake from far away.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the sequencers are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while no leader has a standby, which changes quickly at a start or a takeover.
const UNPAIRED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Holds the last status that the sequencers reported.
#[derive(Debug, Default)]
pub(crate) struct SequencerPoller(Mutex<Layer2Status>);

impl SequencerPoller {
    /// Starts polling. Returns `None` if the configuration names no sequencers.
    pub(crate) fn start(config: &Config) -> Option<Arc<Self>> {
        let names = config.layer2().iter().map(|sequencer| sequencer.name.clone());
        let urls = config.file().sequencers.iter();
        let sequencers: Vec<_> = names
            .zip(urls)
            .filter(|(name, _)| !config.layer2_seats().is_removed(name))
            .map(|(name, url)| SequencerStatus { name, url: url.clone(), role: None, error: None })
            .collect();
        if sequencers.is_empty() {
            return None;
        }
        let pages = sequencers.iter().map(|_| Err(SequencerStatus::NOT_ASKED.to_owned()));
        let pages = Arc::new(Mutex::new(pages.collect::<Vec<_>>()));
        let status = Layer2Status { sequencers, ..Layer2Status::default() };
        let poller = Arc::new(Self(Mutex::new(merge_pages(&status, &locked(&pages)))));
        let options = Options {
            authorities: Authorities::of_system(),
            deadline: FETCH_TIMEOUT,
            ..Options::default()
        };
        let client = Client::new(Arc::new(config.policy().clone()), Vec::new(), options);
        // Each has its own task, so that one that hangs does not delay the news of the other.
        for (at, SequencerStatus { url, .. }) in poller.status().sequencers.into_iter().enumerate()
        {
            tasks::spawn(Arc::clone(&poller).poll(client.clone(), at, url, Arc::clone(&pages)));
        }
        Some(poller)
    }

    pub(crate) fn status(&self) -> Layer2Status {
        locked(&self.0).clone()
    }

    async fn poll(
        self: Arc<Self>,
        client: Client,
        at: usize,
        url: String,
        pages: Arc<Mutex<Vec<Result<SequencerReport, String>>>>,
    ) {
        loop {
            let page = fetch_page(&client, &url).await;
            {
                let mut pages = locked(&pages);
                pages[at] = page;
                *locked(&self.0) = merge_pages(&self.status(), &pages);
            }
            sleep(if self.status().paired { POLL_INTERVAL } else { UNPAIRED_POLL_INTERVAL }).await;
        }
    }
}

/// Returns the page, or the reason why there is none, such as a certificate that is not trusted.
async fn fetch_page(client: &Client, url: &str) -> Result<SequencerReport, String> {
    let endpoint = Url::parse(url).map_err(|error| error.to_string())?.endpoint;
    let fetched = timeout(FETCH_TIMEOUT, client.fetch(&endpoint, "status")).await;
    let answer = fetched.map_err(|_| "no answer in time")?.map_err(|error| error.to_string())?;
    serde_json::from_slice(&answer.body)
        .map_err(|_| format!("the answer ({}) is not a sequencer's status", answer.status))
}

/// Takes the figures from the leader's page. Without a leader, the previous figures stay.
fn merge_pages(previous: &Layer2Status, pages: &[Result<SequencerReport, String>]) -> Layer2Status {
    let sequencers = previous.sequencers.iter().zip(pages);
    let sequencers = sequencers.map(|(sequencer, page)| {
        let role = page.as_ref().ok().map(|page| page.role.clone());
        SequencerStatus { role, error: page.as_ref().err().cloned(), ..sequencer.clone() }
    });
    let sequencers: Vec<_> = sequencers.collect();
    let leading = sequencers.iter().zip(pages).filter_map(|(sequencer, page)| {
        let page = page.as_ref().ok().filter(|page| page.is_leading())?;
        Some((sequencer.name.clone(), page))
    });
    // Two sequencers may claim to lead for a moment. The one with the later term is right.
    match leading.max_by_key(|(_, page)| page.term) {
        Some((name, page)) => Layer2Status {
            leader: Some(name),
            term: page.term,
            paired: page.paired,
            soft: page.soft,
            settled: page.settled,
            unposted_bytes: page.unposted_bytes,
            oldest_pending_ms: page.oldest_pending_ms,
            sequencers,
        },
        None => Layer2Status { leader: None, paired: false, sequencers, ..previous.clone() },
    }
}

/// Writes the metrics of layer 2, which are zero on a chain without it.
pub(crate) fn write_metrics(sequencers: Option<&Arc<SequencerPoller>>, metrics: &mut Exposition) {
    let status = sequencers.map(|it| it.status()).unwrap_or_default();
    metrics.gauge("layer2_members", "Sequencers that this replica polls", status.sequencers.len());
    let led = u8::from(status.leader.is_some());
    metrics.gauge("layer2_led", "1 while a sequencer leads", led);
    let paired = u8::from(status.paired);
    metrics.gauge("layer2_paired", "1 while a standby also has every response", paired);
    metrics.gauge("layer2_soft_height", "Positions that are filled", status.soft);
    metrics.gauge("layer2_final_height", "Positions that a quorum executed", status.settled);
    let help = "Bytes of requests that no quorum executed yet";
    metrics.gauge("layer2_unposted_bytes", help, status.unposted_bytes);
    let oldest = Duration::from_millis(status.oldest_pending_ms).as_secs_f64();
    metrics.gauge("layer2_oldest_pending_seconds", "Age of the oldest pending position", oldest);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(role: &str, term: u64, soft: u64) -> Result<SequencerReport, String> {
        let (paired, settled, unposted_bytes, oldest_pending_ms) = (true, soft - 1, 512, 40);
        let role = role.to_owned();
        Ok(SequencerReport {
            role,
            term,
            paired,
            soft,
            settled,
            unposted_bytes,
            oldest_pending_ms,
            ..SequencerReport::default()
        })
    }

    #[test]
    fn the_leader_of_the_latest_term_is_trusted_and_the_heights_stay_without_a_leader() {
        let sequencer = |name: &str| {
            let url = format!("http://{name}.example:7404");
            SequencerStatus { name: name.to_owned(), url, role: None, error: None }
        };
        let none = Layer2Status {
            sequencers: vec![sequencer("s0"), sequencer("s1")],
            ..Default::default()
        };
        let first = merge_pages(&none, &[page("leading", 2, 10), page("standby", 2, 10)]);
        assert_eq!((first.leader.as_deref(), first.soft, first.settled), (Some("s0"), 10, 9));
        assert_eq!(first.sequencers[1].role.as_deref(), Some("standby"));
        let both = merge_pages(&first, &[page("leading", 2, 12), page("leading", 3, 11)]);
        assert_eq!((both.leader.as_deref(), both.soft), (Some("s1"), 11));
        let silent = merge_pages(&both, &[Err("refused".to_owned()), page("taking over", 3, 11)]);
        assert_eq!(
            (silent.leader, silent.soft, silent.sequencers[0].role.clone()),
            (None, 11, None)
        );
        assert!(!silent.paired);
        assert_eq!(silent.sequencers[0].error.as_deref(), Some("refused"));
    }
}

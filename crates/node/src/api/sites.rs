//! What the backends do only for replicas in sites.

use crate::{api::backend::Node, status::LatestStatus};
use quorate_gateway::SiteStatus;
use quorate_system::metrics::Exposition;
use quorate_types::{Index, SiteId};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CERTIFICATE_POLL: Duration = Duration::from_millis(10);

impl Node {
    pub(super) fn sites(&self, latest: &LatestStatus) -> Vec<SiteStatus> {
        let committee = self.config.committee();
        let status = |(site, name): (SiteId, String)| {
            let mut links = latest.replica.iter().flat_map(|it| &it.sites);
            let link = links.find(|it| committee.site_of(it.representatives.1) == site);
            let silence = self.status.reachability.silence(site);
            SiteStatus {
                name,
                replicas: committee.members_of(site).map(|it| it.0).collect(),
                representatives: link.map(|it| [it.representatives.0.0, it.representatives.1.0]),
                entries: link.map(|it| it.height),
                silent_ms: silence.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
            }
        };
        committee.sites().zip(self.config.site_names()).map(status).collect()
    }

    pub(super) fn write_site_metrics(&self, latest: &LatestStatus, metrics: &mut Exposition) {
        let silent = self.sites(latest).iter().filter(|it| it.silent_ms.is_some()).count();
        let help = "Sites in which no site quorum is reachable, including this one";
        metrics.gauge("sites_silent", help, silent);
        let lacks_quorum = u8::from(self.status.reachability.lacks_quorum());
        metrics.gauge(
            "quorum_missing",
            "1 while the reachable replicas form no quorum",
            lacks_quorum,
        );
        let (me, committee) = (self.config.me(), self.config.committee());
        let remote = self.links.states().filter(|it| committee.are_apart(me, it.peer));
        let bytes: u64 = remote.map(|it| it.sent_bytes).sum();
        metrics.counter("wan_sent_bytes_total", "Bytes sent to other sites", bytes);
    }

    /// Waits until a stored certificate covers an entry of the log. A site answers one hop before
    /// that, and its client may ask for the proof at once.
    pub(super) async fn await_certificate(&self, index: Index) {
        let stored = async {
            while self.read_log(move |log| log.awaits_certificate(index)).await.unwrap_or(false) {
                sleep(CERTIFICATE_POLL).await;
            }
        };
        if self.config.committee().has_sites() {
            // After the timeout, the read reports that the certificate is missing.
            let _ = timeout(self.config.file().ordering.view_timeout(), stored).await;
        }
    }
}

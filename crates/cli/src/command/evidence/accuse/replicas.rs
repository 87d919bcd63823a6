//! Reads a batch from the replicas' log, and submits an accusation to them.

use crate::Failure;
use quorate_audit::{backup::Manifest, folder::DataFolder, source::LogSource};
use quorate_client::{Authorities, Call, Client, Endpoint, Options};
use quorate_proof::{Policy, content_digest, receipt::BatchProof};
use quorate_rollup::{
    accusation::Accusation,
    derive::executed_batch,
    message::{BaseAnswer, Batch, PREFIX},
};
use quorate_types::Wire as _;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// The pause before an accusation is submitted again.
const PAUSE: Duration = Duration::from_millis(100);

/// The ways to reach the replicas.
pub(super) struct Replicas {
    pub(super) policy: Arc<Policy>,
    pub(super) gateways: Vec<Endpoint>,
    pub(super) authorities: Authorities,
    /// A replica's data folder or a backup, which is read in place of the gateways.
    pub(super) data: Option<PathBuf>,
}

impl Replicas {
    /// Reads the batch that a proof covers, from the first source that has it.
    pub(super) async fn batch(&self, proof: &BatchProof) -> Result<Batch, Failure> {
        let entry = proof.facts.index;
        let mut reads = JoinSet::new();
        for mut source in self.sources()? {
            reads.spawn(async move { source.exchange(entry.0).await });
        }
        let mut is_private = false;
        while let Some(read) = reads.join_next().await {
            let exchange = match read {
                Ok(Ok(Some(exchange))) => exchange,
                Ok(Err(failure)) if failure.code == "exchange-restricted" => {
                    is_private = true;
                    continue;
                }
                _ => continue,
            };
            let digest = content_digest(&exchange.request.body);
            let is_match =
                proof.exchange.contains(&format!("\n\"content-digest\";req: {digest}\n"));
            if let Some(batch) = executed_batch(&exchange).filter(|_| is_match) {
                return Ok(batch);
            }
        }
        Err(match &self.data {
            Some(data) => {
                let message = format!("{} lacks the batch in entry {entry}", data.display());
                Failure::failed("not-found", message)
                    .hint("name a data folder or a backup in which that entry is not pruned")
            }
            None if is_private => {
                let message =
                    format!("the evidence needs the batch in entry {entry}, which is private");
                Failure::failed("exchange-restricted", message).hint(
                    "give the saved response to a replica's operator, who runs this command with \
                     --data and the replica's data folder",
                )
            }
            None => Failure::failed("not-found", format!("no gateway returned entry {entry}"))
                .hint("pass the replicas' gateways with --gateways"),
        })
    }

    fn sources(&self) -> Result<Vec<LogSource>, Failure> {
        let gateway = |endpoint: &Endpoint| {
            LogSource::gateway(endpoint.clone(), &self.policy, self.authorities.clone())
        };
        let Some(data) = &self.data else { return Ok(self.gateways.iter().map(gateway).collect()) };
        if Manifest::exists_in(data) && Manifest::read_and_check(data)?.encryption.is_some() {
            return Err(Failure::usage("backup-secret", "the backup is encrypted")
                .hint("pass a replica's data folder, or a backup that was taken with --plain"));
        }
        let folder = DataFolder::open(data.clone(), &self.policy).map_err(|it| it.failure())?;
        Ok(vec![LogSource::Folder(Box::new(folder))])
    }

    /// Submits an accusation until the replicas answer. Returns whether they banned the accused.
    pub(super) async fn accuse(&self, accusation: &Accusation) -> bool {
        let options = Options { authorities: self.authorities.clone(), ..Options::default() };
        let client = Client::new(Arc::clone(&self.policy), self.gateways.clone(), options);
        let (method, body) = ("POST".to_owned(), accusation.to_wire().into());
        let call = Call { method, body, ..Call::get(format!("{PREFIX}convict"), "?") };
        let Ok(sent) = client.prepare(call) else { return false };
        loop {
            if let Ok(answer) = client.send_prepared(sent.clone()).await {
                let parsed = BaseAnswer::parse(&String::from_utf8_lossy(&answer.response.body));
                return answer.response.status == 200
                    && parsed.is_some_and(|answer| answer.skipped.is_none());
            }
            sleep(PAUSE).await;
        }
    }
}

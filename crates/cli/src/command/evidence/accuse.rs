//! `quorate evidence accuse`: creates evidence against a sequencer from a saved soft response.

mod replicas;

use crate::{
    Console, Exit, Failure, arguments::parse_endpoints, files::read_saved, http, runtime::block_on,
    trust,
};
use quorate_proof::{Policy, receipt::LayerSeats};
use quorate_rollup::accusation::{
    Accusation, AccusationError, Contradiction, OrderProof, QuorumOutcome, Statement,
};
use quorate_types::Wire as _;
use replicas::Replicas;
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate evidence accuse --policy policy.txt x      # against the quorum's outcome\n  \
    quorate evidence accuse --policy policy.txt x y    # against another soft response\n  \
    quorate verify --policy policy.txt --evidence x/evidence-s0.json\n\n\
    The command writes one file for each signer of the receipt whose misbehaviour is proven.\n\
    If there is none, it exits with 1 and the error evidence-none, which gives the reason.")]
pub(crate) struct Accuse {
    /// The folder into which `quorate curl --save` wrote the soft response
    answer: PathBuf,
    /// The folder of a second soft response for the same position; the two are compared offline
    other: Option<PathBuf>,
    #[command(flatten)]
    policy: trust::PolicyFile,
    #[command(flatten)]
    cacert: trust::CacertArgument,
    /// The sequencers to ask for the quorum's outcome, separated by commas; one honest sequencer is
    /// enough
    #[arg(long, value_name = "URL,..", value_delimiter = ',')]
    #[arg(default_value = "http://127.0.0.1:7404,http://127.0.0.1:7405")]
    from: Vec<String>,
    /// The replicas' gateways, separated by commas
    #[arg(long, value_name = "URL,..", value_delimiter = ',')]
    #[arg(default_value = "http://127.0.0.1:7400,http://127.0.0.1:7401")]
    gateways: Vec<String>,
    /// A replica's data folder or a backup, from which to read the batch. Gateways show batches
    /// only in development
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Submit the evidence to the replicas, which then ban the sequencer permanently
    #[arg(long)]
    submit: bool,
    /// Stop waiting for a response after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 25)]
    max_time: u32,
}

impl Accuse {
    /// Creates the evidence, and writes it into the folder of the saved response.
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let policy = Arc::new(self.policy.read()?);
        block_on(async {
            let replicas = Replicas {
                policy: Arc::clone(&policy),
                gateways: parse_endpoints(&self.gateways)?,
                authorities: self.cacert.authorities(),
                data: self.data.clone(),
            };
            let mut accusations = self.accusations(&policy, &replicas).await?;
            let reason = accusations.first().and_then(|it| it.check(&policy).err());
            accusations.retain(|it| it.check(&policy).is_ok());
            if accusations.is_empty() {
                let reason =
                    reason.map_or("no sequencer signed both".to_owned(), |it| it.to_string());
                return Err(Failure::failed(
                    "evidence-none",
                    format!("no misbehaviour is proven: {reason}"),
                ));
            }
            for accusation in &accusations {
                self.save_and_submit(accusation, &policy, &replicas, console).await?;
            }
            Ok(Exit::Done)
        })?
    }

    /// Returns an accusation against each signer. The caller must check which of them hold.
    async fn accusations(
        &self,
        policy: &Policy,
        replicas: &Replicas,
    ) -> Result<Vec<Accusation>, Failure> {
        let own = statements(&self.answer, policy)?;
        if let Some(other) = &self.other {
            let others = statements(other, policy)?;
            let both = own.into_iter().filter_map(|(sequencer, statement)| {
                let (_, other) = others.iter().find(|(signer, _)| *signer == sequencer)?;
                let contradiction = Contradiction::Own(other.clone());
                Some(Accusation { sequencer, statement, contradiction })
            });
            return Ok(both.collect());
        }
        let mut all = Vec::new();
        for (sequencer, statement) in own {
            let outcome = self.fetch_outcome(statement.position, policy).await?;
            let accuse_with = |order_proof| {
                let contradiction = Contradiction::Quorum(outcome.clone(), order_proof);
                Accusation { sequencer, statement: statement.clone(), contradiction }
            };
            let mut accusation = accuse_with(OrderProof::Records(Vec::new()));
            if accusation.check(policy) == Err(AccusationError::OrderUnproven) {
                let batch = replicas.batch(&outcome.batch).await?;
                accusation =
                    accuse_with(OrderProof::from_batch(&batch, sequencer, &statement, policy));
            }
            all.push(accusation);
        }
        Ok(all)
    }

    /// Polls the sequencers until one proves the quorum's outcome at a position.
    async fn fetch_outcome(
        &self,
        position: u64,
        policy: &Policy,
    ) -> Result<QuorumOutcome, Failure> {
        let (from, deadline) = (parse_endpoints(&self.from)?, Instant::now() + self.timeout());
        let authorities = self.cacert.authorities();
        let path = format!("/.well-known/quorate/outcome/{position}");
        loop {
            for endpoint in &from {
                if let Ok(page) = http::get(&authorities, endpoint, &path).await
                    && let Ok(outcome) = QuorumOutcome::from_wire(&page.body, 1 << 20)
                    && outcome.check(position, policy).is_ok()
                {
                    return Ok(outcome);
                }
            }
            if Instant::now() > deadline {
                let message = format!("no sequencer proved the outcome at position {position}");
                return Err(Failure::failed("layer2-not-final", message)
                    .hint("pass both sequencers with --from"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn save_and_submit(
        &self,
        accusation: &Accusation,
        policy: &Policy,
        replicas: &Replicas,
        console: &Console,
    ) -> Result<(), Failure> {
        let sequencers = LayerSeats::parse(policy.text()).unwrap_or_default().all;
        let name = sequencers.get(usize::from(accusation.sequencer)).map_or("", |it| &it.name);
        let file = self.answer.join(format!("evidence-{name}.json"));
        crate::files::write(&file, accusation.to_json())?;
        let (charge, banned) = (accusation.charge(), self.submit);
        if banned && timeout(self.timeout(), replicas.accuse(accusation)).await != Ok(true) {
            let message = format!("the replicas did not accept {}", file.display());
            return Err(Failure::failed("evidence-not-taken", message)
                .hint("pass the replicas' gateways with --gateways"));
        }
        let file = file.to_string_lossy();
        let json = json!({ "name": name, "charge": charge, "file": file, "struck": banned });
        let suffix = if banned { "; the replicas have banned it" } else { "" };
        console.result(&json, format!("{charge} by sequencer {name}: {file}{suffix}"));
        Ok(())
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.max_time.into())
    }
}

fn statements(dir: &Path, policy: &Policy) -> Result<Vec<(u8, Statement)>, Failure> {
    let (sent, received) = read_saved(dir)?;
    Statement::from_answer(policy, &sent, &received)
        .map_err(|error| Failure::not_verified(error.code(), format!("{}: {error}", dir.display())))
}

//! `quorate receipt`: fetches the final receipt for a sequencer's response.

use crate::{
    Console, Exit, Failure, arguments::parse_endpoints, files::read_saved, http, runtime::block_on,
    trust, verdict,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::{Client, Endpoint, Options};
use quorate_proof::{
    SentRequest, Strict,
    receipt::{FinalReceipt, ReceiptError, verify_final},
    write_response,
};
use quorate_types::Epoch;
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate receipt 3f0c9a6be1d24c7f8a5b6c7d8e9f0a1b\n  \
    quorate receipt --save x 3f0c9a6be1d24c7f8a5b6c7d8e9f0a1b\n  \
    quorate verify --policy policy.txt --request x/request.http --response x/response.http\n\n\
    A sequencer's soft response has a receipt id. The final receipt, which holds the quorum's\n\
    proof, is available shortly afterwards. This command waits for it and verifies it. It then\n\
    prints the receipt, or adds it to the exchange that `quorate curl --save DIR` saved.\n\
    The id is not signed, so only --save shows that the receipt is for your exchange.")]
pub(crate) struct Receipt {
    /// The receipt's id, as printed with the soft response
    id: String,
    /// The sequencers to ask, separated by commas
    #[arg(long, value_name = "URL,..", value_delimiter = ',')]
    #[arg(default_value = "http://127.0.0.1:7404,http://127.0.0.1:7405")]
    from: Vec<String>,
    /// The folder that `quorate curl --save` wrote; the receipt is verified against that exchange,
    /// and added to its response.http
    #[arg(long, value_name = "DIR")]
    save: Option<PathBuf>,
    /// Give up after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 25)]
    max_time: u64,
    #[command(flatten)]
    policy: trust::PolicyArgument,
}

impl Receipt {
    /// Fetches and verifies the receipt, then prints or saves it.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        block_on(self.fetch(console))?
    }

    async fn fetch(&self, console: &Console) -> Result<Exit, Failure> {
        let from = parse_endpoints(&self.from)?;
        self.save.as_deref().map(crate::files::check_exists).transpose()?;
        let deadline = Instant::now() + Duration::from_secs(self.max_time);
        let authorities = self.policy.authorities();
        let path = format!("/.well-known/quorate/receipt/{}", self.id);
        let (mut rejected, mut candidates) = (None, from);
        loop {
            let (mut pending, mut first_error) = (false, None);
            for endpoint in candidates.clone() {
                match http::get(&authorities, &endpoint, &path).await {
                    Ok(page) if page.status == 200 => {
                        let text = String::from_utf8_lossy(&page.body);
                        match self.accept(&endpoint, &text, console).await {
                            // One Byzantine sequencer must not hide the other's valid receipt.
                            Err(failure) if failure.exit == Exit::NotVerified => {
                                rejected = rejected.or(Some(failure));
                                candidates.retain(|other| *other != endpoint);
                            }
                            result => return result,
                        }
                    }
                    Ok(page) if page.status == 202 => pending = true,
                    Ok(page) => {
                        first_error = first_error.or(Some(http::unexpected(&endpoint, &page)));
                    }
                    Err(failure) => first_error = first_error.or(Some(failure)),
                }
            }
            if !pending || Instant::now() > deadline {
                let timed_out =
                    || Failure::failed("layer2-not-final", "the final receipt is not ready");
                return Err(rejected
                    .or(first_error.filter(|_| !pending))
                    .unwrap_or_else(timed_out));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Verifies a receipt's text, then prints or saves it.
    async fn accept(
        &self,
        endpoint: &Endpoint,
        text: &str,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let trusted = self.policy.find(endpoint)?;
        let not_verified = |error: ReceiptError| Failure::not_verified(error.code(), &error);
        let receipt = FinalReceipt::parse(text).map_err(not_verified)?;
        let options = Options { authorities: self.policy.authorities(), ..Options::default() };
        let client = Client::new(trusted.policy.clone().into(), Vec::new(), options);
        let client = client.with_policies(crate::policies::trusted(&trusted)?.into());
        let policy = &client.policy_for_batch(endpoint, &receipt.batch, Epoch(0)).await;
        if client
            .with_newest_policy(|it| receipt.batch.verify(it, &Strict).is_err() && it != policy)
        {
            console
                .note("note: this epoch has ended, so the proof is only as safe as its old keys");
        }
        if let Some(dir) = &self.save {
            let verdict = add_to_saved(dir, &receipt, policy)?;
            let report = verdict::AnyReport::settled(&verdict, policy.origin_text());
            console.result(&report, report.line());
        } else {
            let (batch, witnessed) = receipt.batch.verify(policy, &Strict).map_err(not_verified)?;
            if receipt.place.checked_sub(batch.first).is_none_or(|offset| offset >= batch.count) {
                return Err(not_verified(ReceiptError::NotExecuted));
            }
            console.note(format_args!(
                "position {} was executed in a batch that {} of {} replicas signed, entry {}",
                receipt.place, witnessed.signers, witnessed.replicas, receipt.batch.facts.index
            ));
            if console.is_json() {
                let index = receipt.batch.facts.index.0;
                console.json(&json!({ "place": receipt.place, "index": index, "receipt": text }));
            } else {
                console.bytes(text.as_bytes());
            }
        }
        Ok(Exit::Done)
    }
}

/// Verifies a receipt against a saved exchange, and adds it to the saved response.
fn add_to_saved(
    dir: &Path,
    receipt: &FinalReceipt,
    policy: &quorate_proof::Policy,
) -> Result<quorate_proof::receipt::FinalVerdict, Failure> {
    let (sent, mut received) = read_saved(dir)?;
    let verify = |sent: &SentRequest| verify_final(policy, &Strict, (sent, &received), receipt);
    let verdict = verdict::check_receipt(&sent, verify).map_err(|failure| {
        failure.hint("`quorate evidence accuse` checks whether the sequencer misbehaved")
    })?;
    let response = dir.join("response.http");
    received.fields.retain(|(name, _)| !name.eq_ignore_ascii_case("quorate-final"));
    let value = format!(":{}:", STANDARD.encode(receipt.text()));
    received.fields.push(("quorate-final".to_owned(), value));
    crate::files::write(&response, write_response(&received, &sent.method))?;
    Ok(verdict)
}

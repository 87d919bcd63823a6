//! Sends calls to a Quorate service. Only its proven responses count.
//!
//! The receiver records a key before its program checks the proof. So a Byzantine replica or
//! gateway can use the call's key first, with a request that the program refuses. A refusal
//! therefore counts only if it answers a second request, which is signed and has a random key. The
//! program recognises that repeat by the ID in its proof.

use quorate_client::{
    Authorities, Call, Client, Endpoint, Options, RequestSigner, SendError, Tolerance, Url,
};
use quorate_config::{Config, DestinationKind, DestinationTable};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{
    PolicyTree, ReceivedResponse, SentRequest, call::CALL_PROOF, idempotency, passing::FIRST_ANSWER,
};
use quorate_replica::outbox::{ATTEMPT_TIME, CallProblem};

pub(super) struct ProvingReceiver {
    client: Client,
    gateways: Vec<Endpoint>,
}

impl ProvingReceiver {
    /// Returns `None` for an ordinary server.
    pub(super) fn new(
        config: &Config,
        table: &DestinationTable,
        authorities: &Authorities,
    ) -> Option<Self> {
        let is_own = table.kind == DestinationKind::Own;
        let policies =
            if is_own { PolicyTree::clone(&config.pinned_chain()) } else { table.receiver()? };
        // Replicas begin at different gateways, so that a silent one does not hold up all of them.
        let mut urls = Vec::from_iter([&table.url].into_iter().chain(&table.gateways));
        urls.rotate_left(config.me().position() % (table.gateways.len() + 1));
        let own = config.file().members.iter().filter(|it| is_own && it.id == config.me().0);
        let urls = own.map(|it| &it.gateway).chain(urls);
        let gateways = Vec::from_iter(urls.filter_map(|it| Some(Url::parse(it).ok()?.endpoint)));
        let options = Options {
            authorities: authorities.clone(),
            deadline: ATTEMPT_TIME / 2,
            ..Options::default()
        };
        let client = Client::new(policies.root().clone().into(), gateways.clone(), options);
        Some(Self { client: client.with_settled_policies(policies), gateways })
    }

    /// `credentials` names the headers that are this operator's own.
    pub(super) async fn send(
        &self,
        request: SentRequest,
        credentials: &[String],
    ) -> Result<ReceivedResponse, CallProblem> {
        // Another replica's attempt had another proof, and perhaps other credentials.
        let tolerance =
            Tolerance::default().with_incidental(CALL_PROOF).accepting_first_answer(true);
        let tolerance = credentials.iter().fold(tolerance, |all, name| all.with_incidental(name));
        match self.client.clone().tolerating(tolerance).ask(&self.gateways, request.clone()).await {
            Ok(answer) if is_acceptance(&answer.response) => Ok(answer.response),
            Err(mut failures) if !failures.iter().any(|(_, it)| proves_other_request(it)) => {
                Err(failures.pop().map_or(CallProblem::failed("no gateway"), |(_, it)| problem(it)))
            }
            _ => self.send_again(request).await,
        }
    }

    async fn send_again(&self, request: SentRequest) -> Result<ReceivedResponse, CallProblem> {
        let SentRequest { method, path, query, mut fields, body } = request;
        fields.retain(|(name, _)| name != idempotency::HEADER);
        let key = SecretKey::generate(Role::Client).map_err(CallProblem::failed)?;
        let client = self
            .client
            .clone()
            .signing_as(RequestSigner::new(key.public(), move |it| key.sign(it)));
        Ok(client.send(Call { method, path, query, fields, body }).await.map_err(problem)?.response)
    }
}

/// Under other credentials, a redirect may lead to a login.
fn is_acceptance(response: &ReceivedResponse) -> bool {
    let has_other_credentials = response.fields.iter().any(|(name, _)| name == FIRST_ANSWER);
    response.status < if has_other_credentials { 300 } else { 400 }
}

/// Whether another request has used the call's key. A gateway that falsely withholds a response
/// gains nothing, because it could repeat the call itself.
fn proves_other_request(error: &SendError) -> bool {
    matches!(error, SendError::NotVerified(_)) && error.code() == "field-unbound"
        || error.code() == quorate_gateway::codes::ANSWER_WITHHELD.name
}

fn problem(error: SendError) -> CallProblem {
    let code: String = error.code().escape_debug().take(64).collect();
    match error {
        SendError::Transport(error) => CallProblem::failed(error),
        _ => CallProblem::failed(format!("no proven response: {code}")),
    }
}

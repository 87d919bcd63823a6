//! Sends a call to its destination, with the operator's credentials.

use super::proving::ProvingReceiver;
use bytes::Bytes;
use quorate_client::{
    Authorities, Endpoint, Url,
    transport::{PlainClient, Received},
};
use quorate_config::Config;
use quorate_proof::SentRequest;
use quorate_replica::outbox::{CallProblem, Delivery, OutboxRules, is_final_status};
use std::{collections::BTreeMap, time::Duration};
use tracing::warn;

/// A final response's status, and its body unless that is too long.
type Observed = (u16, Option<Bytes>);

pub(super) struct Receivers {
    config: Config,
    plain: PlainClient,
    endpoints: BTreeMap<String, Endpoint>,
    proving: BTreeMap<String, ProvingReceiver>,
}

impl Receivers {
    pub(super) fn new(config: &Config) -> Self {
        let table = &config.file().outbox;
        let cacert = table.cacert.as_ref().map(|it| config.folder().join(it));
        let authorities = cacert.map_or_else(Authorities::of_system, Authorities::of_file);
        let destinations = table.destinations.iter().flatten();
        let proving = destinations
            .clone()
            .filter_map(|(name, it)| {
                Some((name.clone(), ProvingReceiver::new(config, it, &authorities)?))
            })
            .collect();
        let endpoints: BTreeMap<_, _> = destinations
            .filter_map(|(name, it)| Some((name.clone(), Url::parse(&it.url).ok()?.endpoint)))
            .collect();
        for name in table.headers.keys() {
            let unknown =
                (!endpoints.contains_key(name)).then(|| "there is no such destination".to_owned());
            if let Some(reason) =
                unknown.or(config.call_credentials(name).err().map(|it| it.to_string()))
            {
                warn!(code = "outbox-call-failed", "outbox.headers.{name}: {reason}");
            }
        }
        Self {
            config: config.clone(),
            plain: PlainClient::new(&authorities, OutboxRules::BODY_BYTES_MAX),
            endpoints,
            proving,
        }
    }

    /// The host comes only from the configuration (rule `agreed-destinations`).
    pub(super) async fn send(&self, delivery: Delivery) -> Result<Observed, CallProblem> {
        let Delivery { name, mut request, timeout } = delivery;
        let credentials = self.add_credentials(name.destination(), &mut request)?;
        let (status, body) = match self.proving.get(name.destination()) {
            Some(receiver) => {
                let sent =
                    tokio::time::timeout(timeout, receiver.send(request, &credentials)).await;
                let response =
                    sent.map_err(|_| CallProblem::failed("no proven response came in time"))??;
                (response.status, Some(response.body))
            }
            None => self.send_plainly(name.destination(), request, timeout).await?,
        };
        match is_final_status(status) {
            true => Ok((status, body)),
            false => Err(CallProblem::failed(format!("the receiver answered {status}"))),
        }
    }

    async fn send_plainly(
        &self,
        destination: &str,
        mut request: SentRequest,
        timeout: Duration,
    ) -> Result<Observed, CallProblem> {
        let endpoint = self
            .endpoints
            .get(destination)
            .ok_or_else(|| CallProblem::failed("the URL is unusable"))?;
        // Some servers refuse a write without a length.
        if request.body.is_empty() && matches!(&*request.method, "POST" | "PUT" | "PATCH") {
            request.fields.push(("content-length".to_owned(), "0".to_owned()));
        }
        Ok(
            match self.plain.send(endpoint, &request, timeout).await.map_err(CallProblem::failed)? {
                Received::Whole(response) => (response.status, Some(response.body)),
                Received::TooLarge { status } => (status, None),
            },
        )
    }

    /// Returns the names of the added headers.
    fn add_credentials(
        &self,
        destination: &str,
        request: &mut SentRequest,
    ) -> Result<Vec<String>, CallProblem> {
        let credentials = self.config.call_credentials(destination).map_err(|error| {
            warn!(code = "outbox-call-failed", "{error}");
            CallProblem::failed(format!("`outbox.headers.{destination}` is unusable; see the log"))
        })?;
        if let Some((name, _)) =
            credentials.iter().find(|own| request.fields.iter().any(|it| it.0 == own.0))
        {
            return Err(CallProblem::invalid(format!("the replica sets the header `{name}`")));
        }
        request.fields.extend_from_slice(&credentials);
        Ok(credentials.into_iter().map(|(name, _)| name).collect())
    }
}

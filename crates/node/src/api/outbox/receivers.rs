//! Sends a call to its destination, with the operator's credentials.

use super::proving::ProvingReceiver;
use quorate_client::{
    Authorities, Endpoint, Url,
    transport::{PlainClient, Received},
};
use quorate_config::Config;
use quorate_proof::{ReceivedResponse, SentRequest};
use quorate_replica::outbox::{CallProblem, Delivery, OutboxRules, ReceiverReply};
use quorate_system::clock::since_epoch;
use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};
use tracing::warn;

/// A shorter value could be an ordinary part of a response.
const CREDENTIAL_BYTES_MIN: usize = 12;

pub(super) struct Receivers {
    config: Config,
    plain: PlainClient,
    endpoints: BTreeMap<String, Endpoint>,
    /// The operator's own proxies, which get the calls instead.
    proxies: BTreeMap<String, Endpoint>,
    proving: BTreeMap<String, ProvingReceiver>,
}

impl Receivers {
    pub(super) fn new(config: &Config) -> Self {
        let table = &config.file().outbox;
        let cacert = table.cacert.as_ref().map(|it| config.folder().join(it));
        let authorities = cacert.map_or_else(Authorities::of_system, Authorities::of_file);
        let destinations = table.destinations.iter().flatten();
        let proving: BTreeMap<_, _> = destinations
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
        for name in table
            .via
            .keys()
            .filter(|name| !endpoints.contains_key(*name) || proving.contains_key(*name))
        {
            warn!(code = "outbox-call-failed", "outbox.via.{name} names no ordinary server");
        }
        let proxies = table
            .via
            .iter()
            .filter_map(|(name, url)| Some((name.clone(), Url::parse(url).ok()?.endpoint)));
        Self {
            proxies: proxies.collect(),
            config: config.clone(),
            plain: PlainClient::new(&authorities, OutboxRules::BODY_BYTES_MAX),
            endpoints,
            proving,
        }
    }

    /// The host comes only from the configuration (rule `agreed-destinations`).
    pub(super) async fn send(&self, delivery: Delivery) -> Result<ReceiverReply, CallProblem> {
        let Delivery { name, mut request, timeout, .. } = delivery;
        let credentials = self.add_credentials(name.destination(), &mut request)?;
        let Some(receiver) = self.proving.get(name.destination()) else {
            return Ok(without_credentials(
                self.send_plainly(name.destination(), request, timeout).await?,
                &credentials,
            ));
        };
        let names = Vec::from_iter(credentials.into_iter().map(|(name, _)| name));
        let sent = tokio::time::timeout(timeout, receiver.send(request, &names)).await;
        Ok(reply_of(sent.map_err(|_| CallProblem::failed("no proven response came in time"))??))
    }

    pub(super) fn has_credentials(&self, destination: &str) -> bool {
        self.config.file().outbox.with_credentials().any(|name| name == destination)
    }

    async fn send_plainly(
        &self,
        destination: &str,
        mut request: SentRequest,
        timeout: Duration,
    ) -> Result<ReceiverReply, CallProblem> {
        let endpoint = self
            .endpoints
            .get(destination)
            .ok_or_else(|| CallProblem::failed("the URL is unusable"))?;
        add_usual_headers(&mut request, endpoint);
        let endpoint = self.proxies.get(destination).unwrap_or(endpoint);
        Ok(
            match self.plain.send(endpoint, &request, timeout).await.map_err(CallProblem::failed)? {
                Received::Whole(response) => reply_of(response),
                Received::TooLarge { status } => ReceiverReply { status, ..Default::default() },
            },
        )
    }

    /// Returns the added headers.
    fn add_credentials(
        &self,
        destination: &str,
        request: &mut SentRequest,
    ) -> Result<Vec<(String, String)>, CallProblem> {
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
        Ok(credentials)
    }
}

fn add_usual_headers(request: &mut SentRequest, destination: &Endpoint) {
    let default_port = if destination.is_by_tls() { ":443" } else { ":80" };
    let host =
        destination.authority().strip_suffix(default_port).unwrap_or(destination.authority());
    // A result holds only text, and some servers refuse a request without an agent.
    let mut usual =
        vec![("host", host), ("accept-encoding", "identity"), ("user-agent", "quorate")];
    // Some refuse a write without a length.
    if request.body.is_empty() && matches!(&*request.method, "POST" | "PUT" | "PATCH") {
        usual.push(("content-length", "0"));
    }
    for (name, value) in usual {
        if request.fields.iter().all(|(own, _)| own != name) {
            request.fields.push((name.to_owned(), value.to_owned()));
        }
    }
}

fn reply_of(response: ReceivedResponse) -> ReceiverReply {
    let header = response.fields.iter().find(|(name, _)| name == "retry-after");
    let retry_after = header.and_then(|(_, value)| match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => {
            // A date that has passed still asks for a retry.
            let date = httpdate::parse_http_date(value).ok()?;
            Some(date.duration_since(UNIX_EPOCH + since_epoch()).unwrap_or_default())
        }
    });
    ReceiverReply { status: response.status, body: Some(response.body), retry_after }
}

/// Some servers quote a token that they refuse, and every operator's log would then have it. A
/// success stays as it is, because the credentials may also hold an account's ID.
fn without_credentials(reply: ReceiverReply, credentials: &[(String, String)]) -> ReceiverReply {
    // A body that is not text enters no result.
    let (400.., Some(Ok(text))) = (reply.status, reply.body.as_deref().map(str::from_utf8)) else {
        return reply;
    };
    let values = credentials.iter().map(|(_, value)| value.as_str());
    let tokens = values.clone().filter_map(|value| value.split_whitespace().nth(1));
    let mut secrets =
        Vec::from_iter(values.chain(tokens).filter(|secret| secret.len() >= CREDENTIAL_BYTES_MIN));
    // One may be a part of another.
    secrets.sort_by_key(|secret| secret.len());
    let text = secrets
        .into_iter()
        .rfold(text.to_owned(), |text, secret| text.replace(secret, "[credential]"));
    ReceiverReply { body: Some(text.into()), ..reply }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(status: u16, fields: &[(&str, &str)], body: &'static str) -> ReceiverReply {
        let fields =
            fields.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        reply_of(ReceivedResponse { status, fields, body: body.into() })
    }

    #[test]
    fn only_an_error_loses_the_credentials_that_it_quotes() {
        let credentials = ["acct_1234567", "Bearer acct_1234567:key", "v2"]
            .map(|value| (String::new(), value.to_owned()));
        let body = "Bearer acct_1234567:key or acct_1234567:key of acct_1234567 in v2";
        let logged =
            |status| without_credentials(reply(status, &[], body), &credentials).body.unwrap();
        assert_eq!(
            [logged(200), logged(401)],
            [body, "[credential] or [credential] of [credential] in v2"]
        );
    }

    #[test]
    fn a_pause_is_read_as_seconds_or_as_a_date() {
        let pause = |value| reply(429, &[("retry-after", value)], "").retry_after;
        assert_eq!(pause("120"), Some(Duration::from_secs(120)));
        assert!(pause("Fri, 01 Jan 2100 00:00:00 GMT") > pause("120"));
        assert_eq!(pause("Sun, 06 Nov 1994 08:49:37 GMT"), Some(Duration::ZERO));
        assert_eq!(["soon", "-1"].map(pause), [None; 2]);
    }

    #[test]
    fn a_call_names_its_destination_and_keeps_its_own_agent() {
        let fields = vec![("user-agent".to_owned(), "shop".to_owned())];
        let mut call = SentRequest {
            method: "GET".into(),
            path: "/".into(),
            query: "?".into(),
            fields,
            body: Default::default(),
        };
        add_usual_headers(&mut call, &Url::parse("https://bank.example").unwrap().endpoint);
        assert_eq!(
            Vec::from_iter(call.fields.iter().map(|(_, value)| value)),
            ["shop", "bank.example", "identity"]
        );
    }
}

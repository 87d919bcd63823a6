//! Reads an audited log from a gateway or a folder.

use crate::{
    Error,
    evidence::{Exchanges, SlotProof},
    files::add_stored_policies,
    finding::{AuditError, AuditResult, Finding},
    folder::DataFolder,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::{
    Authorities, Client, Endpoint, Options,
    transport::{self, TIMEOUT_PER_MEBIBYTE},
};
use quorate_ledger::{TileKind, TilePath};
use quorate_proof::{
    Checkpoint, GroupId, Policy, PolicyChain, PolicyTree, Strict, Witnessed, verify_checkpoint,
};
use quorate_types::{
    ClientSignature, Digest, Exchange, Head, PublicKey, Request, Response, Salt, Signature,
};
use serde::Deserialize;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::task::JoinSet;

/// Where the audited log lies.
pub enum LogSource {
    /// A gateway publishes it.
    Gateway(Box<GatewaySource>),
    /// It is in a replica's data folder, or in a backup.
    Folder(Box<DataFolder>),
}

impl LogSource {
    /// Creates a source that reads from a gateway.
    pub fn gateway(endpoint: Endpoint, policy: &Policy, authorities: Authorities) -> Self {
        let answer_bytes_max = 128 << 20;
        let options = Options { answer_bytes_max, authorities, ..Options::default() };
        let client = Client::new(Arc::new(policy.clone()), vec![endpoint.clone()], options)
            .allowing_per_mebibyte(TIMEOUT_PER_MEBIBYTE);
        Self::Gateway(Box::new(GatewaySource { client, endpoint, withheld: None, pruned: 0 }))
    }

    /// Adds the epochs that this source can prove.
    pub async fn extended(&self, mut policies: PolicyChain) -> Result<PolicyChain, Error> {
        match self {
            Self::Folder(folder) => add_stored_policies(&mut policies, &folder.disk)?,
            Self::Gateway(gateway) => {
                let page =
                    fetch_with_retries(&gateway.client, &gateway.endpoint, "policies").await?;
                let parse = || PolicyTree::parse(&String::from_utf8_lossy(&page.body), &Strict);
                let served = (page.status == 200).then(parse).transpose()?;
                let page = match served
                    .as_ref()
                    .is_some_and(|it| it.overlapping(policies.group()).count() > 1)
                {
                    true => {
                        fetch_with_retries(&gateway.client, &gateway.endpoint, "status").await?.body
                    }
                    false => Default::default(),
                };
                let status: serde_json::Value = serde_json::from_slice(&page).unwrap_or_default();
                policies.add_related(
                    served.as_ref(),
                    status["group"].as_str().and_then(GroupId::parse),
                )?;
            }
        }
        Ok(policies)
    }

    /// Returns the newest certified head.
    pub(crate) async fn head(&mut self, policies: &PolicyChain) -> AuditResult<Witnessed> {
        match self {
            Self::Gateway(gateway) => gateway.head(policies).await,
            Self::Folder(folder) => folder.head(policies),
        }
    }

    /// Checks the source's newest snapshot, if it has one, and returns that snapshot's head.
    pub(crate) fn snapshot_head(&mut self, policies: &PolicyChain) -> AuditResult<Option<Head>> {
        match self {
            Self::Gateway(_) => Ok(None),
            Self::Folder(folder) => folder.snapshot_head(policies),
        }
    }

    /// Returns the service's name, if the source knows it.
    pub(crate) async fn service(&mut self) -> Option<String> {
        match self {
            Self::Gateway(gateway) => {
                let page = gateway.client.fetch(&gateway.endpoint, "status").await.ok()?;
                let document: serde_json::Value = serde_json::from_slice(&page.body).ok()?;
                document.get("service")?.as_str().map(str::to_owned)
            }
            Self::Folder(folder) => folder.service.clone(),
        }
    }

    /// Returns the first `width` entries of bundle `n`.
    pub(crate) async fn entries(&mut self, n: u64, width: u64) -> AuditResult<Vec<String>> {
        let bytes = self.tile(TileKind::Entries, n, width).await?;
        split_bundle(&bytes, n * 256, width)
    }

    /// Returns the first `width` hashes or entries of a tile, as bytes.
    pub(crate) async fn tile(
        &mut self,
        kind: TileKind,
        n: u64,
        width: u64,
    ) -> AuditResult<Vec<u8>> {
        let width = u16::try_from(width).unwrap_or(256);
        match self {
            Self::Gateway(gateway) => {
                let path = TilePath { kind, n, width };
                let first = n.saturating_mul(256);
                gateway.fetch_published(&format!("log/{path}"), first).await
            }
            Self::Folder(folder) => folder.tile(kind, n, width),
        }
    }

    /// Returns the wanted exchanges of a range of entries.
    pub(crate) async fn exchanges(
        &mut self,
        indices: Range<u64>,
        wanted: &[bool],
    ) -> AuditResult<Exchanges> {
        match self {
            Self::Gateway(gateway) => gateway.exchanges(indices, wanted).await,
            Self::Folder(folder) => folder.exchanges(indices, wanted),
        }
    }

    /// Returns the exchange of one entry, without checking it against the log.
    ///
    /// # Errors
    /// `exchange-restricted` if the gateway does not publish exchanges.
    pub async fn exchange(&mut self, index: u64) -> Result<Option<Exchange>, Error> {
        match self.exchanges(index..index + 1, &[true]).await.map_err(AuditError::failure)? {
            Exchanges::Withheld(reason) => Err(Error::failed("exchange-restricted", reason)),
            available => Ok(available.get(0)),
        }
    }

    /// Returns the first entry whose exchange is kept, as far as is known so far.
    pub(crate) fn pruned(&self) -> u64 {
        match self {
            Self::Gateway(gateway) => gateway.pruned,
            Self::Folder(folder) => folder.pruned(),
        }
    }

    /// Returns the proof for the slot that ends with entry `last`.
    pub(crate) async fn proof(
        &mut self,
        policies: &PolicyChain,
        last: u64,
    ) -> AuditResult<SlotProof> {
        match self {
            Self::Gateway(gateway) => {
                let bytes = gateway.fetch_published(&format!("proof/{last}"), last).await?;
                Ok(SlotProof::Text(parse_utf8(bytes, last)?))
            }
            Self::Folder(folder) => folder.proof(policies, last),
        }
    }

    /// Returns the digest of the engine's state after the slot that ends with entry `last`, or
    /// `None` if the engine has no state.
    pub(crate) async fn engine_digest(&mut self, last: u64) -> AuditResult<Option<Digest>> {
        match self {
            Self::Gateway(gateway) => gateway.engine_digest(last).await,
            Self::Folder(folder) => folder.engine_digest(last),
        }
    }

    /// Returns remarks about the source for the report.
    pub(crate) fn notes(&self) -> Vec<String> {
        match self {
            Self::Gateway(_) => Vec::new(),
            Self::Folder(folder) => folder.notes(),
        }
    }
}

/// A gateway's page `engine/N`.
#[derive(Deserialize)]
struct EngineJson {
    engine: String,
}

/// The log that a gateway publishes.
pub struct GatewaySource {
    client: Client,
    endpoint: Endpoint,
    withheld: Option<String>,
    /// The entry after the last one whose exchange is known to be pruned.
    pruned: u64,
}

impl GatewaySource {
    async fn head(&self, policies: &PolicyChain) -> AuditResult<Witnessed> {
        let published = self.fetch_published("log/checkpoint", 0).await;
        if matches!(published, Err(AuditError::Finding(_))) && self.is_sequencer().await {
            let message = format!("{} is a sequencer, which publishes no log", self.endpoint);
            let hint = "audit a replica's gateway, or the sequencer's data folder";
            return Err(Error::usage("audit-folder", message).hint(hint).into());
        }
        if matches!(published, Err(AuditError::Finding(_))) && self.is_unused().await {
            return Err(crate::finding::nothing_certified().into());
        }
        let bytes = published?;
        let invalid = |code: &'static str, reason: &dyn std::fmt::Display| {
            Finding::new(code, format!("the newest head: {reason}"))
        };
        let text = parse_utf8(bytes, 0)?;
        let checkpoint = Checkpoint::parse(&text).map_err(|error| invalid(error.code(), &error))?;
        verify_checkpoint(policies.newest(), &Strict, &checkpoint)
            .map_err(|error| invalid(error.code(), &error).into())
    }

    /// Whether the gateway's status admits to no certified head.
    async fn is_unused(&self) -> bool {
        let page = fetch_with_retries(&self.client, &self.endpoint, "status").await;
        let status = page.ok().and_then(|page| serde_json::from_slice(&page.body).ok());
        status.is_some_and(|it: quorate_gateway::Status| it.last_head.is_none())
    }

    async fn is_sequencer(&self) -> bool {
        let page = fetch_with_retries(&self.client, &self.endpoint, "status").await;
        let json = page.ok().and_then(|page| serde_json::from_slice(&page.body).ok());
        json.is_some_and(|json: serde_json::Value| json["sequencer"].is_string())
    }

    /// Fetches `path` below the reserved prefix. If it is missing, the finding names entry `index`.
    async fn fetch_published(&self, path: &str, index: u64) -> AuditResult<Vec<u8>> {
        let response = fetch_with_retries(&self.client, &self.endpoint, path).await?;
        match response.status {
            200 => Ok(response.body.to_vec()),
            404 => {
                let reason = format!("it is certified, but the gateway does not serve {path}");
                Err(Finding::at(index, "audit-withheld", reason).into())
            }
            _ => Err(unexpected_response(&self.endpoint, &response).into()),
        }
    }

    async fn engine_digest(&self, last: u64) -> AuditResult<Option<Digest>> {
        let response =
            fetch_with_retries(&self.client, &self.endpoint, &format!("engine/{last}")).await?;
        // Earlier releases have no such page, and no engine with a state.
        if response.status == 404 {
            return Ok(None);
        }
        let page = serde_json::from_slice::<EngineJson>(&response.body).ok();
        let bytes = page.and_then(|page| STANDARD.decode(page.engine).ok());
        let digest = bytes.and_then(|bytes| bytes.try_into().ok()).map(Digest);
        let unexpected = || unexpected_response(&self.endpoint, &response);
        Ok(Some(digest.ok_or_else(unexpected)?))
    }

    async fn exchanges(&mut self, indices: Range<u64>, wanted: &[bool]) -> AuditResult<Exchanges> {
        if let Some(reason) = &self.withheld {
            return Ok(Exchanges::Withheld(reason.clone()));
        }
        let mut exchanges = vec![None; wanted.len()];
        let mut fetches = JoinSet::new();
        let requested = indices.zip(wanted).enumerate().filter(|(_, (_, wanted))| **wanted);
        for (position, (index, _)) in requested {
            let (client, endpoint) = (self.client.clone(), self.endpoint.clone());
            fetches.spawn(async move {
                let result =
                    fetch_with_retries(&client, &endpoint, &format!("exchange/{index}")).await;
                (position, index, result)
            });
        }
        while let Some(finished) = fetches.join_next().await {
            let (position, index, result) = finished.map_err(|error| {
                Error::failed("runtime", format!("a request's task failed: {error}"))
            })?;
            let response = result?;
            match response.status {
                200 => {}
                410 => {
                    self.pruned = self.pruned.max(index + 1);
                    continue;
                }
                403 => {
                    let reason = "the gateway does not publish exchanges; its operators can audit \
                                  a data folder or a backup"
                        .to_owned();
                    self.withheld = Some(reason.clone());
                    return Ok(Exchanges::Withheld(reason));
                }
                404 => {
                    let reason = "it is certified, but the gateway does not serve its exchange";
                    return Err(Finding::at(index, "audit-withheld", reason).into());
                }
                _ => return Err(unexpected_response(&self.endpoint, &response).into()),
            }
            let exchange = parse_exchange(&response.body).ok_or_else(|| {
                Finding::at(index, "audit-exchange", "the gateway's response is not an exchange")
            })?;
            if let Some(slot) = exchanges.get_mut(position) {
                *slot = Some(exchange);
            }
        }
        Ok(Exchanges::Available(exchanges))
    }
}

/// Fetches a page, and retries while the gateway is busy or restarting.
async fn fetch_with_retries(
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
) -> Result<quorate_proof::ReceivedResponse, Error> {
    let mut retries = 0;
    loop {
        let result = client.fetch(endpoint, path).await;
        let busy = match &result {
            Ok(response) => matches!(response.status, 429 | 503),
            Err(error) => error.is_passing(),
        };
        if busy && retries < 4 {
            tokio::time::sleep(Duration::from_millis(100 << retries)).await;
            retries += 1;
            continue;
        }
        return result
            .map_err(|error| Error::failed(error.code(), format!("{endpoint}: {path}: {error}")));
    }
}

fn parse_utf8(bytes: Vec<u8>, index: u64) -> AuditResult<String> {
    String::from_utf8(bytes)
        .map_err(|_| Finding::at(index, "entry-malformed", "it is not text").into())
}

/// Splits a C2SP entry bundle, in which each entry has a two-byte length prefix.
fn split_bundle(mut bytes: &[u8], first: u64, width: u64) -> AuditResult<Vec<String>> {
    let mut entries = Vec::new();
    for index in first..first + width {
        let truncated = || Finding::at(index, "entry-malformed", "the bundle ends before it");
        let (length, rest) = bytes.split_first_chunk::<2>().ok_or_else(truncated)?;
        let length = usize::from(u16::from_be_bytes(*length));
        let (entry, rest) = rest.split_at_checked(length).ok_or_else(truncated)?;
        entries.push(parse_utf8(entry.to_vec(), index)?);
        bytes = rest;
    }
    if bytes.is_empty() {
        return Ok(entries);
    }
    let reason = "the bundle has extra bytes after its entries";
    Err(Finding::at(first + width, "entry-malformed", reason).into())
}

/// A gateway's page `exchange/N`.
#[derive(Deserialize)]
struct ExchangeJson {
    salt: String,
    request: RequestJson,
    response: ResponseJson,
}

#[derive(Deserialize)]
struct RequestJson {
    method: String,
    path: String,
    query: String,
    fields: Vec<(String, String)>,
    body: String,
    signature: Option<SignatureJson>,
}

#[derive(Deserialize)]
struct SignatureJson {
    key: String,
    params: String,
    signature: String,
}

#[derive(Deserialize)]
struct ResponseJson {
    status: u16,
    fields: Vec<(String, String)>,
    body: String,
}

fn parse_exchange(json: &[u8]) -> Option<Exchange> {
    let ExchangeJson { salt, request, response } = serde_json::from_slice(json).ok()?;
    let bytes = |text: &str| STANDARD.decode(text).ok();
    let signature = match request.signature {
        None => None,
        Some(signature) => Some(ClientSignature {
            key: PublicKey(bytes(&signature.key)?.try_into().ok()?),
            params: signature.params,
            signature: Signature(bytes(&signature.signature)?.try_into().ok()?),
        }),
    };
    Some(Exchange {
        request: Arc::new(Request {
            method: request.method,
            path: request.path,
            query: request.query,
            fields: request.fields,
            body: bytes(&request.body)?.into(),
            salt: Salt(bytes(&salt)?.try_into().ok()?),
            signature,
        }),
        response: Response {
            status: response.status,
            fields: response.fields,
            body: bytes(&response.body)?.into(),
        },
    })
}

fn unexpected_response(endpoint: &Endpoint, response: &quorate_proof::ReceivedResponse) -> Error {
    let (code, message) = transport::describe_unexpected(endpoint, response);
    Error::failed(code, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_is_split_exactly() {
        let split = |bytes: &[u8], width| split_bundle(bytes, 256, width);
        assert_eq!(split(b"\0\x02ab\0\x01c", 2).unwrap(), ["ab", "c"]);
        for (malformed, width, index) in
            [(&b"\0\x02ab"[..], 2, 257), (b"\0\x02a", 1, 256), (b"\0\x01ab", 1, 257)]
        {
            let Err(crate::finding::AuditError::Finding(finding)) = split(malformed, width) else {
                panic!("{malformed:?}")
            };
            assert_eq!(finding.index.map(|index| index.0), Some(index));
        }
    }

    #[test]
    fn an_exchange_is_parsed_from_json() {
        let json = br#"{"index":7,"salt":"AAECAwQFBgcICQoLDA0ODw==","request":{"method":"PUT",
            "path":"/kv/a","query":"?","fields":[["accept","*/*"]],"body":"aGk=","signature":null},
            "response":{"status":201,"fields":[["etag","\"7\""]],"body":""}}"#;
        let exchange = parse_exchange(json).unwrap();
        assert_eq!(&exchange.request.body[..], b"hi");
        assert_eq!(exchange.request.salt.0[15], 15);
        assert_eq!(exchange.response.field("etag"), Some("\"7\""));
        assert!(parse_exchange(b"{}").is_none());
    }
}

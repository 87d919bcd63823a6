//! An instance's signatures on its votes.
//!
//! The relay next to an instance signs each statement with its values and its request, and each
//! chunk of `COPY` data. The gate checks the signatures of a vote and logs them. So the audit log
//! proves who voted, even to an auditor who does not trust the gate.

use crate::auth::{PublicKey, hex};
use crate::gate::{
    sql::Script,
    vote::{
        Vote,
        operation::{LoggedStatement, display_values, logged_chunk},
    },
    wire::Value,
};
use bytes::{Bytes, BytesMut};
use quorate_types::Digest;
use serde_json::{Map, Value as Json, json};
use sha2::{Digest as _, Sha256};
use std::collections::VecDeque;

/// The setting by which a gate asks a relay to sign.
pub(crate) const SIGNED: &str = "quorate.signed";

/// The length of the nonce that makes each signature unique.
const NONCE_BYTES: usize = 16;

/// The length of a chunk of `COPY` data.
const CHUNK_BYTES: usize = 1 << 20;

/// How many signatures may wait for their statements.
const WAITING_MAX: usize = 32;

/// Returns the digest that an instance signs.
pub(crate) fn vote_digest(request: &str, nonce: &str, statement: &LoggedStatement) -> Digest {
    let (sql, values) = statement;
    let text = json!(["quorate-vote/1", request, nonce, sql, values]).to_string();
    Digest(Sha256::digest(text).into())
}

/// Splits `COPY` data into chunks of a fixed length.
#[derive(Debug, Default)]
pub(crate) struct CopyChunks(BytesMut);

impl CopyChunks {
    pub(crate) fn add(&mut self, data: &[u8]) {
        self.0.extend_from_slice(data);
    }

    pub(crate) fn next(&mut self) -> Option<Bytes> {
        (self.0.len() >= CHUNK_BYTES).then(|| self.0.split_to(CHUNK_BYTES).freeze())
    }

    pub(crate) fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.0).freeze()
    }
}

/// The statements that an instance sent in one batch, with their signatures.
#[derive(Debug, Default)]
pub(crate) struct SignedStatements {
    key: Option<PublicKey>,
    signatures: VecDeque<Bytes>,
    statements: Vec<(String, LoggedStatement, Option<Bytes>)>,
    pub(crate) chunks: CopyChunks,
}

impl SignedStatements {
    /// Without a key, no signatures are required.
    pub(crate) fn new(key: Option<PublicKey>) -> Self {
        Self { key, ..Self::default() }
    }

    pub(crate) fn add_signature(&mut self, signature: Bytes) {
        if self.signatures.len() == WAITING_MAX {
            self.signatures.pop_front();
        }
        self.signatures.push_back(signature);
    }

    pub(crate) fn add(
        &mut self,
        request: &Option<String>,
        sql: &str,
        types: &[u32],
        values: &[Value],
    ) {
        // Earlier signatures belong to messages that were skipped.
        let signature = std::mem::take(&mut self.signatures).pop_back();
        if self.key.is_some() {
            let logged = (sql.to_owned(), display_values(types, values));
            self.statements.push((request.clone().unwrap_or_default(), logged, signature));
        }
    }

    pub(crate) fn add_data(&mut self, request: &Option<String>, data: &Bytes) {
        if self.key.is_some() {
            let (logged, signature) = (logged_chunk(data), self.signatures.pop_front());
            self.statements.push((request.clone().unwrap_or_default(), logged, signature));
        }
    }

    pub(crate) fn clear(&mut self) {
        self.statements.clear();
    }

    /// Checks the signatures, and returns them for the audit log.
    pub(crate) fn check(&self) -> Result<Option<Json>, &'static str> {
        let Some(key) = &self.key else { return Ok(None) };
        let check = |(request, logged, signed): &(String, LoggedStatement, Option<Bytes>)| {
            let signed = signed.as_ref().and_then(|it| it.split_at_checked(NONCE_BYTES));
            let (nonce, signature) = signed.ok_or("this gate accepts only signed votes")?;
            let (nonce, signature) = (hex(nonce), hex(signature));
            match key.check(&signature, &vote_digest(request, &nonce, logged)) {
                true => Ok(json!({
                    "nonce": nonce, "signature": signature, "session": request, "sql": logged.0,
                })),
                false => Err("the vote's signature is not valid for this instance's key"),
            }
        };
        self.statements.iter().map(check).collect::<Result<Json, _>>().map(Some)
    }
}

/// Returns the voters' signatures for a log line, without the request and SQL that the line has.
pub(crate) fn log_signatures(
    request: &str,
    logged: &[LoggedStatement],
    votes: &[Vote],
) -> Option<Json> {
    let mut by_voter = Map::new();
    for vote in votes {
        let mut signatures = vote.signatures.clone()?;
        for (signed, (sql, _)) in signatures.as_array_mut()?.iter_mut().zip(logged) {
            let is_same = |name: &str, value: &Json| {
                name == "session" && value == request || name == "sql" && value == sql
            };
            signed.as_object_mut()?.retain(|name, value| !is_same(name, value));
        }
        by_voter.insert(vote.replica.0.to_string(), signatures);
    }
    Some(by_voter.into())
}

/// Checks that f + 1 instances signed the statements of a line, and returns their nonces.
pub(crate) fn check_line(line: &Map<String, Json>, keys: &[PublicKey]) -> Option<Vec<String>> {
    let first = json!({ "sql": line.get("sql")?, "values": line.get("values")? });
    let more = line.get("more").and_then(Json::as_array).into_iter().flatten();
    let statements: Vec<&Json> = [&first].into_iter().chain(more).collect();
    let (session, mut nonces) = (line.get("session")?.as_str()?, Vec::new());
    let voters = line.get("voters")?.as_array()?.iter().map(Json::as_u64);
    let voters: std::collections::BTreeSet<u64> = voters.collect::<Option<_>>()?;
    for voter in &voters {
        let key = keys.get(usize::try_from(*voter).ok()?)?;
        let signatures = line.get("signatures")?.get(voter.to_string())?.as_array()?;
        if signatures.is_empty() && statements.len() == 1 && first["sql"] == "" {
            continue;
        }
        for (index, statement) in statements.iter().enumerate() {
            let (signed, sql) = (signatures.get(index)?, statement["sql"].as_str()?);
            let (signed_sql, nonce) =
                (signed["sql"].as_str().unwrap_or(sql), signed["nonce"].as_str()?);
            // A driver may name another request while its transaction is open.
            let request =
                signed["session"].as_str().filter(|_| line.get("operation") != Some(&json!(0)));
            let logged =
                (signed_sql.to_owned(), serde_json::from_value(statement["values"].clone()).ok()?);
            let digest = vote_digest(request.unwrap_or(session), nonce, &logged);
            let is_same = signed_sql == sql
                || Script::parse(signed_sql).shape() == Script::parse(sql).shape();
            (is_same && key.check(signed["signature"].as_str()?, &digest)).then_some(())?;
            nonces.push(format!("{voter} {nonce}"));
        }
    }
    (voters.len() > keys.len() / 2).then_some(nonces)
}

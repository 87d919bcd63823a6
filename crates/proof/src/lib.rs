//! Everything that a client needs to verify a response. Start with [`verify()`] and [`Policy`].
//!
//! The crate has no I/O, clock or async code, so it also builds for `wasm32-unknown-unknown`.
//! Public names follow RFC 9110, which calls a header a *field* and a body *content*. The modules
//! are listed in the order in which a proof is built and verified:
//!
//! | module | contents |
//! |---|---|
//! | [`tree`] | RFC 6962 hashes, inclusion paths, and the frontier of a growing log |
//! | [`coverage`] | the headers that an exchange covers, and `Quorate-Covers` |
//! | [`exchange`] | a request and its response as one RFC 9421 signature base; its salted hash |
//! | [`passing`] | the headers that pass between clients and the service |
//! | [`delivery`] | the headers about caching, compression and retries |
//! | [`public_url`] | the URL at which a client reached the service |
//! | [`request_check`] | the form that replicas require of a request |
//! | [`request_rules`] | how a request names its signer, and excludes unsigned headers |
//! | [`entry`] | the short public text that represents an exchange in the log |
//! | [`origin`], [`key`] | the log's name, and C2SP verifier keys |
//! | [`head`], [`cosignature`], [`checkpoint`] | the head, its signed message, the signed note |
//! | [`certificate`] | all cosignatures of a head in one line |
//! | `aggregate` | one BLS signature in their place, with the feature of that name |
//! | [`tlog_proof`] | the C2SP proof text |
//! | [`policy`] | the trust root: a C2SP policy with nested groups |
//! | [`epochs`] | the chain of policies across changes of members |
//! | [`path`] | the ways in which servers read a path |
//! | [`tenant`], [`shard`] | a request's tenant, and the group that owns it |
//! | [`chain_rules`], [`hardening`] | the versions of the rules that a chain follows |
//! | [`strict`] | strict Ed25519 verification, which all proofs use |
//! | [`mod@verify`] | the verifier for responses and stable certificates |
//! | [`repeated`] | the check that a retry may get the response of the first attempt |
//! | [`as_sent`] | the check that a verified response answers the request as it was sent |
//! | [`saved`] | the files `request.http` and `response.http` |
//! | [`resaved`] | the repair of these files after an editor has saved them |
//! | [`proof_file`] | one exchange from the log with all that proves it |
//! | [`client_signature`] | a client's RFC 9421 signature |
//! | [`users`] | the name and the headers that an organisation signs for a person |
//! | [`receipt`] | the soft and final receipts of layer 2 |
//! | [`read`] | the proof of a read that was not ordered |
//! | [`idempotency`] | the two forms of an `Idempotency-Key` |
//! | [`identity`] | client identities and request fingerprints, for at-most-once execution |
//! | [`call`] | a service's calls to other services, and their proofs |

#[cfg(feature = "aggregate")]
pub mod aggregate;
mod as_received;
pub mod as_sent;
pub mod call;
pub mod certificate;
pub mod chain_rules;
pub mod checkpoint;
pub mod client_signature;
pub mod cosignature;
pub mod coverage;
pub mod delivery;
pub mod entry;
pub mod epochs;
pub mod exchange;
pub mod hardening;
pub mod head;
pub mod idempotency;
pub mod identity;
pub mod key;
pub mod origin;
pub mod passing;
pub mod path;
pub mod policy;
pub mod proof_file;
pub mod public_url;
pub mod read;
pub mod receipt;
pub mod repeated;
pub mod request_check;
pub mod request_rules;
pub mod resaved;
pub mod saved;
pub mod shard;
pub mod strict;
pub mod tenant;
mod text;
pub mod tlog_proof;
pub mod tree;
pub mod trust;
pub mod users;
pub mod verify;

pub use as_sent::{Tolerance, check_as_sent};
pub use call::verify_call;
pub use chain_rules::{ChainRules, ChainRulesError};
pub use checkpoint::{Checkpoint, CheckpointError, NoteSignature, checkpoint_text};
pub use client_signature::{
    ClientSignatureError, created_s, parse_signature, signature_base, signature_params,
};
pub use cosignature::cosignature_message;
pub use coverage::{Coverage, CoverageError, REQUEST_FIELDS, RESPONSE_FIELDS};
pub use entry::{Entry, EntryError, EntryKind};
pub use epochs::{
    EpochKind, EpochProof, MembershipLine, NextEpoch, PolicyChain, PolicyChainError, PolicyTree,
    Successor, verify_saved,
};
pub use exchange::{
    BodyDigests, ExchangeError, content_digest, exchange_base, exchange_digest, response_content,
    with_defaults,
};
pub use hardening::Hardening;
pub use head::head_text;
pub use identity::{Client, client_of, fingerprint};
pub use key::{KeyError, KeyKind, VerifierKey};
pub use origin::{GroupOrigin, Origin, OriginError};
pub use passing::{FieldRules, joined_fields};
pub use policy::comments::{Comment, CommentKind};
pub use policy::{Policy, PolicyError, flat_policy, group_policy, sites_policy};
pub use public_url::PublicUrl;
pub use read::{ReadKind, ReadQuorum, ReadVerdict, verify_read};
pub use request_check::{RequestFault, check_request, split_target};
pub use request_rules::RequestRules;
pub use saved::{SavedError, parse_request, parse_response, write_request, write_response};
pub use shard::{GroupId, Shard};
pub use strict::{SignatureCheck, SoundKey, Strict, is_sound_key};
pub use tenant::{TenantRule, TenantRuleError};
pub use text::{digest_value, salt_value};
pub use tlog_proof::{TlogProof, TlogProofError, proof_text};
pub use tree::{Frontier, empty_root, leaf_hash, node_hash, root_from_path, sha256};
pub use trust::Trust;
pub use verify::{
    ReceivedResponse, SentRequest, Verdict, VerifyError, Witnessed, engine_digest, state_digest,
    verify, verify_checkpoint, verify_proof_text, verify_stable,
};

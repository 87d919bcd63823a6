//! The error codes of a gateway and its replica, with their explanations.
//!
//! A code is stable: scripts compare it, and `quorate explain CODE` prints its explanation. This
//! crate builds each refusal from a [`Code`], so it sends only codes that are in [`ALL`].

use quorate_types::Refusal;

/// A kind of refusal.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Code {
    /// The stable name.
    pub name: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// The value of `Retry-After`, if a retry can succeed.
    pub retry_after_s: Option<u32>,
    /// One paragraph that says what happened and what to do.
    pub explanation: &'static str,
}

impl Code {
    /// Builds a refusal with this code. `detail` is one sentence about the specific case.
    #[must_use]
    pub fn refusal(&self, detail: impl Into<String>) -> Refusal {
        let refusal = Refusal::new(self.status, self.name, detail);
        Refusal { retry_after_s: self.retry_after_s, ..refusal }
    }
}

/// Looks up a code by its name.
pub fn explain(name: &str) -> Option<&'static Code> {
    ALL.iter().find(|code| code.name == name)
}

macro_rules! codes {
    ($(
        $ident:ident = $status:literal $name:literal $(retry $seconds:literal)?: $text:literal;
    )*) => {
        $(
            #[doc = concat!("`", $name, "`, ", stringify!($status), ". ", $text)]
            pub const $ident: Code = Code {
                name: $name,
                status: $status,
                retry_after_s: codes!(@retry $($seconds)?),
                explanation: $text,
            };
        )*
        /// All codes, in the order in which a request can encounter them.
        pub const ALL: &[Code] = &[$($ident),*];
    };
    (@retry) => { None };
    (@retry $seconds:literal) => { Some($seconds) };
}

codes! {
    HEAD_MALFORMED = 400 "head-malformed":
        "The request head is not valid HTTP. The request line or a header line does not parse, a \
         line ends with a bare line feed, there is a control character, or the HTTP version is not \
         1.0, 1.1 or 2. Nothing was ordered. Check the code that builds the request.";
    HEADER_FOLDED = 400 "header-folded":
        "A header continues on the next line. The gateway refuses this obsolete form, as RFC 9112 \
         allows, because parsers disagree about the value. Send each header on one line.";
    HEADER_TIMEOUT = 408 "header-timeout":
        "The request head was not complete within the header timeout (10 s by default), counted \
         from its first byte. Nothing was ordered. Send the request again, faster.";
    TARGET_FORM = 400 "target-form":
        "The request target is an authority, an asterisk, or a URL without a path. A proof covers \
         the raw path and query. Send a target that starts with a slash, and put the authority in \
         Host. An absolute URL also works if it has this gateway's authority.";
    TARGET_MALFORMED = 400 "target-malformed":
        "The request target contains a fragment (#), a non-ASCII byte, or another forbidden \
         character. The gateway never repairs a target. Percent-encode such characters, and remove \
         the fragment.";
    TARGET_TOO_LONG = 414 "target-too-long":
        "The request head exceeds the limit (16 KiB by default), mostly because of its target. Put \
         long input in the body.";
    HEAD_TOO_LARGE = 431 "head-too-large":
        "The request line and headers together exceed the limit (16 KiB by default). Large cookies \
         are the usual cause.";
    TOO_MANY_HEADERS = 431 "too-many-headers":
        "The request has more header lines than allowed (100 by default).";
    FRAMING_AMBIGUOUS = 400 "framing-ambiguous":
        "The request defines the end of its body in two ways: it has both Content-Length and \
         Transfer-Encoding, or one of them twice. That allows request smuggling between servers \
         that parse it differently, so the gateway refuses it even if the values agree.";
    FRAMING_MALFORMED = 400 "framing-malformed":
        "The gateway cannot determine where the body ends. Content-Length is not a plain number, \
         or Transfer-Encoding is not chunked.";
    METHOD_UNSUPPORTED = 501 "method-unsupported":
        "CONNECT and TRACE act on connections, not on a service, and cannot be ordered.";
    UPGRADE_UNSUPPORTED = 501 "upgrade-unsupported":
        "The request opens a WebSocket. A proof covers one request and one response, so replicas \
         cannot agree on a stream. The gateway ignores other offers to upgrade.";
    EVENT_STREAM_UNSUPPORTED = 501 "event-stream-unsupported":
        "The request accepts only an event stream, but a proof covers a response with a fixed \
         body. Poll for the state instead.";
    HOST_MISSING = 400 "host-missing":
        "The request names no host. HTTP/1.1 requires exactly one Host header, and HTTP/2 requires \
         :authority. Only HTTP/1.0 may omit the host.";
    HOST_AMBIGUOUS = 400 "host-ambiguous":
        "The request names two hosts: Host is repeated, or differs from :authority.";
    HOST_FOREIGN = 421 "host-foreign":
        "The request is for a host that this gateway does not serve. A proof names the service's \
         own authority, so a request for another host must not get one. Use one of the gateway's \
         names, or ask the operator to add the name as an alias. A front end must keep the port \
         too: in nginx, pass `$http_host`, not `$host`.";
    FIELD_REPEATED = 400 "field-repeated":
        "A header that the proof covers occurs more than once. An exchange has one value per \
         header. Join the values yourself, if the header allows that.";
    FIELD_VALUE = 400 "field-value":
        "A header has a value that is not printable ASCII, which no proof can cover. Encode the \
         value as the header's specification says, or with percent signs.";
    CONTENT_ENCODING = 415 "content-encoding":
        "The request body has an encoding other than gzip. Proofs cover the uncompressed body. \
         Send it uncompressed, or with Content-Encoding: gzip, which the gateway decompresses.";
    CONTENT_RANGE = 400 "content-range":
        "The request has a Content-Range header, but a partial body cannot be ordered. Send the \
         whole body, or use the service's own API for partial updates.";
    FIELD_UNCOVERED = 400 "field-uncovered":
        "The request has a header that this service's exchanges do not cover, that only the \
         replicas may set, or that a signature tagged `quorate-complete` omits. Remove the header, \
         or sign it.";
    REQUEST_METHOD = 400 "request-method":
        "The method is not an RFC 9110 token, which has only letters, digits and some punctuation.";
    REQUEST_PATH = 400 "request-path":
        "The path does not start with a slash, or contains a space, a fragment or a byte outside \
         printable ASCII. The path is never repaired, so percent-encode such characters.";
    REQUEST_QUERY = 400 "request-query":
        "The query contains a space, a fragment or a byte outside printable ASCII. The query is \
         never repaired, so percent-encode such characters.";
    KEY_FORM = 400 "key-form":
        "The Idempotency-Key is empty, has unbalanced quotes, or needs quotes. It needs them if it \
         contains a space or a backslash. This form always works: \
         Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\".";
    KEY_TOO_LONG = 400 "key-too-long":
        "The Idempotency-Key has more than 255 bytes. A random UUID is enough: \
         Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\".";
    KEY_TOO_SHORT = 400 "key-too-short":
        "The Idempotency-Key is shorter than 22 characters, and the request has neither \
         Authorization nor a signature. All such clients share one key space, so a key needs 128 \
         random bits. A random UUID is enough: \
         Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\".";
    SIGNATURE_MALFORMED = 401 "signature-malformed":
        "Signature-Input and Signature do not form a valid client signature. It must use Ed25519 \
         and RFC 9421, cover @method, @authority, @path, @query, content-digest and \
         idempotency-key, and have created and keyid. The detail says what is wrong, and \
         docs/reference/proof.md has the full profile. Sign again, or send neither header.";
    SIGNATURE_CONTENT_ENCODING = 400 "signature-content-encoding":
        "The request is signed, and its body is compressed. Its Content-Digest then covers the \
         compressed bytes (RFC 9530), which the replicas never see, so they cannot check the \
         signature. Nothing was ordered. Send signed requests without Content-Encoding.";
    CLIENT_SIGNATURE_WRONG = 401 "client-signature-wrong":
        "The client's signature does not verify with the key that it names. The request changed in \
         transit, or the client signed different text. Nothing was ordered.";
    FIELDS_TOO_LONG = 431 "fields-too-long":
        "The covered headers exceed the size of an exchange (65,535 bytes, shared with the \
         response). Put long input in the body.";
    BODY_TOO_LARGE = 413 "body-too-large":
        "The body exceeds the limit (32 MiB by default, or 1 MiB if the chain's `rules` are 1). \
         Every replica stores every request, so put large data in a separate store, and send only \
         its digest.";
    BODY_TIMEOUT = 408 "body-timeout":
        "The body arrived too slowly. The limit is the body timeout (30 s by default) plus one \
         second per 32 KiB, and no pause may exceed that timeout. Nothing was ordered, so you can \
         use the same Idempotency-Key again.";
    BODY_MALFORMED = 400 "body-malformed":
        "The body ended early, or its chunks are malformed. Nothing was ordered.";
    DIGEST_MISMATCH = 400 "digest-mismatch":
        "The Content-Digest does not match the body. The body changed in transit, or the digest is \
         of other data. Nothing was ordered.";
    DIGEST_UNSUPPORTED = 400 "digest-unsupported":
        "The Content-Digest has no sha-256 digest (sha-256=:BASE64:). Add one, or omit the header. \
         The gateway ignores additional digests by other algorithms.";
    CLIENT_BUSY = 429 "client-busy" retry 1:
        "This client address has reached its limit of requests in progress. Wait for responses, or \
         spread the load over other gateways.";
    GATEWAY_BUSY = 503 "gateway-busy" retry 1:
        "This gateway has reached its limit of requests or body bytes in progress. Retry after \
         Retry-After with the same Idempotency-Key, here or at another gateway.";
    TOO_MANY_CONNECTIONS = 503 "too-many-connections" retry 1:
        "This gateway has reached its limit of open connections. Retry, here or at another \
         gateway.";
    OVERLOADED = 503 "overloaded" retry 1:
        "The replica has reached its limit of requests that wait to be ordered. Retry after \
         Retry-After with the same Idempotency-Key, which makes the retry safe.";
    REPLAY_TABLE_FULL = 503 "replay-table-full" retry 10:
        "The table of recent keys is full of signed keys that are too recent to drop. More than a \
         million signed requests arrived within ten minutes. Retry later. Another copy of the \
         request may still be executed, so keep its Idempotency-Key.";
    NOT_READY = 503 "not-ready" retry 1:
        "The replica cannot order a request now, because it is recovering, catching up, or cut off \
         from a quorum. Use another gateway, or retry.";
    EPOCH_CHANGE = 503 "epoch-change" retry 1:
        "The members are changing, or this gateway still answers for the previous ones. Repeat the \
         request with the same Idempotency-Key, here or at another gateway.";
    RETIRED = 503 "retired" retry 1:
        "This member was removed from the cluster. Clients: repeat the request at another gateway, \
         with the same Idempotency-Key. Operators: the replica erases its keys and exits once the \
         others have begun the next epoch. Disable its service then.";
    LEARNER_BEHIND = 503 "learner-behind" retry 2:
        "This new member is still fetching the log, or its instance is still executing it. The \
         change of members waits for it. `quorate status` shows its progress.";
    NO_QUORUM = 503 "no-quorum" retry 2:
        "Too many replicas are down or unreachable for the others to order requests. The message \
         names the replicas that this one cannot reach. The service is unavailable until enough of \
         them are back. Operators: start those replicas, or fix the network (`quorate top` shows \
         the links). Clients: try another gateway, which may reach more replicas, or retry later \
         with the same Idempotency-Key. A request that was already accepted may still take effect \
         once, and the retry then gets its response.";
    TOO_FEW_INSTANCES = 503 "too-few-instances" retry 5:
        "Too few service instances have responded recently for the replicas to agree on a \
         response, so requests get 502. Each replica has its own instance. Either the program is \
         not running or hangs, or the instances diverged and were taken out of service. Start the \
         program at the replicas that the message names, and check `instance` in each one's \
         `quorate status`. A `fenced` instance must be restored: see `reset_url` and its \
         alternatives in docs/repair/program.md. The readiness check tries again after 30 s.";
    REQUEST_RUNNING = 409 "request-running" retry 1:
        "A request with this Idempotency-Key is being ordered. Retry in a moment: the same request \
         then gets the first one's response.";
    TENANT_MISSING = 400 "tenant-missing":
        "This service is divided into groups by tenant, and the request names none. Nothing was \
         executed. The detail says where the tenant belongs. Only the routes that `init --shared` \
         listed need no tenant; no group could answer for all tenants.";
    TENANT_AMBIGUOUS = 400 "tenant-ambiguous":
        "The program might read another tenant in this request than the gateway does, and would \
         then use the wrong group's data. Nothing was executed. Write the path exactly as the rule \
         does, without dot segments, and use only ASCII letters, digits, `-` and `_` in a tenant.";
    SIGNATURE_UNCOVERED = 401 "signature-uncovered":
        "The signature does not cover the header that names the tenant, so anybody could send the \
         request again for another tenant. Add that header to the signature's components.";
    READ_MALFORMED = 400 "read-malformed":
        "Quorate-Read must be sent once, as `current` or as `after=N` with a log index. Without \
         the header, the request is ordered. In `log/checkpoint?after=SIZE`, SIZE is a number.";
    FORWARDED_MALFORMED = 400 "forwarded-malformed":
        "Quorate-Forwarded must be one small number. Only gateways set this header, so remove it.";
    GROUP_WRONG = 421 "group-wrong":
        "A replica got a request for a tenant that another group owns, and did not execute it. \
         Send requests to a gateway, which passes them to the right group.";
    GROUP_DOWN = 503 "group-down" retry 1:
        "This gateway reached no gateway of the group that owns the tenant, so it executed \
         nothing. Other groups' tenants are not affected. `quorate status` shows each group. Check \
         that the group runs, and check `gateways` and `cacert` in `[groups]`.";
    ORDER_DOWN = 503 "order-down" retry 2:
        "Under the engine `ring`, this replica gets no answer from the ordering group. While that \
         group is down, no group can order requests. One that was already waiting may still take \
         effect: retry with the same Idempotency-Key. Check that a quorum of the group `order` \
         runs, and check `gateways` and `cacert` in `[groups]`.";
    GROUP_SILENT = 504 "group-silent" retry 1:
        "The request went to the group that owns its tenant, but no response came back. It may or \
         may not have been executed. Retry with the same Idempotency-Key. For a request with a \
         key, the gateway tries the group's other gateways by itself.";
    GROUP_FAILED = 502 "group-failed":
        "A gateway of the group that owns the tenant responded without a valid proof for this \
         request, so its response was discarded. The request may have been executed. Retry with \
         the same Idempotency-Key. If a front end between the gateways adds a header, list it in \
         `incidental` in `[groups]`.";
    CERTIFY_TIMEOUT = 504 "certify-timeout" retry 1:
        "No quorum certified a response in time. The request may or may not have been ordered, and \
         nothing is proven. Retry with the same Idempotency-Key, here or at another gateway. The \
         request executes at most once, and the retry gets its response.";
    RESPONSE_DROPPED = 504 "response-dropped" retry 1:
        "The request was executed, but the gateway had no room for its large response, because \
         other clients read theirs slowly. Retry with the same Idempotency-Key, here or at another \
         gateway. Operators can raise `limits.in_flight_body_bytes_max`.";
    REQUEST_EXPIRED = 504 "request-expired":
        "The request waited longer than replicas remember responses: the log grew by more entries \
         than the table of keys covers. It can no longer take effect. Whether it already took \
         effect through another gateway is now unknown, so check that before you send it again.";
    REQUEST_ALTERED = 503 "request-altered" retry 1:
        "The ordered request differs from the one that this client sent, because a replica changed \
         it in transit. The result proves nothing about your request. Send it again, here or at \
         another gateway.";
    KEY_REUSED = 422 "idempotency-key-reused":
        "This Idempotency-Key was already used for a different request. A key identifies one \
         request, including its body, for 600,000 log entries (32,768 if the chain's `rules` are \
         1). Give each new request its own key. If this key was new, a gateway has altered the \
         request: check the service's state before you repeat a write. This response is ordered \
         and proven.";
    ANSWERED_BEFORE = 409 "answered-before":
        "The same request with this Idempotency-Key already took effect, with other credentials. \
         Its response is too long or too old to repeat for these credentials. First-Answer names \
         the entry that has it. Nothing was executed again. This response is ordered and proven.";
    ANSWER_WITHHELD = 410 "answer-withheld":
        "A request with this Idempotency-Key has taken effect, and this one was not executed. That \
         request had other credentials or headers, so it may be another client's, and its response \
         is not repeated. If it was yours, send the same headers again. Otherwise use a new, \
         random key. If you begin that with `secret-`, a retry gets the response whatever its \
         headers are.";
    SIGNATURE_OUTSIDE_WINDOW = 401 "signature-outside-window":
        "The client's signature is valid, but its `created` time is more than 300 s from the \
         replicas' agreed time, or it has expired. Correct the clock, and sign again. If the clock \
         is correct, the agreed time is ahead (`quorate explain agreed-time-ahead`). In that case, \
         use this response's Quorate-Time, in seconds, as `created`. This response is ordered and \
         proven. Another copy of the request may still be executed, so keep its Idempotency-Key.";
    RESPONSE_NOT_COVERABLE = 500 "response-not-coverable":
        "No proof can cover the service's response: it has repeated or malformed headers, or \
         exceeds the size of an exchange. This is a bug in the service. This response is ordered \
         and proven.";
    COPIES_DISAGREE = 502 "copies-disagree":
        "The service instances, one per replica, executed the request, but too few of them gave \
         the same response. Either the service is not deterministic (`quorate doctor determinism` \
         finds where), or the instances are in different states. A Java or Go program may need \
         `java` or `go` in --agree; Java then needs its module java.instrument. This response is \
         ordered and proven, and a retry with the same Idempotency-Key gets it again.";
    COPIES_SILENT = 502 "copies-silent":
        "Too few service instances, of which each replica has one, responded in time. The request \
         counts as not executed, and any instance that did execute it is restored. This response \
         is ordered and proven. Retry with a new Idempotency-Key.";
    COPY_UNCOVERABLE = 502 "copy-uncoverable":
        "No proof can cover the response of the service instances: it has malformed headers or an \
         interim status, or imitates one of Quorate's own responses. This is a bug in the service. \
         A header that is not ASCII is named in the replicas' logs (`header-not-ascii`). This \
         response is ordered and proven.";
    COPY_TOO_LARGE = 502 "copy-too-large":
        "The response of the service instances exceeds `limits.body_bytes_max`. Or the responses \
         of one slot exceed 8 MiB together, if the chain's `rules` are 1, or 48 MiB with a layer \
         2. This response is ordered and proven.";
    ANSWERS_TOO_LARGE = 503 "answers-too-large":
        "Clients read so many large bodies at once that the earlier responses in this slot reached \
         256 MiB. This response is ordered and proven. Retry with a new Idempotency-Key.";
    ANSWER_MALFORMED = 503 "answer-malformed":
        "The service's response was ordered and proven, but cannot be sent, because a header \
         contains bytes that HTTP forbids. This is a bug in the service.";
    RANDOMNESS = 503 "randomness" retry 1:
        "The operating system provided no random bytes for the salt of the exchange.";
    ORIGIN_REFUSED = 403 "origin-refused":
        "A web page from another origin sent this request to `quorate proxy`. A local proxy must \
         not give every page that you visit access to the service. To allow this page, pass its \
         origin with --origin.";
    GATEWAYS_BUSY = 503 "gateways-busy" retry 1:
        "No gateway behind this proxy accepted the request or responded in time. They are busy, \
         not ready, or still ordering a request with the same key. Retry with the same \
         Idempotency-Key, so that the request takes effect only once.";
    ANSWER_UNVERIFIED = 502 "answer-unverified":
        "No gateway behind this proxy gave a response certified by a quorum. At least one \
         responded without a valid proof, and the proxy discarded that response. The gateway is \
         Byzantine, responses are changed in transit, or the proxy's policy is for another \
         cluster. The proxy's log and metrics name the gateway. The request may have taken effect.";
    GATEWAYS_REFUSED = 502 "gateways-refused":
        "The gateways behind this proxy refused the request permanently. The proxy does not \
         forward their refusal, because it does not prove the request's outcome, and a client \
         could mistake it for the service's response. The detail names their code.";
    ANSWER_TOO_OLD = 502 "answer-too-old":
        "The response is proven, but older than this proxy accepts (--max-age). Either it is the \
         original response to an Idempotency-Key that was used before, or a clock is wrong.";
    GATEWAYS_SILENT = 504 "gateways-silent":
        "The connections to the gateways behind this proxy broke, or no response arrived in time. \
         The request may or may not have taken effect. Retry with the same Idempotency-Key, so \
         that it takes effect only once.";
    GATEWAYS_UNREACHABLE = 503 "gateways-unreachable" retry 1:
        "No gateway behind this proxy accepts a connection. Nothing was sent.";
    NOT_FOUND = 404 "not-found":
        "This path under /.well-known/quorate/ does not exist, or not yet. For example, the log \
         does not have the entry, or the tile has not reached this width.";
    EXCHANGE_PRUNED = 410 "exchange-pruned":
        "This exchange is older than the replica retains (`[log]` in its configuration). Its entry \
         and proof still exist. Another replica may retain it longer. If the operator keeps an \
         archive, `quorate verify --archive FOLDER --entry N` reads it from there.";
    ANSWER_PRUNED = 503 "answer-pruned":
        "A request with this Idempotency-Key was already executed, and this replica has pruned its \
         response. The request is not executed again. Try another gateway, whose replica may \
         retain the response longer.";
    LOG_UNREADABLE = 503 "log-unreadable":
        "This replica cannot read this part of its log, because the disk is failing or the data is \
         corrupt. Ask another replica, which has the same log, and tell the operator.";
    METHOD_NOT_ALLOWED = 405 "method-not-allowed":
        "Pages under /.well-known/quorate/ and on the operations listener accept only the methods \
         that the Allow header lists.";
    EXCHANGE_RESTRICTED = 403 "exchange-restricted":
        "Exchanges contain the clients' requests and responses, so the operator shows them only to \
         selected callers. Everyone can still read the public log.";
    COPY_OWN_PATH = 403 "copy-own-path":
        "Replicas use this path to control their service instances (`reset_url`, `save_url` or \
         `load_url`). Clients cannot call it, or any path that a server could take for it.";
    HEADER_UNLISTED = 400 "header-unlisted":
        "A write has reached `quorate proxy --sign` with a header that the program would not get, \
         and could mean something else without it. Nothing was sent. If the program needs the \
         header, deploy it in `headers` of `users`, and give each proxy --pass-header. Both are \
         needed. If the sign-on adds it, or it changes nothing, give the proxy --drop-header.";
    USER_NAME = 400 "user-name":
        "A person's name must have 1 to 100 ASCII letters, digits or characters of ._@+-, and must \
         be sent once. The program has not seen the request. Let the sign-on proxy send another \
         attribute, such as the login name, and let it overwrite the header.";
    USER_REQUIRED = 403 "user-required":
        "The running version has `users`, so the program gets only requests that a listed \
         organisation has signed with a name in Signed-User, and reads of the public routes. It \
         has not seen this one. Use your organisation's address. Operators: check that the sign-on \
         sends the header of `quorate proxy --user-header`, and that `quorate status` lists your \
         key.";
    LOG_TOKEN = 403 "log-token":
        "The operations page shows requests only to the operator. Run `quorate ui` on the \
         replica's machine, and open the address that it prints. That is valid for an hour, or \
         until the next `quorate ui`. From another machine, forward the port with `ssh -L`.";
    LOG_QUERY = 400 "log-query":
        "A condition of the search is malformed. The message names it. `quorate log --help` \
         explains each one.";
    PROOF_DISCLOSES = 403 "proof-discloses":
        "A proof has both whole bodies, and every covered or signed header. This one seems to have \
         a password, a cookie or a token, and masking it would break the proof. Make sure that \
         it is no longer valid, or that the reader may have it. Then pass --reveal.";
    FAULTS_REFUSED = 403 "faults-refused":
        "Faults can be injected only in development clusters, and never by a web page.";
    FAULT_MALFORMED = 400 "fault-malformed":
        "The body does not describe a fault. Send application/json, for example \
         {\"fault\":\"mute\"} or {\"fault\":\"delay\",\"ms\":250}.";
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_code_is_unique_well_formed_and_explained() {
        let names: BTreeSet<_> = ALL.iter().map(|code| code.name).collect();
        assert_eq!(names.len(), ALL.len());
        for code in ALL {
            assert!(code.name.bytes().all(|b| b.is_ascii_lowercase() || b == b'-'), "{code:?}");
            assert!((400..=504).contains(&code.status), "{code:?}");
            assert!(code.explanation.len() > 40 && code.explanation.ends_with('.'), "{code:?}");
            assert!(!code.explanation.contains("  "), "{code:?}");
            assert_eq!(explain(code.name), Some(code));
        }
    }

    #[test]
    fn each_request_fault_is_in_the_table_with_its_status() {
        use quorate_proof::RequestFault as Fault;
        let name = String::new;
        for fault in [
            Fault::Method,
            Fault::Path,
            Fault::Query,
            Fault::Uncovered(name()),
            Fault::Order(name()),
            Fault::Value(name()),
            Fault::Key,
            Fault::KeyTooLong,
            Fault::KeyTooShort,
            Fault::TargetTooLong,
            Fault::FieldsTooLong,
        ] {
            assert_eq!(explain(fault.code()).map(|code| code.status), Some(fault.status()));
        }
    }

    #[test]
    fn a_retryable_refusal_has_retry_after() {
        for code in ALL.iter().filter(|code| matches!(code.status, 429)) {
            assert!(code.retry_after_s.is_some(), "{code:?}");
        }
        let refusal = GATEWAY_BUSY.refusal("full");
        assert_eq!((refusal.status, refusal.retry_after_s), (503, Some(1)));
    }

    #[test]
    fn every_refusal_is_built_from_a_code_in_the_table() {
        let mut paths = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            let built = text.matches(concat!("Refusal", "::new(")).count();
            let expected = usize::from(path.ends_with("codes.rs"));
            assert_eq!(built, expected, "{}", path.display());
        }
    }
}

//! Explains the error codes that the tables of `gateway`, `node` and `tiers` do not cover.

/// Each code with its explanation: what happened, why, and what to do.
pub(super) const ALL: &[(&str, &str)] = table! {
    "agreed-time-ahead":
        "The replicas' agreed time is ahead of one replica's clock. Either that clock is slow, or \
         most clocks were briefly ahead. Agreed time never goes back, so it advances only 1 ms per \
         slot until the clocks catch up. Meanwhile services see that time, and a client's \
         signature must be dated within 300 s of it. `quorate curl --sign` and the client library \
         sign again with the agreed time once a quorum reports it. Other clients can read it from \
         `Quorate-Time` (in milliseconds) in any verified response. Correct the clocks. If \
         most were ahead, no timer fires and nothing expires until they have caught up. Neither a \
         restart nor a later backup changes that. Only `recover` from a backup before the error \
         does, and it loses the requests since then.";
    "front-end":
        "An error response came without a proof, and not in Quorate's format. A load balancer, \
         reverse proxy or firewall in front of the gateway sent it, usually because it cannot \
         reach the gateway (502, 503, 504). It is not a sign of a Byzantine replica. Ask another \
         gateway (`--also URL`), or bypass the front end.";
    // Verifying a response.
    "field-missing":
        "The response lacks a header that every proven response has (Content-Digest, \
         Quorate-Index, -Epoch, -Time, -State, -Salt, or the proof). Either no quorum produced it, \
         or a proxy removed the header. Do not trust it; ask another gateway.";
    "field-repeated":
        "A covered header, or one of Quorate's own, appears more than once. Readers could pick \
         different values, so verifiers reject the exchange. Send each header once, and check that \
         no proxy adds it again.";
    "field-malformed":
        "One of Quorate's own headers is not in canonical form. For example, a number has leading \
         zeros, base64 has stray bits, or there is an extra parameter. Something rewrote it on the \
         way; ask another gateway.";
    "field-value":
        "A covered header's value is not trimmed ASCII. No replica executes or returns such a \
         value. Encode it if it is yours; otherwise ask another gateway.";
    "content-coded":
        "The request or the response has a Content-Encoding. Proofs cover the unencoded body. \
         Turn off compression in any proxy between the replica and the verifier.";
    "content-partial":
        "The response is a partial body (Content-Range), and the service does not cover that \
         header. A proof cannot verify part of a body. Request the whole resource.";
    "content-unexpected":
        "A response to HEAD, or a 204 or 304 response, has a body. No proof covers such a body. \
         Do not trust it; ask another gateway.";
    "content-digest-wrong":
        "The Content-Digest does not match the body. The body was changed after the digest was \
         computed. Do not trust it; ask another gateway.";
    "field-unbound":
        "The service did not get the request as it was sent: a header was added, removed or \
         changed, or the signer differs. Either a gateway or proxy did that, or the \
         Idempotency-Key was first used with other headers. The request may have been executed, so \
         do not repeat a write under a new key. If the difference is harmless, allow it with \
         `--incidental NAME`, or with `--accept-first-answer` for a retry. With layer 2, the \
         receipt of another exchange can have this code too, and the message then says so.";
    "covers-name":
        "Quorate-Covers lists something that is not a lower-case header name. Either the \
         service's configuration is wrong, or something rewrote the header. Correct the \
         configuration, or ask another gateway.";
    "covers-reserved":
        "Quorate-Covers lists a header that is always covered, or one of Quorate's own. Remove it \
         from the service's list of covered headers.";
    "covers-twice":
        "Quorate-Covers lists a request header or a response header twice. List each one once.";
    "covers-order":
        "Quorate-Covers lists a request header after a response header. Request headers must come \
         first, so that the list has only one form. No replica writes this; ask another gateway.";
    "covers-wrong":
        "The response announces different covered headers than the service's configuration. No \
         correct replica produced it; ask another gateway.";
    "response-status":
        "The status is not a final one (200 to 599). A service's response never has such a \
         status; ask another gateway.";
    "exchange-too-long":
        "The request and the response together exceed 65,535 bytes, not counting their bodies. No \
         replica proves such an exchange. Shorten the target or the covered headers.";
    "proof-malformed":
        "The proof is not a c2sp.org/tlog-proof@v1 text in the form that Quorate uses. It must \
         have an index, at most 63 hashes, an empty line, a checkpoint, and one final newline. \
         Fetch it again, or ask another gateway.";
    "proof-too-long":
        "The proof is larger than 64 KiB, which no valid proof needs. Ask another gateway.";
    "proof-unavailable":
        "The response links to its proof, but the gateway does not serve that proof. Without it \
         the response is unverified. Ask another gateway, with the same Idempotency-Key.";
    "checkpoint-malformed":
        "The signed head is not a valid C2SP checkpoint. It must have three lines, an empty line, \
         and signature lines. Fetch it again, or ask another gateway.";
    "entry-malformed":
        "The text is not a log entry, which has six lines in canonical form. In an audit, this \
         means that the log contains something that no correct replica wrote. Audit another \
         replica's log.";
    "index-beyond-head":
        "The proof is for an entry that its own head does not include. It proves nothing; ask \
         another gateway.";
    "index-differs":
        "The response's Quorate-Index and its proof name different entries. The proof belongs to \
         another response. Do not trust this one; ask another gateway. Or a read with `after=N` \
         got an earlier entry: its Idempotency-Key was used before, or this log has no entry N \
         yet. Each group counts its own entries.";
    "origin-differs":
        "The head belongs to a different log than the policy. This is another cluster or service, \
         or the cluster was set up again. Use that cluster's policy.";
    "not-in-log":
        "The exchange that you received is not the one that the replicas agreed on. The response, \
         a covered header or the executed request was changed on the way. This is what a corrupt \
         gateway looks like. Ask another gateway for the correct response; `quorate status` at \
         another replica may name the faulty one. A front end that guesses a missing Content-Type \
         has the same effect.";
    "signature-wrong":
        "A signature under the name of a replica in the policy does not verify. Either the head \
         was changed after signing, or another key signed it. Do not trust the response; ask \
         another gateway. With status 401 from layer 2, the client's signature does not match the \
         request; sign it again. Another copy of the request may still be executed, so keep its \
         Idempotency-Key.";
    "log-signature-missing":
        "None of the policy's log keys signed the head, which C2SP requires. Check that the \
         policy is this cluster's, or ask another gateway.";
    "quorum-missing":
        "Too few of the policy's replicas cosigned the head. Fewer than a quorum may be faulty, \
         or may have seen only one of two histories. Do not trust the response; ask another \
         gateway.";
    "certificate-inconsistent":
        "The parts of a stable certificate do not match each other: its last entry, path, state \
         record or signers. No correct replica produced it. Get the data from another replica.";
    "webcrypto-unavailable":
        "The JavaScript module found no WebCrypto, so it cannot verify anything. Browsers provide \
         it only to pages from https, localhost or 127.0.0.1. Serve the page from one of those.";
    "ed25519-unavailable":
        "The browser's WebCrypto lacks Ed25519, so the JavaScript module rejects every response. \
         Use at least Chrome 137, Firefox 129 or Safari 17.";
    "redirect-hidden":
        "The response is a redirect, which browsers hide from the page that made the request. \
         Verify it with Node or another client.";
    "epoch-ended":
        "The keys of an earlier epoch signed this, but its index or its time is after that epoch's \
         end. Either somebody uses removed keys, or a recovery has discarded the entry. Do not \
         trust the response, and tell the operators.";
    "too-old":
        "The response verifies, but is older than --max-age allows. Either the gateway replayed \
         an old response to a request without an Idempotency-Key, or this machine's clock is \
         ahead. Check the clock, and ask another gateway.";
    // Evidence against a replica.
    "evidence-none":
        "There is no such evidence. Each replica keeps its own, so `quorate status` may have \
         shown another replica's. `quorate evidence list` shows what this one has. When you accuse \
         a sequencer, this code means that the given receipts prove no misbehaviour. For \
         `verify`, it means that the status accuses nobody.";
    "option-ignored":
        "The command went on without this option. It belongs to another mode, or the cluster or \
         an existing quorate.toml has another value. Omit it.";
    "compose":
        "The Compose files ask for something that Quorate cannot honour. Each problem has its \
         file, its line, its key and a remedy. To leave your file as it is, name a second one \
         after it: `KEY: !reset null` there removes a key, and `profiles: [unused]` a service. \
         docs/reference/compose.md lists all keys.";
    "compose-image":
        "A service's image comes from its `x-quorate: {file: IMAGE.tar}`, or else from the local \
         Docker, the cache or its registry. None of those had a complete one. An image with \
         `build` is never pulled, because anybody may own its name. Nothing was changed.";
    "compose-packed":
        "A file of `quorate pack` is damaged, is from a later release, or cannot be written. \
         Reading one needs room for its images in the temporary folder, which TMPDIR names.";
    "deploy-keeps-password":
        "The official images of PostgreSQL, MariaDB, MySQL and MongoDB set a password only when \
         they create their database. So the old one stays valid, and services with the new one \
         cannot log in. Add a job to the same version that logs in with either, and sets the new \
         one. docs/reference/compose.md has an example.";
    "program-options":
        "An option for the program is invalid, or does not fit the others. The message names it. \
         A body rule has a route that may end with `*`, a regular expression with a group or a \
         JSON pointer, and a replacement of at most 64 bytes.";
    "evidence-malformed":
        "The file does not contain evidence in the expected format. It needs the accused, a \
         charge, and two messages in base64. Copy it from `divergent` in `quorate status --output \
         json`.";
    "evidence-wrong":
        "The evidence proves nothing. A signature is not the accused's, the certificate lacks a \
         quorum, or the signed messages do not conflict. Check that you use the right policy; if \
         you do, the evidence was changed or forged.";
    "evidence-needs-config":
        "The evidence consists of votes, and only the replicas' configurations have the vote \
         keys. Pass one with --config. Nothing proves those keys, so get it from a source that you \
         trust as much as the policy's.";
    "evidence-config-differs":
        "The configuration does not match the given policy. It belongs to another cluster, or was \
         changed. Use a configuration of the policy's cluster.";
    "arguments":
        "The command line does not say what to work on. `--help` lists the arguments.";
    // Audits.
    "audit-entry":
        "A log entry is missing or out of order. Its index, time, epoch or kind does not follow \
         from the earlier entries, or the entries of one slot have different state roots. Keep \
         this log as evidence, and audit another replica's.";
    "audit-exchange":
        "An entry's request and response are missing, or do not match the entry. They were \
         changed after agreement, on purpose or by a disk fault. Audit another replica's log.";
    "audit-signature":
        "A logged request has an invalid signature, which no correct replica would have ordered. \
         Audit another replica's log. If that has the same entry, a quorum has written in somebody \
         else's name; keep the log as evidence.";
    "audit-state":
        "Executing the requests again gives a different state root or response than the log has. \
         Check that the audit uses the same service and version as the cluster did. If it does, a \
         quorum executed something else, or the log is forged.";
    "audit-sequencer":
        "A sequencer's folder has a false proof or seal, or lacks records that a quorum has \
         proven. Stop the sequencer, keep the folder as evidence, and start it with an empty one.";
    "audit-empty":
        "The log has no certified head, as before the first request. If you hold a proof from this \
         chain or group, the replica has lost its log or hides it.";
    "audit-head":
        "The head that should prove a slot is missing, or does not include the slot. Audit \
         another replica's log.";
    "audit-root":
        "The Merkle root of the entries differs from the one that a quorum signed. An entry up to \
         the named one was changed, removed or added. Keep this log as evidence, and audit another \
         replica's.";
    "audit-fork":
        "Two signed heads of the same size have different roots. A quorum signed two histories. \
         Keep both heads: together they prove the fork to anyone.";
    "audit-tile":
        "A published tile does not match the published entries. Monitors that read tiles see a \
         different log than those that read entries. Tell the replica's operator, and audit \
         another replica's log.";
    "audit-withheld":
        "A gateway does not serve something that is certified. Ask another gateway. If none \
         serves it, the log is no longer public.";
    "audit-truncated":
        "The folder has fewer entries than are certified. After a crash, start the replica, which \
         rebuilds them from its write-ahead log. Otherwise the entries from the named one on are \
         lost or damaged.";
    "audit-upstream":
        "The audit cannot use the fresh instance that should execute the requests. --upstream is \
         more than http://HOST:PORT, --config has no program to start, nothing listens there, or \
         the instance stopped answering. This says nothing about the log. Start a new, empty \
         instance and try again.";
    "audit-upstream-differs":
        "A fresh instance of the service gave a different response than the log has. Check that \
         it was empty, has the same version, and uses the same settings (--config reads a \
         replica's `[copy]`). If so, either the service is not deterministic, or enough instances \
         were Byzantine together. Below edition 2, a GET that timed out may also have changed the \
         state; `deploy --again` rescues the service, but that part of its log never replays. With \
         --upstream, the audit takes no checkpoints, so it also differs if one reset the \
         program's memory.";
    "audit-incomplete":
        "With --secret, an audit must execute every request, and could not. The message says why. \
         The rest of the log has passed, but the later responses are not confirmed. Ask for a \
         backup that has every version, with its root and its variables.";
    "audit-rollback":
        "The log does not continue the head in --since. If it is only shorter, this replica or \
         backup may lag, so audit another. If the message names a recovery, that has dropped \
         entries. Otherwise a quorum has discarded certified history; keep both heads as evidence.";
    "audit-since":
        "The audit cannot use the file in --since. It must hold a signed `log/checkpoint` of this \
         log, or the JSON report of an audit that has passed. An archive must begin before it.";
    "audit-from":
        "The audit cannot start at this entry. Either --from is beyond the end of the log, or a \
         fresh instance would have to start after the first request. Lower --from, or audit a log \
         or archive that has all requests.";
    "audit-folder":
        "The path is not a replica's data folder or an archive. Pass the folder that contains \
         `log`, a backup, or the files from `quorate archive`.";
    // Policies and their keys.
    "policy-changed":
        "The gateway serves a different policy than the one that is trusted for it. Either \
         another cluster now has this address, or someone is impersonating the cluster. Only if \
         its operators confirm that it was set up again, pin their file with `quorate policy pin`.";
    "proxy-url":
        "A gateway URL for `quorate proxy` has a path or a query. The proxy forwards the client's \
         own, so give only the scheme, host and port.";
    "proxy-setting":
        "A setting of `quorate proxy` is invalid, such as an alias that is not a host and port. \
         Correct the value that the message names.";
    "insecure-http":
        "Other machines can reach this address, and plain HTTP can be read and changed on the \
         way. Listen on loopback, use TLS, or pass --insecure-http if something else protects the \
         connection.";
    "policy-chain-malformed":
        "The text is not a policy chain that this release can read. An editor may have wrapped \
         its long lines, or a later release wrote it. Fetch it again with `quorate policy \
         chain`.";
    "policy-chain-invalid":
        "A change of members in the policy chain lacks the signatures of a quorum, or does not \
         follow from the policy before it. Do not trust its source; ask another gateway.";
    "policy-fork":
        "Two gateways prove different ends of one epoch, so more than f keys of that epoch are \
         compromised. Keep both chains as evidence, and get the current policy from the \
         operators.";
    "members-outdated":
        "Replicas submitted approvals that had expired, or whose epoch had just ended. Several \
         replicas submit each change of members, so this is normal. Nothing needs to be done.";
    "call-differs":
        "The proof holds, but it is for another call or another destination. Check that --to is \
         the URL that the caller's operators agreed on. Otherwise, the call was altered.";
    "members-needs-upgrade":
        "Under `ring`, a group can change its members only once the ordering group has changed its \
         own. Run `quorate propose renew` there, or check that it can be reached.";
    "proposal-invalid":
        "The change of members would be unsafe, or does not fit this replica's configuration. \
         The message says why. Nothing has changed; correct it and propose again.";
    "proposal-unknown":
        "No member accepts a proposal with this ID. It may be mistyped or withdrawn, its seven \
         days may be over, or another proposal has ended its epoch. `quorate proposals URL` \
         lists the open ones.";

    "link-epoch-differs":
        "Two replicas are in different epochs. The earlier one gets the policy chain and \
         restarts, so this passes within seconds. If it lasts, that replica runs an earlier \
         release.";
    "join-unlisted":
        "The newest epoch does not list the keys in this folder. Send its member.toml to an \
         operator, who runs `quorate propose`, and join once a quorum has accepted.";
    "join-settings":
        "The options of `quorate join` do not fit the cluster. For a program, pass the packed \
         file of its first version with --first-version, or else its files and its command line. \
         All shared settings come from the policy chain.";
    "backup-lacks-state":
        "The log is pruned, so a recovery needs a snapshot and a program's state that the log \
         continues. f+1 members must have signed that state. Take a new backup at a survivor. \
         Without signatures, pass a member's data/versions/state-ENTRY-HASH* with --trust-state. \
         Such a backup can still restore one replica, whose peers supply the state.";
    "secret-revived":
        "The operators replaced the common secret after this backup, but the recovery cannot use \
         the newer one. Whoever knew the old one can predict the program's random values. Pass \
         the newer one with --secret too, or run `quorate propose renew --new-secret` afterwards.";
    "key-stale":
        "These keys were made for an earlier `propose rotate`, so later copies of keys/ have them. \
         If such a copy has leaked, run `quorate withdraw`, and then `quorate propose rotate`.";
    "deploy-accepted":
        "`quorate withdraw` concerns only changes of members. An accepted version is in the log, \
         and counts until you run `quorate deploy` with the running version, or with another one.";
    "tokens-repeat":
        "Libraries such as nanoid keep random bytes in memory. After a recovery, the program has \
         the bytes from which the lost cluster went on to make tokens. Only a restart discards \
         them, so run `quorate deploy --again` before clients return.";
    "first-version-differs":
        "Old requests must be replayed by the program that first executed them, or they may store \
         other data with the same responses. Pass the packed file with which the cluster was \
         created, with --first-version. Without one, use the command line and the files that each \
         member has in `copy.run` and in its folder `program`. --other-first-version overrides the \
         refusal.";
    "version-unhashed":
        "A version's hash does not cover virtual environments, linked folders, or what a package \
         manager has built for one machine. The backup's supplier could have changed those. They \
         are in `files.linked`: compare them with your own copy before you start.";
    "check-failed":
        "`quorate status --check` found a member that is not ready, or whose instance is not in \
         step. That is normal during a replay or a checkpoint, so try again. If it lasts, restart \
         no other member: its replay could fail in the same way. The status says what to do.";
    "state-unsigned":
        "With --trust-state, whoever wrote the file chooses the program's data. Compare its \
         digest with the names of the states in other members' data/versions or backups.";
    "recovery-invalid":
        "`quorate recover` has changed nothing. All new members need the same backup, the same \
         old quorate.toml with its policy.txt, and the same member files, with keys that the \
         chain has never had. The second run needs the recovery.txt of each of them. A program \
         also needs its common secrets, which no backup holds.";
    "split-too-small":
        "A group splits into two that each tolerate a fault, so it needs eight members, or six \
         under ring. Add members with `quorate propose add`. Halves of different sizes are \
         refused if the smaller one might have no correct member with the state. Nothing has \
         changed.";
    "split-refuses-requests":
        "After its first split, a service refuses every request that names no clear tenant and \
         is no shared route, for ever. The recent log has such requests, so nothing has changed. \
         `quorate groups plan` lists them. Add --shared routes, change the program, or pass \
         --refuse-others.";
    "replacement-loses-blocks":
        "The ordering group has ordered blocks of the lost group that its replacement's backup \
         lacks. They may hold writes that clients were told about. Take a newer backup from a \
         survivor with `quorate snapshot`, or state the exact number with --lose-blocks. Every \
         operator who accepts must state it.";
    "policy-needed":
        "The command needs a policy to check proofs against. Pass it with --policy or \
         $QUORATE_POLICY, or pin it for a gateway with `quorate policy pin`. Get it from the \
         service's operators: one faulty gateway could serve keys of its own.";
    "policy-unserved":
        "The URL serves no policy at /.well-known/quorate/policy. Either it is not a Quorate \
         gateway, or a proxy hides that path. Check the URL, or pass the policy with --policy.";
    "head-unserved":
        "The URL serves no log head. A sequencer publishes no log, and a new chain has no head \
         until its first request. Name a replica's gateway, and send a request first.";
    "policy-file":
        "The policy file, or the folder of pinned policies, cannot be read or written. Check the \
         path and its permissions.";
    "policy-too-long":
        "The policy is larger than 1 MiB, which is enough for 1,024 replicas. Check that this is \
         the right file.";
    "policy-malformed":
        "A line of the policy is not a valid C2SP log, witness, group or quorum line, or the \
         final newline is missing. Get an unmodified copy of the policy.";
    "policy-origin":
        "A log line's origin is not NAME/quorate/CHAIN/MODEL, or differs from another log line's. \
         A policy describes exactly one log. Correct the named line.";
    "policy-name":
        "A name in the policy is defined twice, or is the reserved word `none`. Rename it.";
    "policy-unknown-name":
        "A group or the quorum refers to a name that no earlier line defines. Define the name \
         first.";
    "policy-member-twice":
        "A witness or group belongs to two groups, and would count twice. Remove it from one.";
    "policy-threshold":
        "A group's threshold is zero, or larger than the number of its members. Correct the named \
         line.";
    "policy-nesting":
        "The policy's groups are nested more than 32 levels deep. Flatten them.";
    "policy-too-many":
        "The policy has more than 1,024 lines of one kind. Check that this is the right file.";
    "policy-quorum":
        "The policy has no quorum line, or more than one. It needs exactly one, and `quorum none` \
         is not allowed.";
    "policy-no-log":
        "The policy has no log line, so it describes no log. Get a complete copy of the policy.";
    "key-type":
        "A verifier key has the wrong type for its line. Logs need type 0x01, and witnesses 0x04.";
    "key-weak":
        "A public key has small order, or is not canonically encoded. Anyone could sign with such \
         a key, so the policy is rejected even if the key is unused. Replace the key.";
    "key-twice":
        "A public key appears twice in the policy, and would count twice. Give each signer its \
         own key.";
    "vkey-malformed":
        "A verifier key is not NAME+ID+BASE64, or its id does not match. Copy the key again.";
    "key-id":
        "A verifier key's id does not match its name and bytes. Copy the key again, without \
         changing its name.";
    "origin-malformed":
        "The log's name is not NAME/quorate/CHAIN/MODEL. CHAIN must be 16 lower-case hex digits, \
         and MODEL `bft` or `hybrid`.";
    // Files of saved exchanges.
    "proof-file-malformed":
        "The file does not have exactly one block as `quorate log prove` writes it. It is another \
         file, was cut off, or is from a later release. Ask for the original, as an attachment.";
    "file-truncated":
        "A saved request or response lacks the empty line after its headers. The file was cut \
         off; save the exchange again.";
    "file-start-line":
        "The first line of a saved file is not `METHOD TARGET HTTP/1.1` or `HTTP/1.1 STATUS \
         REASON`. Lines must end in CRLF, so check that no editor or transfer converted them.";
    "file-interim":
        "The saved response is an interim one (1xx). Save the final one.";
    "file-header-line":
        "A header line in a saved file is not `Name: value`, or is folded. Save the exchange \
         again.";
    "file-host":
        "A saved request has no Host line, or more than one. It needs exactly one.";
    "file-transfer-encoding":
        "A saved file has a Transfer-Encoding header. Save the decoded body without that header.";
    "file-content-length":
        "A saved file's Content-Length is missing, repeated, or does not match the body. The file \
         was changed or cut off; save the exchange again.";
    // Clients' requests and signatures.
    "request-method":
        "The request's method is not an RFC 9110 token, so the request was not ordered. Correct \
         the method.";
    "request-path":
        "The path must start with a slash, and contain only printable ASCII. Percent-encode the \
         rest.";
    "request-query":
        "The query must contain only printable ASCII. Percent-encode the rest.";
    "field-uncovered":
        "The request has a header that this service's exchanges do not cover. Remove the header.";
    "key-form":
        "The Idempotency-Key is malformed, or needs quotes. Write it in double quotes.";
    "key-too-long":
        "The Idempotency-Key is longer than 255 bytes. Use a shorter one.";
    "key-too-short":
        "An anonymous client's Idempotency-Key needs at least 22 characters, so that nobody can \
         guess it. Use a random UUID.";
    "target-too-long":
        "The request target is too long for an exchange. Shorten the path or the query.";
    "fields-too-long":
        "The covered request headers are too long for an exchange. Shorten them.";
    "signature-fields":
        "Signature-Input and Signature must contain exactly one signature, under the same label. \
         Correct the client's signing code.";
    "signature-parameters":
        "A parameter after the components in Signature-Input is missing or invalid. `created` and \
         `keyid` are required; `alg`, `expires`, `nonce` and `tag` are optional. Write each once \
         and without spaces, as in ;created=1760000000;keyid=\"BASE64\";alg=\"ed25519\". The \
         message names the wrong one. Older chains (rules 1) require `alg` and do not support \
         `expires`. docs/reference/proof.md has the full profile.";
    "signature-algorithm":
        "The client's signature names an unsupported algorithm. Sign with Ed25519.";
    "signature-keyid":
        "The signature's keyid is invalid. It must be the 32-byte public key in base64.";
    "signature-uncovered":
        "The client's signature omits a required component. It must cover at least @method, \
         @authority, @path, @query, content-digest and idempotency-key.";
    "signature-component":
        "The signature covers a component that the request does not have. Send that header, or \
         remove it from Signature-Input.";
    // The built-in services' responses, which are ordered and proven.
    "not-found":
        "The service has nothing at this path. For `kv`, the key has no value, or the path is not \
         /kv/{key} or /kv/{key}/cas.";
    "method-not-allowed":
        "The service does not support this method for this path. The Allow header lists those \
         that it does.";
    "precondition-failed":
        "The stored value does not satisfy If-Match or If-None-Match. Read the current value, and \
         try again.";
    "key-encoding":
        "A percent sign in a `kv` key is not followed by two hex digits. Write a literal one as \
         %25.";
    "kv-key-too-long":
        "A `kv` key is longer than 1,024 bytes after decoding. Use a shorter one.";
    "cas-malformed":
        "The body of a compare-and-set is invalid. It must be exactly {\"expect\": .., \"set\": \
         ..}, where each value is a string or null.";
    "no-session":
        "The shopping cart has no open session with this id. It was closed, or never opened. Open \
         a new one.";
    "no-item":
        "The shop has no item with this name. `GET /cart/items` lists the items.";
    "cart-malformed":
        "The body of a request to add an item is invalid. It must be exactly {\"item\": NAME, \
         \"quantity\": N}, with N from 1 to 1000000.";
    "cart-empty":
        "The cart is empty, so there is nothing to order. Add an item first.";
    "cart-full":
        "A cart can hold at most 1000000 of one item. Add fewer.";
    "out-of-stock":
        "The cart has more of an item than is in stock. Nothing was ordered, and the cart is \
         unchanged.";
    "runs-elsewhere":
        "A replica was asked to execute a request that only its service instance can execute. \
         This is a bug in Quorate; please report it.";
    // Reaching a gateway, and the commands' own errors.
    "url-scheme":
        "The URL's scheme is not supported. Use http:// or https:// for a gateway. Use http:// \
         for a service instance, which serves only its own replica.";
    "doctor-config":
        "The configuration from --config is for a service that runs inside the replicas, so it \
         has no settings for instances. Pass the configuration of a replica with an HTTP program.";
    "tls-authorities":
        "No trusted certificate authorities were found for a TLS connection. The file is missing, \
         or has no readable certificate. Pass one with --cacert or $SSL_CERT_FILE, or install the \
         system's (ca-certificates).";
    "tls-untrusted":
        "The gateway's certificate is expired, is for another host, or comes from an untrusted \
         authority. Nothing was sent. For a private authority, use --cacert. TLS only protects the \
         connection; the proof authenticates the response.";
    "tls-handshake":
        "The TLS handshake with the gateway failed. The gateway uses plain HTTP or another TLS \
         version, or it closed the connection. Nothing was sent. Check whether the URL should \
         begin with http://.";
    "url-authority":
        "The URL has no host, has a user name, or has an invalid port. Write it like \
         http://127.0.0.1:7400.";
    "url-character":
        "The URL contains a space, a control character or a non-ASCII character. Requests are \
         ordered byte for byte, so percent-encode it yourself (%20).";
    "header-form":
        "The header argument has no colon. Write it as `Name: value`.";
    "connect":
        "The connection to the gateway failed, so nothing was sent. Check that the gateway is \
         running, listens at this address, and is reachable.";
    "connection-broken":
        "The connection broke before the response arrived. The request may have been ordered. \
         Retry with the same Idempotency-Key, which is safe.";
    "timed-out":
        "No response arrived in time. The request may have been ordered. Retry with the same \
         Idempotency-Key, which is safe.";
    "answer-too-large":
        "The response exceeds this client's size limit. The request may have been executed. \
         Request less data.";
    "request-unwritable":
        "The method or a header contains characters that HTTP does not allow. Nothing was sent. \
         Correct the request.";
    "no-randomness":
        "The operating system provided no random bytes for the Idempotency-Key. Check that the \
         process may call getrandom.";
    "no-gateway":
        "The client was given no gateway, or the request's URL names none of the service's \
         gateways. Pass at least one URL, and send requests to one of those.";
    "no-home":
        "There is no folder for pinned policies. Set $XDG_CONFIG_HOME or $HOME, or pass a policy \
         with --policy.";
    "answer-unexpected":
        "A listener's response has a status or a body that the command did not expect. Check that \
         the URL is a Quorate gateway or operations listener.";
    "status-malformed":
        "The URL did not return a status document. Pass the URL of a Quorate gateway or \
         operations listener.";
    "status-is-sequencer":
        "The URL is a sequencer's, but the command needs a replica's gateway or operations \
         listener. `quorate status URL` shows a sequencer.";
    "groups-size":
        "These numbers describe no possible draw, or no group of up to 1,024 members is safe \
         enough. Groups of `ring` need fewer than half of the nodes to be faulty, and those of \
         `pbft` fewer than a third.";
    "order-missing": "Only a chain with the engine `ring` has an ordering group, and so rounds.";
    "order-request":
        "The ordering group takes only polls and complaints that the members of its groups have \
         signed. Send requests for the service to a gateway of any other group. `quorate groups \
         order` shows what the ordering group has decided.";
    "group-needed":
        "This command works on one group's log, and cannot tell which group is meant. Name one of \
         the policy's groups with `--group`. `quorate policy show` lists them.";
    "site-unknown":
        "The cluster or the policy has no site of this name. The message lists those that it has. \
         Only the engine `steward` has sites.";
    "replica-unknown":
        "The cluster has no replica with that number. `quorate status` lists the replicas.";
    "operations-unknown":
        "The replica at --url does not know the target's operations listener. Only development \
         clusters share those addresses. Pass the target's own listener with --url.";
    "fault-malformed":
        "The fault could not be encoded, or is not a known one. `quorate fault set --help` lists \
         the faults.";
    "service-name":
        "The program registers a service under an invalid or duplicate name. Change the name that \
         it passes to `Program::service`.";
    "code-unknown":
        "There is no such error code, key or metric. `quorate explain` lists all codes. With \
         `--keys` it lists the keys of the configuration, and with `--metrics` the metrics.";
    "runtime":
        "The operating system could not provide an event loop (epoll), a thread or a signal \
         handler. Usually the process has run out of file descriptors; raise the limit (`ulimit \
         -n`).";
    "terminal":
        "The terminal could not be set up to read single keys. Run the command in an ordinary \
         terminal.";
    "no-answer":
        "The address did not answer in time. The replica may be hanging or suspended; check its \
         process and its log.";
    "cluster-other":
        "A URL points to a replica of a different cluster than the one that answered first. Pass \
         URLs of only one cluster.";
    "backup-exists":
        "The backup's folder already exists, or another backup to it is in progress. A backup is \
         never overwritten. Choose another folder, or remove the unfinished one.";
    "backup-damaged":
        "A file of the backup is missing, does not match the manifest, or does not belong there. \
         Nothing was restored. Use another backup.";
    "backup-format":
        "The folder is not a backup from `quorate snapshot`, or has a format that this version \
         cannot read. Check the path, or use the version that wrote it.";
    "backup-secret":
        "A backup's requests and responses are encrypted with the common secret that was in force \
         when it was taken. The message names its file, which every member and every saved folder \
         of that time has. Nothing was changed. A single replica can also start without a backup, \
         and fetch its data from the others.";
    "backup-plain":
        "The backup holds every request and response in clear text, with your users' passwords. \
         Only a member that runs a program has a common secret to encrypt them with, once all \
         replicas have started. Keep this backup as safe as the data folder. With --plain, the \
         command does not warn.";
    "backup-other-member":
        "A sequencer restores only its own backups, and a replica only those of replicas. Nothing \
         was restored. Either also recovers without a backup.";
    "backup-other-cluster":
        "The backup belongs to a different cluster than the configuration, or to an earlier one \
         with the same name. Nothing was restored. Use a backup of this cluster.";
    "archive-damaged":
        "An archive file was corrupted, cut off or changed. The other files do not depend on it. \
         Replace it from another copy, or get the same entries from another replica's archive.";
    "archive-foreign":
        "A file in the archive folder belongs to another cluster, or to an earlier one with the \
         same name. Use a separate folder for each cluster.";
    "archive-not-certified":
        "The entries in an archive file are not those that a quorum signed. Check that the policy \
         is this cluster's. If it is, the file was changed; use another copy.";
    "archive-incomplete":
        "The archive lacks some entries, because a file is missing. Put the file back, or get the \
         same entries from another replica's archive. Otherwise, audit the files on each side of \
         the gap separately.";
    "signals":
        "The command could not install a signal handler, which it needs to shut down cleanly. \
         Check the limit on file descriptors (`ulimit -n`).";
    "file":
        "A file or folder cannot be read or written. Check the path in the message, and its \
         permissions.";
    "file-encoding":
        "A text file is not valid UTF-8. Save it as UTF-8. A byte-order mark (BOM), UTF-16 with a \
         BOM, and CRLF line endings are also accepted.";
    "output":
        "The result could not be written to standard output, most likely because the disk is \
         full. The output is incomplete: free some space, and run the command again. A closed \
         pipe, as in `quorate audit URL | head`, is not an error.";
    "log-lost":
        "Some log lines before this one were dropped; `lines` says how many. The disk was full, \
         or the log's reader was too slow. The replica keeps running, because it never waits for \
         its log.";
    "bench-not-verified":
        "Some responses under load had an invalid proof, or none. The listed errors say what was \
         wrong. With --soft, it also means that soft responses did not become final as promised. \
         Use `quorate curl` to examine a single response.";
    "bench-no-answers":
        "No request was answered with a proof during the measurement. Check the cluster with \
         `quorate status`. To measure a sequencer, pass --unproven or --soft.";
    // The simulator.
    "scenario-unknown":
        "The simulator has no scenario with that name, or none for this engine. `quorate sim run \
         --help` lists the scenarios.";
    "plan-malformed":
        "The file is not a valid simulator plan. `quorate sim run SCENARIO --save-plan FILE` \
         writes one that you can edit. Write times like 12.5ms, replicas like r0, and machines \
         (seats) as numbers.";
    "plan-unwritable":
        "The plan contains a number of 2^63 or more, which its text format cannot represent. Use \
         a smaller one.";
    "place-unknown":
        "The crash point from --at does not exist, because the watched replica takes fewer steps \
         in every run. `quorate sim crash-points` without --at shows how many there are.";
    // `quorate doctor`.
    "answers-differ":
        "Two instances of the service gave different responses to the same request. In a cluster \
         they would disagree, and clients get a proven 502 unless f + 1 instances agree. The \
         report above the error shows the differences, their likely causes and the fixes. See \
         docs/tasks/determinism.md.";
    "doctor-service":
        "`--service` does not describe two instances. Pass a command line with {port}, which is \
         started twice. Or pass a URL with {i} for running instances 0 and 1, with only a host and \
         a port.";
    "doctor-start":
        "An instance of the service is unreachable. Its program exited or did not listen within \
         `--start-time`, or nothing listens at the URL. A program must listen on 127.0.0.1, at the \
         port that replaces {port}.";
    "replay-malformed":
        "The file of requests is malformed, empty or too large. Each line must be a JSON object \
         with `path`, and optionally `method`, `headers` and `body`. The message names any wrong \
         line.";
    "stopped":
        "A signal stopped the command before it finished. Run it again.";
    // Key files.
    "key-missing":
        "A key file does not exist. `quorate init` creates replicas' keys, and `quorate keygen` \
         creates clients' keys.";
    "key-mode":
        "A key file's permissions are too open: others can read it, or it is executable. Run \
         `chmod 600` on it, and replace the key if someone may have read it.";
    "key-malformed":
        "A verifier key is not a canonical NAME+ID+BASE64, or a key file is invalid, cut off or a \
         folder. Check the path, or copy the key again.";
    "key-mismatch":
        "The key file is for another role, or its public key does not match its secret key. Use \
         the right file.";
    "key-exists":
        "A file already exists where the key should be written. Keys are never overwritten; \
         choose another path.";
    "key-in-use":
        "Another process on this host is using the key. Two processes with one key would sign \
         conflicting votes or seals, and the replica or sequencer would be accused. Stop the other \
         process, and do not run copies of a data folder. `ss -xlp` shows which process holds the \
         lock that the message names.";
    "key-lock":
        "The lock that prevents two processes from using one key could not be created. The \
         message gives the operating system's reason.";
    "key-io":
        "A key file could not be read or written. Check the path in the message, and its \
         permissions.";
    "key-randomness":
        "The operating system provided no random bytes. Check that the process may call getrandom.";
    "keys-count":
        "The number of keys differs from the number of replicas. Check the members in the \
         configuration.";
    "keys-weak":
        "A replica's vote key is not a valid Ed25519 key. Check that member in the configuration.";
    "keys-shared":
        "Two replicas have the same vote key, and would count as one. Give each replica its own \
         keys.";
    // Messages that a replica rejects.
    "stranger":
        "A message was rejected because its sender or author is not in the committee. Check that \
         all replicas have the same members.";
    "unsigned":
        "A message was rejected because it lacks its author's signature. A correct replica never \
         sends one.";
    "broken":
        "A message was rejected because it is too malformed to check. A correct replica never \
         sends one.";
    "vote":
        "A message was rejected because a vote's signature does not verify. Either the sender is \
         faulty, or the configurations have different vote keys.";
    "client":
        "A proposal was rejected because a client's signature in it does not verify. A correct \
         replica never proposes such a request.";
    "certificate":
        "A message was rejected because a certificate in it does not verify. A correct replica \
         never sends one.";
    // Disks.
    "disk-full":
        "The disk is full (ENOSPC). A running replica waits, so that it never answers a request \
         that it could not store, and continues once there is space. A starting replica exits. \
         A program gets no requests either, once its disk lacks the margin that `disk-low` names. \
         Free some space; no answered request is lost.";
    "disk-low":
        "The program's disk has less than twice its margin free. The margin is four times \
         `limits.body_bytes_max` and at least 16 MiB, but at most a tenth of the disk. Below it, \
         the program gets no requests, not even those that would delete data. Make room now.";
    "descriptors-none":
        "The process or the system has reached its limit of open files. A running replica waits \
         until some are closed. It reserves enough for itself (see `descriptors-few`), so check \
         the other processes on the machine, and `fs.file-max`.";
    "read-only":
        "The file system is read-only (EROFS), usually because the system found it damaged. Mount \
         it writable, and restart the replica. No answered request is lost.";
    "file-missing":
        "A file is missing from the data folder. If the whole folder was lost, start with an \
         empty one, and the replica rejoins.";
    "file-denied":
        "This user may not access a file in the data folder, usually because root created it. \
         Nothing is lost. Give the folder to the replica's user (`chown -R`), and restart the \
         replica.";
    "disk-failed":
        "A disk read or write failed (EIO, for example). This replica stops, and the others \
         continue. Replace the disk, and start with an empty data folder.";
    "fsync-failed":
        "An fsync failed, so the process exits. The data may or may not be on the disk, and a \
         retry would not show which. Restart the replica, which recovers from what is really on \
         the disk.";
    "foreign-data":
        "The data folder belongs to another cluster or replica. Check that the folder matches the \
         configuration or the policy.";
    "unknown-format":
        "A file has a format version that this version of Quorate does not know. Use the version \
         that wrote it, or a newer one.";
    "corrupt-log":
        "The log on this disk is damaged before its end. Quorate never repairs it by guessing. \
         Start with an empty data folder. A replica then rejoins, and a sequencer fetches the \
         state from the replicas.";
    "corrupt-snapshot":
        "A snapshot on this disk is damaged. A replica uses an older snapshot or gets the state \
         from the other replicas instead. A sequencer uses its older snapshot. If that does not \
         reach its log either, start it with an empty data folder. Check the disk.";
    "item-too-large":
        "An item exceeds the log's size limit, and was not stored. The message gives its size.";
    "record-too-large":
        "A record exceeds the write-ahead log's size limit, and was not stored. The message gives \
         both sizes.";
    "snapshot-too-large":
        "A snapshot has more or larger chunks than its file format allows, and was not saved.";
    "log-exists":
        "A write-ahead log already exists, and is never overwritten by a new one. Use an empty \
         data folder.";
};

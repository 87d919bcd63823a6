//! Explains the error codes of layer 2, the session tier and the simulator's figures.

/// Each code with its explanation: what happened, why, and what to do.
pub(super) const ALL: &[(&str, &str)] = table! {
    // Layer 2.
    "receipt-no-layer":
        "The response has a sequencer's receipt, but the policy names no sequencer. Either the \
         chain has no layer 2, or the policy is for another chain. Do not trust the receipt; check \
         the policy.";
    "receipt-malformed":
        "A receipt is not in canonical form. It was changed or cut off; fetch it again. \
         docs/modes/layer2.md describes soft and final receipts.";
    "receipt-stranger":
        "A receipt names a signer that is not a sequencer in the policy, or names one signer \
         twice. Do not trust it; check that the policy is this chain's.";
    "receipt-signature":
        "A sequencer's signature in a receipt does not verify. The receipt promises nothing; do \
         not trust the response.";
    "receipt-other":
        "The receipt is for a different request or response. Check that no files were mixed up; \
         otherwise the exchange was changed on the way.";
    "receipt-not-executed":
        "A quorum signed the entry that the receipt names, but that entry is not an executed \
         batch with this position. The receipt does not make the response final. Fetch it again, \
         from the other sequencer.";
    "policy-layer2":
        "The policy's layer 2 lines are malformed, or name a sequencer twice. Check the policy; a \
         newer one may need a newer build.";
    "layer2-not-leading":
        "This sequencer is not the leader. It is the standby, or is starting, stopping or taking \
         over. Ask the other one (`--also URL`), or retry in a second. Use the same \
         Idempotency-Key, so that the request is executed at most once.";
    "layer2-behind":
        "The sequencer accepts no new requests for now; the detail says why. Usually the replicas \
         are seconds behind what it ordered, so it could not keep further promises. Its service \
         instance may also be busy or being restored. Check the replicas with `quorate status`, \
         and retry. Another copy of the request may still be executed, so keep its \
         Idempotency-Key.";
    "layer2-not-final":
        "The sequencer answered, but the quorum's proof did not arrive in time. The request was \
         ordered. Retry with the same Idempotency-Key, or fetch the receipt later. A request that \
         signs its `Prefer` header must ask for `proof=final` itself.";
    "layer2-answered-before":
        "The request was executed long ago, or by the replicas alone, so the sequencer has no \
         response with a receipt. It was not executed again. Ask a replica for the path that the \
         detail names, or read the service's state to see the effect.";
    "evidence-not-taken":
        "The evidence against a sequencer is valid and was saved, but the replicas refused it or \
         did not answer in time. Check them with `quorate status`, and submit it again.";
    "layer2-stopped":
        "The sequencer's main loop has stopped. Its log says why. Restart it.";
    "sequencer-config":
        "A sequencer's configuration is invalid; the message says why. `quorate init --member` \
         writes a valid quorate.toml, and `quorate dev --layer2` a valid sequencer.toml.";
    "config-is-sequencer":
        "The file configures a sequencer, but it was given where only a replica's quorate.toml \
         works. Name a replica's file instead. `quorate start --config FILE` runs a sequencer.";
    "member-sequencers":
        "A new chain has two sequencers, or none. Give `quorate init` the member files of \
         both, and of no third one. `quorate member new --sequencer` creates such a file.";
    "sequencer-key":
        "A sequencer's key file does not match its public key in the policy, or in \
         `[[layer2_sequencers]]`. Use the original key files, or `propose \
         replace-sequencer`. Check `sequencer` in quorate.toml, or `member` in sequencer.toml.";
    // The session tier.
    "gate-replicas":
        "There are too few instances to tolerate a fault. That takes 2f + 1, so set `--replicas` \
         to at least 3.";
    "gate-upstream":
        "`--upstream` or `--database` is not a PostgreSQL URL. Write it as \
         postgres://USER:PASSWORD@HOST:PORT/NAME. For a Unix socket, use its folder as the host.";
    "gate-database":
        "The gate cannot log in to the database; the message says why. Check that the database is \
         running, and check the user and the password.";
    "gate-database-old":
        "The database is older than PostgreSQL 13. The gate needs that version to learn whether a \
         commit succeeded after its response was lost. Upgrade PostgreSQL.";
    "gate-listen":
        "The gate cannot listen on this address. It is in use, or does not belong to this \
         machine. Choose another `--listen`.";
    "gate-log":
        "The gate's audit log cannot be read or written. The gate commits nothing without it. \
         Check the disk, and the permissions of `--dir`. If `audit.log` was moved, put it back, \
         because it holds the keys of retries. Only files with a number can be archived.";
    "gate-log-changed":
        "A line of the gate's audit log does not follow from the previous one. A line was \
         changed, added or removed. If the log has several files, check that you passed each once, \
         oldest first. The chain also breaks where a backup replaced the log. Otherwise keep the \
         files, and find out who can write to them.";
    "gate-log-unsigned":
        "An operation in the gate's audit log lacks valid signatures from f + 1 instances. Check \
         that the gate ran with `--keys`, and that you passed the same keys. If so, the line was \
         forged.";
    "gate-reader":
        "The login in `--read-upstream` is not suitable. It must be for the same database as \
         `--upstream`, must not be a superuser, and must not be able to change any table.";
    "QU001":
        "The gate received a statement that needs a vote, but belongs to no request. Run \
         migrations directly on the database. A program that Quorate does not start must identify \
         its requests.";
    "QU002":
        "The other instances sent the gate a different statement, so it closed this connection. \
         Times and ids that a program generates must use the agreed values, or come from the \
         database.";
    "QU003":
        "Fewer than f + 1 instances sent the gate the same statement within `--vote-time`. Either \
         too many are down, or they differ. The gate's output shows the difference.";
    "QU004":
        "The gate aborted the transaction, and committed none of it. The message gives the \
         reason, such as `--idle-time` or an unwritable audit log.";
    "QU005":
        "The statement needs state that ended with an earlier request: a temporary table, a \
         cursor, an advisory lock, or a setting with a computed name. Keep such state in a table.";
    "QU006":
        "An earlier request with the same `Idempotency-Key` changed the database, and its \
         response was lost. The gate refuses a second change. Read the data to see what the first \
         request did.";
    "idempotency-key-had-effect":
        "In the session tier, an earlier request with this `Idempotency-Key` changed the \
         database, and its response was lost. If it had several transactions, only some may have \
         committed, and none if the gate could not learn their outcome. A retry changes nothing, \
         and a new key could repeat the effect. Read the data first.";
    "dev-session":
        "The option applies only to a cluster that orders requests. With `--session`, nothing is \
         ordered, and instances share state only through the database. Omit the option.";
    "session-replicas":
        "There are too few instances to tolerate a fault. That takes 2f + 1, so pass at least 3, \
         each with its own `--replica`.";
    "session-replica":
        "An instance's URL has a path. Give only the scheme, host and port.";
    "session-database":
        "`--database` is not the URL that `quorate gate` printed for this instance. Copy that \
         URL, including its password.";
    "session-keys":
        "The file has no session tier keys, or has keys for a different number of instances. \
         `quorate session --make-keys DIR` creates them.";
    "session-listen":
        "The client side, a sidecar or the metrics listener cannot listen on this address. It is \
         in use, or does not belong to this machine. Choose another one.";
    "session-saved":
        "The file is not a saved exchange. Pass a file that `quorate session --save` wrote.";
    "session-unsigned":
        "The saved exchange lacks valid signatures from f + 1 instances. Check that you passed \
         the right keys. If you did, the file was changed.";
    "session-no-agreement":
        "Fewer than f + 1 instances gave the same response in time. The output of the client side \
         says what differs. Values that a program generates, such as times and ids, must use the \
         agreed values, or come from the database.";
    "session-upgrade":
        "The session tier cannot vote on WebSockets, so use ordinary requests. Other upgrade \
         offers are ignored.";
    "session-too-large":
        "The request's body exceeds the client side's limit. Send a smaller body.";
    "session-ended":
        "The client side is shutting down. Retry once it has restarted.";
    "sim-figure":
        "The figure could not be produced; the message says why. For example, a simulated cluster \
         did not answer every request, or the chart could not be drawn. Fewer `--replicas` need \
         less memory.";
    "forced-queue-full":
        "Too many forced requests are waiting at the replicas for a sequencer. Ask a sequencer \
         directly. Another copy of the request may still be executed, so keep its Idempotency-Key.";
};

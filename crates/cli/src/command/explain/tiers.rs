//! Explains the error codes of layer 2, the session tier and the simulator's figures.

/// Each code with its explanation: what happened, why, and what to do.
pub(super) const ALL: &[(&str, &str)] = &[
    // Layer 2.
    (
        "receipt-no-layer",
        "The answer has a receipt of a sequencer, and the policy names no sequencer: the chain has \
         no layer 2, or this is the policy of another chain. Nobody's promise counts there.",
    ),
    (
        "receipt-malformed",
        "A receipt is not in its one form: somebody rewrote it, or cut it off. docs/layer2.md has \
         both forms.",
    ),
    (
        "receipt-stranger",
        "A receipt names a signer that is no sequencer of the policy, or one signer twice.",
    ),
    (
        "receipt-signature",
        "A signature in a receipt is not that sequencer's. Nobody promised this answer.",
    ),
    (
        "receipt-other",
        "The receipt is about another request or another response. One of them was changed on the \
         way, or files were mixed up.",
    ),
    (
        "receipt-not-executed",
        "A quorum signed the entry that the receipt names, and it is no batch that the replicas \
         executed with this place in it.",
    ),
    (
        "policy-layer2",
        "The policy's lines about layer 2 cannot be read, or name a member twice. A later build may \
         know more forms.",
    ),
    (
        "layer2-not-leading",
        "The sequencer that was asked does not lead: it is the standby, it starts, or it takes over \
         just now. Nothing was ordered. Ask the other one (`--also URL`), or try again in a second \
         under the same Idempotency-Key.",
    ),
    (
        "layer2-behind",
        "The replicas have not executed for seconds what the sequencer ordered, so it takes nothing \
         more: a promise could be broken. See how the replicas are (`quorate status`), and try \
         again. With a program, the sequencer's instance may also be busy or being restored.",
    ),
    (
        "layer2-not-final",
        "The sequencer answered, and the quorum's proof was not there in time. The request was \
         ordered; ask again with the same Idempotency-Key, or fetch the receipt later.",
    ),
    (
        "layer2-answered-before",
        "The request was executed long ago, and the sequencer no longer keeps its answer. Nothing \
         was executed again.",
    ),
    (
        "evidence-not-taken",
        "The evidence against a sequencer holds and was written, but the replicas did not answer in \
         time, or refused it. See how they are (`quorate status`), and submit it again.",
    ),
    ("layer2-stopped", "The loop of a sequencer ended. Its log says why; start it again."),
    (
        "sequencer-config",
        "A sequencer.toml cannot be used. `quorate dev --layer2` writes one for each member.",
    ),
    (
        "sequencer-key",
        "The key file of a sequencer is not the one whose public half the policy names. A chain \
         keeps the members that it began with.",
    ),
    // The session tier.
    ("gate-replicas", "So few middle tiers survive no fault: it takes 2f + 1, so at least 3."),
    (
        "gate-upstream",
        "`--upstream` or `--database` is no URL of a PostgreSQL database. It has the form \
         postgres://USER:PASSWORD@HOST:PORT/NAME; a host that is a folder holds a Unix socket.",
    ),
    (
        "gate-database",
        "The database does not take the gate. The message says why: it may not run, or not know \
         the user or the password.",
    ),
    (
        "gate-database-old",
        "The gate asks PostgreSQL what became of a commit whose answer was lost, which version 13 \
         was the first to know.",
    ),
    (
        "gate-listen",
        "The gate cannot listen there: something else does, or the address is not ours.",
    ),
    (
        "gate-log",
        "The gate's audit log cannot be read or written. Nothing is committed without it.",
    ),
    (
        "gate-log-changed",
        "A line of the gate's audit log does not follow the one before it: somebody changed, added \
         or dropped a line. Keep the file, and find out who can write to it.",
    ),
    (
        "gate-log-unsigned",
        "An operation in the gate's audit log lacks valid signatures of f + 1 middle tiers. The gate \
         ran without `--keys`, the keys are those of others, or somebody wrote the line.",
    ),
    (
        "gate-reader",
        "`--read-upstream` has to name the same database as `--upstream`, under a login that is no \
         superuser and can change no table.",
    ),
    (
        "QU001",
        "The gate got a statement that needs a vote and belongs to no request. Run migrations at \
         the database itself. A program that Quorate does not start has to name its requests.",
    ),
    (
        "QU002",
        "The other instances asked the gate for something else, so it closed this connection. \
         Times and ids that a program makes have to be agreed on, or come from the database.",
    ),
    (
        "QU003",
        "No f + 1 instances asked the gate for the same within `--vote-time`. Either too many are \
         down, or they differ; the gate's output names the difference.",
    ),
    (
        "QU004",
        "The gate ended the transaction, and nothing of it is committed. The message names the \
         reason, such as `--idle-time` or an audit log that cannot be written.",
    ),
    (
        "QU005",
        "The statement expects state that ended with an earlier request: a temporary table, a \
         cursor, an advisory lock, or a setting with a computed name. Keep it in a table.",
    ),
    (
        "QU006",
        "An earlier request with the same `Idempotency-Key` changed the database, and its answer \
         is lost. The gate refuses a second change. Read what the first request did.",
    ),
    (
        "dev-session",
        "The option belongs to a cluster that orders requests. With `--session` instances share \
         state only through a database, and nothing is ordered.",
    ),
    (
        "session-replicas",
        "So few middle tiers survive no fault: it takes 2f + 1, so at least 3, each named by a \
         `--replica` of its own.",
    ),
    ("session-replica", "A middle tier's URL names a host and a port, and nothing else."),
    (
        "session-database",
        "`--database` has to be the URL that `quorate gate` printed for this middle tier.",
    ),
    (
        "session-keys",
        "The file holds no keys of the session tier, or those of more or fewer middle tiers.",
    ),
    (
        "session-listen",
        "The client side cannot listen there: something else does, or the address is not ours.",
    ),
    ("session-saved", "The file holds no exchange that `quorate session --save` wrote."),
    (
        "session-unsigned",
        "Fewer than f + 1 middle tiers signed the saved exchange with the keys that are given. It \
         was changed, or the keys are those of others.",
    ),
    (
        "session-no-agreement",
        "No f + 1 middle tiers answered alike in time. The detail says what differs. Values that a \
         program makes, such as times and ids, have to be agreed on, or come from the database.",
    ),
    ("session-upgrade", "WebSockets cannot be voted on. Other offers to upgrade are ignored."),
    ("session-too-large", "The request's content is longer than the client side takes."),
    ("session-ended", "The client side is about to end. Ask again in a moment."),
    (
        "sim-figure",
        "A simulated cluster did not answer everything, or its figures could not be drawn. The message \
         says which; with fewer `--replicas` it takes less memory.",
    ),
    (
        "forced-queue-full",
        "Too many requests wait at the replicas for a sequencer to take them. Ask a sequencer, or try \
         again in a few seconds under a new Idempotency-Key.",
    ),
];

//! Explains the error codes of a replica, its configuration and its instance for `quorate explain`.

/// Each code with its explanation: what happened, and what to do about it.
pub const EXPLANATIONS: &[(&str, &str)] = &[
    (
        "config-unreadable",
        "The configuration file does not exist, may not be read, or holds no UTF-8 text.",
    ),
    (
        "config-syntax",
        "The configuration is not TOML, lacks a field, has one that nobody knows, or gives a field \
         the wrong type. The message shows the line. docs/configuration.md names every field.",
    ),
    ("config-value", "A field of the configuration holds something that the field does not take."),
    ("config-out-of-bounds", "A number in the configuration lies outside what can work."),
    ("config-duplicate-id", "Two members of the configuration have one id. Ids count from 0."),
    (
        "config-missing-id",
        "The members' ids have a gap. They count from 0, and the number of members follows.",
    ),
    (
        "config-duplicate-name",
        "Two members have one cosigner name; the policy needs distinct ones.",
    ),
    ("config-duplicate-address", "One address is used twice, by two members or by two listeners."),
    (
        "config-duplicate-key",
        "One public key stands in two places. Each replica has four keys with one use each, so \
         that one leak is not all. `quorate init` makes them.",
    ),
    ("config-not-a-member", "`replica` names no member of the configuration."),
    (
        "config-no-quorum",
        "So few or so many members form no quorum: it takes at least 4 replicas to survive a fault, \
         or 3 with an engine that has trusted counters (`hybster`, `dqhybster`), and at most 1024. \
         docs/trusted-counters.md says what those trust.",
    ),
    (
        "counter-start",
        "The trusted counter, a small process beside the replica, does not start or does not answer. \
         The message says what the system said. It is the same program as the replica, and listens \
         at `counter.sock` in the data folder. With `counter_socket` it runs on its own: start \
         `quorate counter --socket PATH --replica-user USER`, and name the replica's user there.",
    ),
    (
        "counter-lost",
        "The trusted counter of this replica ended while the replica ran. Without it no vote of the \
         replica counts, so it ends, too. Start it again: the next counter has another key, and \
         counts as soon as all replicas are there. docs/trusted-counters.md says more.",
    ),
    ("config-unknown-engine", "This build has no ordering engine of that name."),
    (
        "config-unknown-service",
        "The program that was started has no service of that name. A service in Rust is part of one \
         program: use that one instead of `quorate`, for `start`, `dev`, `audit`, `snapshot` and \
         `restore`. The error names the services that this program has.",
    ),
    (
        "config-not-for-development",
        "`development = true` opens fault injection and all exchanges. It goes with a NAME that \
         ends in .localhost only, so that nobody mistakes such a cluster for a real one.",
    ),
    (
        "config-policy",
        "The members' public keys make no valid policy, most likely because one of them is weak.",
    ),
    (
        "config-policy-differs",
        "The configuration makes another policy than the one that the replica was made for, which \
         `policy` names and whose hash is entry 0 of the log. Name, members, keys and what \
         `[copy]` says of answers are fixed by it: put back what was changed.",
    ),
    (
        "config-answers-differ",
        "What `[copy]` says of answers (canonical_json, volatile_fields, request_fields, \
         response_fields) is not what the policy says. All members share it, and clients know it \
         by the policy that they pin, so it cannot be changed in one place: put into `[copy]` what \
         the message gives as the policy's. A new cluster gets other rules by the options of \
         `quorate init`.",
    ),
    (
        "policy-answers",
        "A line of the policy begins with `# quorate-answers/` and is none of the rules about \
         answers that this build knows, stands twice, or names a field that it cannot be about. \
         docs/proof.md lists them.",
    ),
    (
        "policy-rules",
        "The policy names the rules that its chain follows (`# quorate-rules/N`), and this build does \
         not know them, or they stand there twice. A newer release of quorate reads the chain.",
    ),
    ("init-exists", "`quorate init` never overwrites. Name another folder, or move the old one."),
    (
        "init-ports",
        "The ports of so many replicas overlap (gateways, operations and links lie 100 apart), or \
         end above 65535.",
    ),
    (
        "first-start",
        "The members of this cluster made their files by themselves, so no replica can tell its \
         first start from a lost disk. It asks all others, and votes once every one of them has \
         said that it stands at the beginning, too. The message names who is missing: start those \
         replicas, and see that their addresses can be reached. Later starts need no others.",
    ),
    (
        "keys-not-noted",
        "A replica that begins to vote notes that in `keys/voted.txt`, so that its keys never begin \
         anew, even if all replicas lose their data at once. The folder of the keys takes no file. \
         Everything else works; let the replica write there when you can.",
    ),
    (
        "member-file",
        "A member file cannot be read, or holds something that no member can have. Ask whose it is \
         for another copy of the `member.toml` that `quorate member new` wrote; it may be saved \
         again as text, but not edited.",
    ),
    (
        "member-clock",
        "A member file says that it was made later than it is here. The chain begins at that time, \
         so no request could be ordered before. Set the clocks of both machines (NTP).",
    ),
    (
        "member-not-listed",
        "`quorate init --member` finds out by the keys in DIR/keys which member this is, and none of \
         the files given is of these keys. Name this folder's own member.toml among them.",
    ),
    (
        "member-used",
        "These keys already serve a cluster with other members or settings; `keys/cluster.txt` says \
         which. Keys that voted in one cluster must not vote in another. Run the same command as \
         before to repair that one. If the first command had a mistake and the replica never \
         voted, move away the files that the message lists, and run the corrected command; the \
         other members change nothing. Otherwise every member runs `quorate member new` in a new \
         folder.",
    ),
    (
        "config-genesis-differs",
        "`genesis_ms` is not the time at which the log in the data folder begins. All members share \
         it, and it never changes: put back what was there.",
    ),
    (
        "link-settings-differ",
        "Another member's configuration differs from this one in a setting that all must have \
         alike, which the message names. The replicas do not link, since one of them would execute \
         or count otherwise. Put the value of all others back, and start that replica again.",
    ),
    (
        "link-pace-differs",
        "A setting that only sets the pace differs at another member. The two work together; make \
         it alike when you can.",
    ),
    ("init-hosts", "`--host` is given once for all replicas, or once for each of them."),
    (
        "backup-uncertified",
        "The log holds no certified head yet, so there is nothing that a quorum vouches for. Back \
         up once the first request was answered.",
    ),
    (
        "backup-not-certified",
        "What was to be backed up or restored is not what a quorum of this cluster certified. \
         Take another backup, of another replica if need be.",
    ),
    (
        "restore-exists",
        "`quorate restore` never overwrites. Move the data folder away first, and only if it is \
         lost: a replica with a whole data folder needs no backup.",
    ),
    (
        "init-one-copy",
        "A service that runs outside has one instance beside each replica, and all replicas were \
         given the same one. Write {i} where the number of the replica belongs, for example \
         `--service 'http://127.0.0.1:900{i}'`.",
    ),
    (
        "deploy-missing",
        "The replicas agreed to go on with a new version of the service's program, and this \
         replica does not have it, so its instance answers nothing. Run `quorate deploy --config \
         quorate.toml` with the same command line and files as the others; the instance goes on \
         within half a minute.",
    ),
    (
        "deploy-same-version",
        "The service runs this very version: the command line and the files are the same. What \
         counts of files is their names, contents and whether they are programs; not what is in \
         node_modules, .git and virtual environments of Python.",
    ),
    (
        "deploy-outdated",
        "Another version was decided on while this one was accepted, or the files changed \
         meanwhile. Run `quorate deploy` again.",
    ),
    (
        "deploy-malformed",
        "What was sent is no version of a program, or no operator's word for one. `quorate deploy` \
         makes both.",
    ),
    (
        "deploy-unanswered",
        "Too few replicas answered, or the acceptance was not ordered in time, or the new version \
         takes long to start. `quorate status` tells how it stands; the same command may be run \
         again at any time.",
    ),
    (
        "deploy-no-program",
        "Only a program that the replicas run themselves (`--run` of `quorate dev` and `quorate \
         init`) gets new versions by `quorate deploy`, and only on chains whose policy \
         says `# quorate-rules/2`.",
    ),
    (
        "deploy-not-signed",
        "A new version of the program is accepted only from who holds the replica's keys. Run \
         `quorate deploy --config quorate.toml` as the user who may read them.",
    ),
    (
        "deploy-config",
        "One command deploys to all replicas of a cluster for development. Where organisations run \
         a replica each, every one of them accepts a version at its own: `--config quorate.toml`.",
    ),
    (
        "cometbft-missing",
        "The engine `cometbft` needs the program of that name beside each replica. With Go there, \
         `go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.27` puts it where it is \
         found; else name it: `quorate dev --cometbft PROGRAM`, or the variable QUORATE_COMETBFT \
         for `quorate start`.",
    ),
    (
        "cometbft-broken",
        "The program that is to be CometBFT cannot be run, or does not say its version. Perhaps it \
         is another program, or one for another kind of machine.",
    ),
    (
        "cometbft-version",
        "Replicas speak ABCI 2.0 with CometBFT, as releases 0.38 do. It takes 0.38.27 or a newer \
         one of that line. The message has the command that installs it. 0.38.27 prints `0.38.26`, \
         so Go's build information decides: name the program itself, and not a script around it.",
    ),
    (
        "cometbft-folder",
        "The folder `data/cometbft` of the replica cannot be made or written, or CometBFT has no \
         port there: it listens at the port 100 above that of `listen.replica`.",
    ),
    (
        "cometbft-ended",
        "The CometBFT of this replica ended by itself. The message has its last lines, and \
         `data/cometbft/cometbft.log` has more. It is started again, after pauses of up to 30 s; \
         meanwhile other replicas have this one's requests ordered.",
    ),
    (
        "cometbft-hangs",
        "The CometBFT of this replica did not answer, or got no block although the others have \
         more, and was replaced. If it happens again, check the machine's load and disk, and that \
         the members reach each other's CometBFT port.",
    ),
    (
        "cometbft-behind",
        "The others have pruned blocks that this replica's CometBFT lacks. It rejoins by itself at \
         a recent block. A larger `log.keep_blocks` at the others makes this rarer.",
    ),
    (
        "cometbft-damaged",
        "CometBFT cannot start from its stores in `data/cometbft/data`. The replica removes them \
         and rejoins as soon as f + 1 other CometBFTs run. Check the disk.",
    ),
    (
        "cometbft-refuses",
        "CometBFT did not take a batch of requests: it starts, or too much waits already. The \
         batch is handed over again until it is ordered.",
    ),
    (
        "cometbft-junk",
        "A block of CometBFT holds transactions that are no requests, or have a wrong signature. \
         All replicas pass over them. Only a member can have sent them: find out which one runs \
         something else than this program.",
    ),
    (
        "cometbft-connection",
        "A connection between the replica and its CometBFT broke. Most often CometBFT was ended in \
         the midst of a message; it is started again.",
    ),
    (
        "cometbft-stranger",
        "A process that is not the replica's own CometBFT connected to the socket by which it tells \
         what was ordered, and was refused. Find out which one: on a replica's machine nothing \
         else should run as its user.",
    ),
    ("program-starting", "The replica starts its instance of the service. Ask again in a moment."),
    (
        "program-start",
        "The system did not start the service's program (`run` in `[copy]`, or `--run`): the \
         message has the reason.",
    ),
    (
        "program-ended",
        "The service's program ended by itself. The message has its last lines, and \
         `data/program/output.log` in the replica's folder has more. It is started again, after \
         pauses of up to 30 s, and executes the requests of the log again. It must run in the \
         foreground, and finds its files in a copy of the folder that `--files` names. If it \
         misses a file outside that folder, the sandbox hides it: add the path to `open` in \
         `[copy]`, or to the variable QUORATE_PROGRAM_OPEN (docs/sandbox.md).",
    ),
    (
        "program-not-listening",
        "The service's program runs, but nobody listens at the port that it was given within \
         `copy.start_timeout_ms`. Write `{port}` where its command line takes the port, or have it \
         read the variable PORT.",
    ),
    (
        "program-not-ready",
        "The service's program listens, but has not printed the text of `copy.ready_output` within \
         `copy.start_timeout_ms`. Compare that text with its output, letter case included. If a \
         new version prints another text, run `quorate deploy` with `--ready-output`.",
    ),
    (
        "program-files",
        "The folder of the service's program cannot be made or copied (`files` in `[copy]`, or \
         `--files`): the message has the reason.",
    ),
    (
        "program-files-too-large",
        "The folder of the service's program is copied for each start, and is too large for that. \
         Name the folder that holds the program and nothing else with `--files`. Folders called \
         node_modules and .git, and virtual environments of Python, are linked and count as one \
         file.",
    ),
    (
        "program-busy",
        "A program that was started before in this replica's data folder did not end. End it, or \
         wait; the replica tries again.",
    ),
    (
        "program-unconfined",
        "The service's program would run beside the replica's private keys, and this system cannot \
         keep it away from them: that takes Linux 5.13 or later with Landlock, and a system \
         call filter that allows it, as the example unit for systemd has. For development, \
         under a NAME that ends in .localhost, it runs all the same. Else run the instance as \
         another user or on another machine, and name it by `service = \"http://HOST:PORT\"`.",
    ),
    (
        "sandbox-gap",
        "This system cannot enforce a part of the program's sandbox, or does so by taking \
         something from the program. `quorate status` lists these parts. Most need a newer Linux, \
         or user namespaces, which containers and some distributions forbid (docs/sandbox.md).",
    ),
    (
        "share-differs",
        "A replica gave a share of the common secret that is not the one that its hash in the \
         configuration (`share` in `[[members]]`) names. It is asked again. Its operator should \
         look at `share.key`, which was made together with the replica's keys.",
    ),
    (
        "agreed-secret",
        "The instances of the service draw equal random values by a secret that all replicas have \
         in common, `common.key` in the replica's folder of keys. Where organisations set up a \
         cluster together, it is made when all replicas have run at the same time once, and the \
         program starts then. If the file was lost, the others' shares make it again.",
    ),
    (
        "agreed-files",
        "What gives the service's program agreed time and randomness cannot be written into the \
         program's folder. The message names the file and the reason.",
    ),
    (
        "copy-unreachable",
        "The instance of the service beside this replica takes no connection. Start it. Nothing \
         was sent to it; if it had executed requests before, what it holds is unknown.",
    ),
    (
        "copy-timed-out",
        "The instance of the service beside this replica gave no whole answer within \
         `copy.call_timeout_ms`. The request is not sent again, since it may have been executed; \
         what the instance holds is unknown.",
    ),
    (
        "copy-broke-off",
        "The instance of the service beside this replica ended the connection before its answer \
         was whole. The request is not sent again, since it may have been executed; what the \
         instance holds is unknown.",
    ),
    (
        "copy-garbage",
        "The instance of the service beside this replica answered with something that is not \
         HTTP/1.1: most likely another program listens there.",
    ),
    (
        "copy-replaced",
        "The instance of the service that this replica used was started anew: another process \
         listens in its place, and what the first one held is gone unless it kept it on a disk. It \
         is restored, or fenced, as the configuration says (`copy.restore`).",
    ),
    (
        "copy-unknown",
        "The replica was started again, and its instance of the service may have executed requests \
         that nobody here remembers: with `restore = \"replay\"` it is reset and executes all of \
         them again, with `restore = \"snapshot\"` those since its state was saved, else it is \
         fenced.",
    ),
    (
        "copy-differs",
        "A replica's instance of the service gave another answer than f+1 instances agreed on. \
         That proves no lie: a program whose answers depend on its clock, on chance, on hash seeds \
         or on threads does the same. If it is this replica's own, it is restored or fenced.",
    ),
    (
        "replay-differs",
        "The replica's instance replayed the log and answered a request differently, so its state \
         may lack a write and it does not serve. The replica tries again with longer waits, up to \
         `start_timeout_ms`, and then stops. `quorate status` names the entry, and \
         data/differences.txt shows both answers. If the program or its environment changed, undo \
         that and restart the replica. If the difference is harmless, a quorum of operators runs \
         `quorate accept-difference`. As a 502 it replaces `copies-silent`, and has no proof.",
    ),
    (
        "difference-malformed",
        "The acceptance names no entry of this replica's log, an unknown part of an answer, or an \
         invalid method or path. `quorate status` prints the command to run.",
    ),
    (
        "difference-none",
        "No instance of the cluster has a replay that differs from the log. Nothing was accepted.",
    ),
    (
        "difference-no-instance",
        "The service runs inside the replicas. Only instances of an HTTP program replay the log.",
    ),
    (
        "difference-needs-upgrade",
        "More than f replicas run an earlier release. Their instances would execute the acceptance \
         as a request, so it was not ordered. Upgrade them first.",
    ),
    (
        "difference-not-signed",
        "Only the holder of a replica's keys may accept a difference for it. Run \
         `quorate accept-difference` with that replica's --config.",
    ),
    (
        "difference-unanswered",
        "Too few replicas answered, or the acceptance was not ordered in time. It is safe to run \
         `quorate accept-difference` again.",
    ),
    ("copy-silent", "A replica's instance of the service gave no answer where one was agreed on."),
    (
        "copy-fenced",
        "It is not known what this replica's instance of the service holds, and the configuration \
         says no way to restore it (`restore = \"fence\"`, the default). The replica goes on \
         ordering and recording what the others' instances answer, and reports no answers of its \
         own, until it has `restore = \"replay\"` with `reset_url` or `reset_command`. An instance \
         that the replica runs itself (`--run`) is restored without any of that.",
    ),
    (
        "copy-reset-failed",
        "`copy.reset_url` was not answered 2xx, or `copy.reset_command` ended without success, \
         within 30 s. It is tried again, after pauses of up to 30 s.",
    ),
    (
        "copy-load-failed",
        "`copy.load_url` did not answer the PUT of the instance's saved state with 2xx within 30 \
         s. It is tried again, after pauses of up to 30 s; a state that the instance refuses, or \
         that three attempts did not bring in step, is thrown away.",
    ),
    (
        "copy-snapshot-failed",
        "The instance's state was not saved: `copy.save_url` did not answer a GET with 200 and at \
         most `copy.snapshot_bytes_max` bytes within 10 s, or the disk did not take it. The \
         snapshot before stays, and saving is tried again later.",
    ),
    (
        "copy-snapshot-unusable",
        "The instance's snapshot was damaged on the disk or refused by the instance, or with it \
         the instance did not answer the log's requests as was agreed. It was thrown away: the \
         instance is reset and executes all requests again where a reset is configured, else it is \
         fenced.",
    ),
    (
        "copy-busy",
        "The instance of the service beside this replica lags by more slots than wait for it. It \
         executes them from the log.",
    ),
    (
        "copy-request-unwritable",
        "The request was ordered, but holds bytes that HTTP/1.1 cannot carry to the instances of \
         the service, so that none of them saw it.",
    ),
    ("key-not-listed", "The private keys are not those whose public halves the members list."),
    ("key-unusable", "The TLS key cannot be used."),
    (
        "tls-unreadable",
        "The gateway's certificate or its key cannot be read. While the replica runs, the \
         certificate that it has stays in use.",
    ),
    (
        "tls-malformed",
        "The gateway's certificate or its key is not PEM, or does not hold what it should. While \
         the replica runs, the certificate that it has stays in use.",
    ),
    (
        "tls-unusable",
        "The gateway's certificate and key are not made for each other, or are of a kind that \
         cannot be used. During a renewal that replaces one file after the other this is said \
         once, and passes; while the replica runs, the certificate that it has stays in use.",
    ),
    ("port-in-use", "Another process listens on the port. Stop it, or choose another port."),
    (
        "listen",
        "The system refuses to listen on the address; most likely it is none of this machine's.",
    ),
    ("runtime", "The system gave no thread, event loop or signal handler."),
    (
        "halted",
        "The replica met what cannot be masked, such as a result of its own that differs from the \
         quorum's, and stopped rather than give a wrong answer (promise P8). The others go on.",
    ),
    ("panic", "An invariant of the program is broken. Keep the log and report it."),
    ("log-gap", "The log of entries does not end where the replica goes on."),
    (
        "config-data-moved",
        "`data` in quorate.toml was changed, and the new path does not lead to the replica's data. \
         Nothing was written. Correct the setting, or move the folder there. If the disk was \
         lost, rename the old folder if it exists, and create the new one empty.",
    ),
    (
        "config-data-differs",
        "The data is intact, but was written under other settings than quorate.toml has now, such \
         as another `service` or `engine`. Put the setting back. Do not remove the data.",
    ),
    ("disk-lost", "The vote log is gone. The replica neither votes nor leads before it rejoined."),
    (
        "log-needed",
        "`[log]` in the configuration limits how long requests and answers are kept, and they are \
         still needed: the service runs outside, and a fresh instance of it executes the log from \
         its beginning. Nothing is pruned. `quorate archive` writes them to files all the same. A \
         program that keeps its state in files alone can have checkpoints in their place \
         (`checkpoint_entries` in `[copy]`). Where it has, and this is said all the same, the \
         files that it writes differ from replica to replica: by times, ids or ports that are not \
         the agreed ones.",
    ),
    (
        "state-missing",
        "This replica's instance of the service needs requests that were pruned from the log, as \
         after a lost disk. The replica fetches a checkpoint from the others, f + 1 of which must \
         hold the same one; this takes some seconds after they are reached.",
    ),
    (
        "state-forged",
        "A replica named one state of the service's instance and sent another. It is not used, \
         and another replica is asked.",
    ),
    ("state-malformed", "A replica sent something else than a word about its checkpoints."),
    (
        "log-not-freed",
        "The file system under the data folder cannot give back room within a file (`fallocate` \
         with `FALLOC_FL_PUNCH_HOLE`), so pruning the log frees nothing. ext4, XFS, Btrfs and \
         tmpfs can.",
    ),
    (
        "archive-failed",
        "What is to be pruned from the log could not be written to the archive (`archive` in \
         `[log]`): its disk is full, missing or broken. Nothing is pruned before it is archived; \
         the replica goes on, and tries again. Make room there.",
    ),
    ("log-unreadable", "The log of entries cannot be read here. Ask another replica."),
    ("forged", "A peer delivered a message with a wrong signature."),
    ("link-refused", "A peer could not be reached, or did not hold the key that is pinned for it."),
    (
        "link-stranger",
        "Somebody without a member's key, or of another chain, dialled a replica, or held a \
         handshake open. Told once a second at most, with the number of those left out; the bounds \
         are 64 handshakes at a time, 16 of one address.",
    ),
    (
        "link-policy-differs",
        "A member of this very chain was made for another policy: its `name`, `members` or rules \
         about answers in `[copy]` are not this replica's. The two would sign different logs from \
         entry 0 on, so neither hears the other. Compare what `quorate policy show` says at both, \
         and make the one that is wrong anew from the cluster's `quorate.toml` and `policy.txt`.",
    ),
    (
        "link-broken",
        "A link of a peer was ended: it broke, or the peer sent what no replica sends.",
    ),
    ("link-accept", "A link could not be accepted, most likely for want of descriptors."),
    (
        "descriptors-few",
        "The system allows the process fewer open files than `limits.connections_max` and the \
         replica itself need. The replica keeps what it needs and takes fewer clients; others get \
         503. Raise the limit (`LimitNOFILE=` in a systemd unit, `ulimit -Hn` in a shell) to \
         `connections_max` and a few hundred more, or lower `connections_max`.",
    ),
    (
        "link-key-twice",
        "A peer's links are replaced over and over while they are alive, as two processes with that \
         peer's keys do it: a copied folder was started, perhaps on another host. Its votes can \
         contradict each other, which convicts it. Tell its operator to stop one of the two.",
    ),
    ("dev-running", "Another `quorate dev` runs in that folder."),
    (
        "dev-other-settings",
        "`quorate dev --dir` resumes a cluster with the settings it was made with.",
    ),
    ("dev-no-quorum", "Too few replicas of the local cluster could be started."),
    ("dev-spawn", "A replica's process could not be started."),
    ("dev-wait", "A replica's process was lost."),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_lowercase_words_and_unique() {
        let mut seen = std::collections::BTreeSet::new();
        for (code, text) in EXPLANATIONS {
            assert!(seen.insert(code), "{code} twice");
            assert!(code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'), "{code}");
            assert!(text.ends_with('.'), "{code}");
        }
    }
}

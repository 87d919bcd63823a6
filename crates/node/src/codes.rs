//! Explains the error codes of a replica, its configuration and its instance for `quorate explain`.

/// Builds a slice of `(code, explanation)` pairs.
macro_rules! table {
    ($($code:literal: $explanation:literal;)*) => { &[$(($code, $explanation)),*] };
}

/// Each code with its explanation: what happened, and what to do about it.
pub const EXPLANATIONS: &[(&str, &str)] = table! {
    "config-unreadable":
        "The configuration file does not exist, is not readable, or is not UTF-8 text.";
    "config-syntax":
        "The configuration is not TOML, or a key is missing, unknown or of the wrong type. The \
         message shows the line. `quorate explain --keys` lists every key.";
    "config-value": "A key of the configuration has a value that it does not accept.";
    "config-out-of-bounds": "A number in the configuration is outside its allowed range.";
    "config-duplicate-id": "Two members have the same id. Ids count from 0.";
    "config-missing-id": "The members' ids have a gap. Number the members from 0, without gaps.";
    "config-duplicate-name": "Two members have the same cosigner name. Each needs its own.";
    "config-duplicate-address": "Two members or two listeners have the same address.";
    "config-duplicate-key":
        "A public key appears twice. Each replica has four keys with one purpose each, so that one \
         leak does not expose all of them. `quorate init` creates them.";
    "config-not-a-member": "`replica` is not the id of any member in the configuration.";
    "config-no-quorum":
        "The number of members is not supported. To survive a fault, a cluster needs at least 4 \
         replicas, or 3 under `ring` or with trusted counters (`hybster`, `dqhybster`). The \
         maximum is 1024. docs/modes/README.md explains what those engines trust.";
    "config-groups":
        "The groups are invalid, or do not suit another setting; the message says which. Groups \
         need `pbft`, `dqpbft`, their linear variants or `ring`, no layer 2, and a rule for \
         tenants (`--by`). Their \
         names must give every tenant one owner, as g0 and g1 do, or g0, g10 and g11. \
         docs/modes/groups.md explains them.";
    "config-sites":
        "The replicas do not form valid sites. The engine `steward` needs at least 3 sites of \
         equal size, with at least 4 replicas each, and has no layer 2. Each organisation names \
         its replica's site with `quorate member new --site NAME`, or as `site` in its member \
         file. Other engines have no sites. docs/modes/sites.md explains how to choose them.";
    "counter-start":
        "The trusted counter, a small process beside the replica, does not start or does not \
         answer. The message has the system's error. The counter is the same program as the \
         replica, and listens on `counter.sock` in the data folder. With `counter_socket` it runs \
         separately: start `quorate counter --socket PATH --replica-user USER` with the replica's \
         user.";
    "counter-lost":
        "This replica's trusted counter exited. The replica cannot vote without it, so it stopped \
         too. Restart the replica. The new counter has a new key, which counts as soon as all \
         replicas are connected. See docs/modes/trusted-counters.md.";
    "config-unknown-engine": "This build has no ordering engine of that name.";
    "config-unknown-service":
        "This program has no service of that name. A Rust service is part of its own program: use \
         that program instead of `quorate` for `start`, `dev`, `audit`, `snapshot` and `restore`. \
         The error lists the services that this program has.";
    "development-public":
        "Without --name, or with a NAME that ends in .localhost, `init` makes a development chain. \
         Its name is permanent, and every verdict says `development keys`. It publishes requests \
         and responses only while all its gateways are local. For production, create the chain \
         with --name HOST. To keep an existing one, set `development = false` in every member's \
         quorate.toml, and restart them one by one. If it ran 0.8.0 or earlier, replace the \
         secrets that requests have held.";
    "cors-star-ignored":
        "Up to 0.8.0, `init` wrote cors_origins = [\"*\"], which let every web page read from the \
         service and send it anything. That value now has no effect. List the origins of the \
         pages that may call the service, or write \"any\". The service's own pages need no entry, \
         so you can also delete the line.";
    "config-not-for-development":
        "`development = true` allows fault injection, and may publish all exchanges. It needs a \
         NAME that ends in .localhost, so that nobody mistakes such a cluster for a real one.";
    "config-policy":
        "The members' public keys do not form a valid policy. Most likely one is weak.";
    "config-policy-differs":
        "The configuration produces a different policy than the replica was created for. `policy` \
         names the original, whose hash is entry 0 of the log. It fixes the name, the members, the \
         keys and the response rules in `[copy]`. Undo the change.";
    "config-answers-differ":
        "The response rules in `[copy]` (canonical_json, volatile_fields, request_fields, \
         response_fields) differ from the policy. All members share these rules, and clients pin \
         them with the policy, so one member cannot change them. Copy the policy's values from the \
         message into `[copy]`. For other rules, create a new cluster with the options of `quorate \
         init`.";
    "policy-answers":
        "A line of the policy that begins with `# quorate-answers/` is unknown to this build, \
         appears twice, or names a header that it cannot apply to. docs/reference/proof.md lists \
         the valid lines.";
    "policy-rules":
        "The policy names the rules of its chain (`# quorate-rules/N`) twice, or this build does \
         not know them. For unknown rules, install a newer release of quorate.";
    "init-exists": "`quorate init` never overwrites. Choose another folder, or move the old one.";
    "init-ports":
        "With this many replicas, the ports overlap or exceed 65535. The ranges for gateways, \
         operations and links are 100 apart.";
    "first-start":
        "The members of this cluster created their files separately, so a replica cannot \
         distinguish its first start from a lost disk. It votes only after all other replicas have \
         confirmed that they are starting for the first time too. Start the replicas that the \
         message names, and check that their addresses are reachable. Later starts do not need the \
         other replicas.";
    "keys-not-noted":
        "The replica cannot write `keys/voted.txt`. That file records that the keys have voted, so \
         that they are never treated as new, even if all replicas lose their data at once. \
         Everything else works. Make the folder writable for the replica when you can.";
    "member-file":
        "A member file cannot be read, or has an invalid value. Ask its owner for another copy of \
         the `member.toml` that `quorate member new` wrote. It may be saved again as text, but not \
         edited.";
    "member-clock":
        "A member file's creation time is in the future on this machine. The chain begins at that \
         time, so no request could be ordered before it. Set the clocks of both machines (NTP).";
    "member-not-listed":
        "`quorate init --member` identifies this member by the keys in DIR/keys, and none of the \
         given files has these keys. Add this folder's own member.toml to them.";
    "member-used":
        "These keys already serve a cluster with other members or settings; `keys/cluster.txt` \
         says which. Keys that voted in one cluster must not vote in another. To repair that \
         cluster, run the same command as before. If the first command had a mistake and the \
         replica never voted, move away the files that the message lists, and run the corrected \
         command; the other members change nothing. Otherwise every member runs `quorate member \
         new` in a new folder.";
    "config-genesis-differs":
        "`genesis_ms` is not the time at which the log in the data folder begins. All members \
         share that time, and it never changes. Restore the previous value.";
    "link-settings-differ":
        "A setting that must be equal at all members differs at another member. The message names \
         it. The two do not link, because they would execute or count differently. Restore the \
         value that the other members use, and restart that replica or sequencer.";
    "link-pace-differs":
        "A setting that only affects speed differs at another member. The two replicas still work \
         together. Make the values equal when you can.";
    "init-hosts": "Give `--host` once for all replicas, or once for each of them.";
    "backup-uncertified":
        "The log has no certified head yet, so there is nothing to back up. Try again after the \
         first request has been answered.";
    "backup-not-certified":
        "The data to back up or restore does not match what a quorum of this cluster certified. \
         Take a new backup, from another replica if necessary.";
    "restore-exists":
        "`quorate restore` never overwrites. If the data folder is damaged, move it away first. A \
         replica or sequencer with an intact data folder needs no backup. With --keep-votes, the \
         backup must continue the log.";
    "init-one-copy":
        "Each replica needs its own instance of an external service, but all replicas were given \
         the same one. Write {i} for the replica's number, for example `--service \
         'http://127.0.0.1:900{i}'`.";
    "link-no-bbr":
        "Replicas ask for the congestion control BBR on their links, because the usual CUBIC \
         leaves a long or lossy link idle. This kernel lacks BBR, or reserves it for root. Between \
         distant members, large requests may then time out. Load the module `tcp_bbr`, add `bbr` \
         to the sysctl net.ipv4.tcp_allowed_congestion_control, and restart the replica.";
    "deploy-missing":
        "The replicas agreed on a new version of the service's program, but this replica or \
         sequencer lacks it, so its instance answers nothing. With `share_versions = \"both\"` in \
         [copy], a replica fetches it, and its status shows the progress or the obstacle. \
         Otherwise repeat the others' `quorate deploy` at this member, with the same --image, or \
         the same --run and --files. Add the --env-file or the --root that it has inherited. \
         Until then, a replica refuses to vote for any other version, unless f + 1 other members \
         have accepted that, or you pass --unchecked.";
    "deploy-same-version":
        "The service already runs this version: the command line and the files are the same. A \
         version covers each file's name, contents and executable bit. It excludes .git, linked \
         folders and Python's virtual environments, and a deployment never replaces its copies of \
         those. To deploy new ones, change another file too.";
    "deploy-too-early":
        "What a version does at its start, such as a migration, is kept only once it has executed \
         a request. So before a replica votes for the next version, it orders one HEAD request. \
         The instances have not answered that, although this one is not known to be broken: it may \
         still be migrating. Repeat the command once `quorate status` shows it in step. If the \
         program fails at every HEAD, send it any other write first. Going back to the version \
         that served last never waits. --unchecked votes anyway, and gives that start up.";
    "deploy-discards-votes":
        "Here `deploy --again` deploys a copy of the running version, and every deployment ends the \
         acceptances of other versions. That is so before edition 4, without a checkpoint \
         interval, with layer 2, and if the first operator's instance does not serve. Finish the \
         other deployment first, which is a checkpoint too, or repeat it afterwards.";
    "deploy-drops-start":
        "The running version has executed no request, and this deployment orders none: it goes \
         back, the running version does not start, or you have passed --unchecked. So the next \
         version finds the files as they were before that start, without its migrations. That is \
         how a bad migration is undone. Any request that is ordered before a quorum has accepted \
         the next version keeps the start instead, also one that a replica orders.";
    "deploy-outdated":
        "The cluster decided on another version while this one was being accepted, the files \
         changed meanwhile, or a later command of this member has replaced it. Run the command \
         again if you still want it.";
    "outbox-malformed":
        "A server could route this path to the service's outbox, which only replicas may use. \
         Use another path, without dot segments.";
    "outbox-unsupported":
        "An outbox works neither with layer 2, rules 1 or the session tier, nor in an ordering \
         group. A group that has one cannot split.";
    "outbox-call-invalid":
        "The service lists a call that replicas may not send. It stays unsent, and takes one of \
         its destination's positions in the list. Let the service delete it, or add its \
         destination. See docs/tasks/outside-calls.md.";
    "outbox-call-failed":
        "A call got no final response. Replicas take turns to send it again, with pauses of up to \
         10 minutes. Check the receiver, and `[outbox]` in this replica's configuration.";
    "outbox-service-failed":
        "The service did not answer a poll or a result as docs/tasks/outside-calls.md requires. \
         Replicas try again. Exempt the outbox's routes from logins and CSRF checks.";
    "deploy-malformed":
        "The request is not a valid program version, or not a valid acceptance of one. Use \
         `quorate deploy`, which creates both.";
    "deploy-unanswered":
        "Too few replicas answered, the acceptance was not ordered in time, or the new version is \
         slow to start. `quorate status` shows the progress. It is safe to run the same command \
         again.";
    "deploy-no-program":
        "`quorate deploy` works only for a program that the replicas run themselves (`--run` of \
         `quorate dev` and `quorate init`), and only on chains whose policy says `# \
         quorate-rules/2`.";
    "deploy-not-signed":
        "Only the holder of a replica's or a sequencer's keys may give it a new version of the \
         program. Run `quorate deploy --config quorate.toml` as a user who may read them.";
    "deploy-config":
        "One command deploys to all replicas only in a development cluster. If each organisation \
         runs its own replica or sequencer, each deploys there with `--config quorate.toml`. A \
         sequencer with a sequencer.toml gets its versions from the replica in `program_of`.";
    "cometbft-missing":
        "The engine `cometbft` needs the program of that name beside each replica. If Go is \
         installed, run `go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.27`. Otherwise \
         give its path with `quorate dev --cometbft PROGRAM`, or in the variable QUORATE_COMETBFT \
         for `quorate start`.";
    "cometbft-broken":
        "The CometBFT program does not run, or does not print its version. It may be a different \
         program, or built for another kind of machine.";
    "cometbft-version":
        "Replicas need CometBFT 0.38.27 or a newer 0.38, which speaks ABCI 2.0. The message has \
         the command that installs it. 0.38.27 prints `0.38.26`, so the replica reads Go's build \
         information: give the path of the program itself, not of a wrapper script.";
    "cometbft-folder":
        "The replica cannot create or write `data/cometbft`, or CometBFT has no valid port. It \
         listens on the port 100 above that of `listen.replica`.";
    "cometbft-ended":
        "This replica's CometBFT exited. The message has its last lines, and \
         `data/cometbft/cometbft.log` has more. The replica restarts it after pauses of up to 30 \
         s. Meanwhile other replicas submit this one's requests for ordering.";
    "cometbft-hangs":
        "This replica's CometBFT did not answer, or got no block although the others are ahead, so \
         it was restarted. If this happens again, check the machine's load and disk, and that the \
         members reach each other's CometBFT port.";
    "cometbft-behind":
        "The others have pruned blocks that this replica's CometBFT lacks. It rejoins by itself at \
         a recent block. A larger `log.keep_blocks` at the others makes this rarer.";
    "cometbft-damaged":
        "CometBFT cannot start from its stores in `data/cometbft/data`. The replica removes them \
         and rejoins as soon as f + 1 other CometBFTs run. Check the disk.";
    "cometbft-refuses":
        "CometBFT refused a batch of requests, because it is starting or its pool is full. The \
         replica resubmits the batch until it is ordered.";
    "cometbft-junk":
        "A CometBFT block has transactions that are not requests, or have an invalid signature. \
         All replicas skip them. Only a member can have sent them: find out which one runs \
         different software.";
    "cometbft-connection":
        "A connection between the replica and its CometBFT broke. Usually CometBFT was stopped in \
         the middle of a message. The replica restarts it.";
    "cometbft-stranger":
        "A process other than the replica's own CometBFT connected to the socket that delivers \
         ordered blocks, and was refused. Find that process: nothing else should run as the \
         replica's user.";
    "program-starting": "The replica is starting its service instance. Try again in a moment.";
    "program-start":
        "The system could not start the service's program (`run` in `[copy]`, or `--run`). The \
         message has the reason.";
    "program-mechanism-missing":
        "The program's version runs with a mechanism (`--agree`) that this kernel, container or \
         service manager forbids. Without it the instance would answer differently, so it does \
         not start. The message names the remedy. Or create the chain with fewer mechanisms, as \
         in `--agree trace` or `--agree none`. From edition 5 on, `namespaces` also needs \
         network namespaces, a writable /proc/sys/net, and the modules `veth` and `bridge`.";
    "read-route-writes":
        "A request to one of `read_routes` changed the program's later answers, for example by \
         counting visits or drawing from a random generator. The log is not affected, but this \
         replica answers no reads without ordering until it restarts. Find the route with \
         `quorate doctor determinism --read-route ..`, and remove it.";
    "program-ended":
        "The service's program exited, or its machine killed one of its processes, as when memory \
         runs out. The message has its last lines, and `data/program/output.log` in the replica's \
         folder has more. The replica restarts it after pauses of up to 30 s, and replays the \
         log's requests. The program must run in the foreground, and finds its files in a copy of \
         the folder that `--files` names. If it misses a file outside that folder, the sandbox \
         hides it: add the path to `open` in `[copy]`, or to the variable QUORATE_PROGRAM_OPEN \
         (docs/reference/sandbox.md).";
    "program-not-listening":
        "The service's program runs, but did not listen on its port within \
         `copy.start_timeout_ms`. Write `{port}` where its command line takes the port, or have it \
         read the variable PORT. The wall clock stands during a start, so a start must not wait \
         for it with sleeps of less than 100 ms.";
    "program-not-ready":
        "The service's program listens, but has not printed the text of `copy.ready_output` within \
         `copy.start_timeout_ms`. Compare that text with its output, letter case included. If a \
         new version prints another text, run `quorate deploy` with `--ready-output`.";
    "program-files":
        "The folder of the service's program (`files` in `[copy]`, or `--files`) cannot be created \
         or copied. The message has the reason.";
    "program-files-too-large":
        "Without `--files`, the program gets a copy of the current folder, which is so large that \
         this may be a mistake. Name the program's folder with `--files`; then only the disk \
         limits it. node_modules, .git and Python's virtual environments count as one file each.";
    "program-busy":
        "An earlier program still runs in this replica's data folder. Stop it, or wait: the \
         replica tries again.";
    "program-not-saved":
        "At a checkpoint or deployment, the program may not have saved its state. It had ended \
         before, a process ended with an error during the stop, or it did not exit within \
         `save_timeout_ms` and was killed. Its files are discarded: it replays from its last good \
         state and tries again, after a kill with twice the time. If that never helps, `quorate \
         status` shows the setting `keep_killed`, which keeps the files and loses what it had not \
         saved. Before edition 3, the files of a version that has never exited without an error \
         are kept. A version without folder preservation gets 5 s, and its files are always kept.";
    "layer2-unconfirmed":
        "The replicas' instances confirmed none of this sequencer's last answers, so it is not \
         ready, and yields to its standby. Either its program or its files differ from theirs, or \
         all those requests had answers that are not deterministic. Compare the versions in \
         `quorate status`, and run `quorate doctor determinism`.";
    "checkpoints-differ":
        "At a checkpoint or deployment, the program's files differed from those of a correct \
         replica. It still serves. If only this replica warns, its data may be wrong: compare \
         data/versions/kept-ENTRY with a peer's. Unless f + 1 replicas agree, no log is pruned, \
         and nobody can fetch that state. The usual causes are log files, which belong on standard \
         output or in TMPDIR; different versions of SQLite; and `chmod` without `namespaces`. \
         `quorate doctor determinism` names files that differ on one machine.";
    "program-system-changed":
        "Files of this machine that the program uses have changed since its last checkpoint, \
         usually by an update. The replay may then store other values than before, even if its \
         responses match. Check that before you update another member: `quorate deploy --again` \
         compares all members' files. The warning ends at the next checkpoint or deployment. \
         data/versions/VERSION/system-changed lists the files. Only a version with `--root` is \
         safe from updates.";
    "program-root":
        "The archive cannot serve as a program's root. It must be one uncompressed tar file with \
         bin/sh, as `docker export` writes it, of at most 16 GiB and 500,000 entries. No entry may \
         have `..` in its path, or lie below a link. All members need the same bytes, so one \
         builds the file, and the others inspect it.";
    "program-image":
        "The file cannot serve as a container image. It must be what `docker save` or skopeo \
         writes, or an OCI folder, for Linux on this processor. It may be compressed with gzip or \
         zstd, and may expand to 16 GiB and 500,000 entries. No entry may have `..` in its path. \
         All members need the same image ID, in any of these forms.";
    "program-writes-outside-volumes":
        "Only an image's volumes are kept, and requests have changed files elsewhere. A rehearsal \
         then stops each switch that would lose them, unless they are a cache. If they are \
         data, deploy the image with --edition 6 --volume /PATH, which keeps them. With layer 2, \
         export them first, and import them again. A volume keeps its files when the image \
         changes, so it should hold no code. The operations listener and the log name the folder. \
         /tmp, /run, logs and folders named `cache` or `sessions` cause no warning.";
    "program-bundle":
        "The file with the settings and the mounted files of a Compose file's services is missing \
         or damaged. A member that shares versions fetches it again. Otherwise deploy the \
         version's Compose file, or its packed file, at this member.";
    "program-env-file":
        "The file of --env-file cannot be used, and the message names the line. Each line is \
         NAME=VALUE, which may follow `export`. Quotes around a value are removed, and ` #` begins \
         a comment outside them. Nothing is expanded. The variables may have 32 KiB in all, and \
         every member needs the same names and values.";
    "copy-slow":
        "A request took longer than `call_timeout_ms`, and all others waited for it. After three \
         times that, every instance would have been restored. Make the request faster, raise the \
         timeout, or name it in `read_routes` if it changes nothing.";
    "program-old-edition":
        "This version of the program has an edition before 6. A service that exits then stops the \
         whole program even under `settle` or `timers`, and an image's visitors come from a \
         private address. Before edition 5, every user of the machine can reach it and its \
         databases, each instance repeats its outside calls, clients can compute \
         Quorate-Seed, responses lose headers that are not ASCII, and no proxy header says that a \
         client is distant. Before edition 4, checkpoints can keep a save that was cut short, or \
         the files of a server that has crashed. Before edition 3, they also lose files named \
         *.pid, and can keep a failed save. Under editions 0 and 1, instances also finish a GET \
         that timed out, but replays skip it. If it changed anything, the program may never \
         restart. Under edition 0, Python and Node processes with the same command also draw the \
         same random values, unless they handle the request themselves. Upgrade all replicas and \
         sequencers. Then each operator runs `quorate deploy --edition 6` with the running \
         version's command line, and its files or image. Replace the secrets that came from \
         Quorate-Seed alone, and after edition 0 those that scripts drew.";
    "program-old-folder-rules":
        "This version of the program lacks folder preservation. So each checkpoint and deployment \
         revives shipped files that the program deleted, resets file times, and splits hard \
         links. Upgrade all replicas and sequencers. Then each operator runs `quorate deploy \
         --edition 6` with the command line and the files.";
    "program-server-crashed":
        "A process of the program that listened on a socket has ended with an error or a fault, and \
         the program went on. What that server held only in memory is lost. Under `settle` or \
         `timers`, such a crash ends its service, which starts again as `restart` says. Otherwise \
         it ends the whole program, which then replays, unless `keep_killed` names its version.";
    "program-service-ended":
        "One of the program's services has exited, and the others go on. As under Docker, it starts \
         again only as its `restart` says, and waits for up to a minute if it keeps exiting. Every \
         checkpoint and deployment starts it too. Read its output with `quorate logs`. If it keeps \
         exiting, deploy a corrected image, because requests wait during each restart. If it stays \
         ended, deploy the Compose file with `restart: always`.";
    "user-cookie-dropped":
        "Under `users`, a cookie comes back to the program only if no server could read another \
         one in it, which might be somebody else's session. So its value may have no quote inside, \
         and no comma or space beside a `=`. Before edition 6, it may have no comma or space at \
         all. Let the program percent-encode the value.";
    "program-kills-at-stop":
        "At a checkpoint or deployment, one of the program's processes has sent SIGKILL to another, \
         as a supervisor does after its own timeout. The victim may not have saved. Raise that \
         timeout, and keep it below `save_timeout_ms`.";
    "program-stops-slowly":
        "At a checkpoint or deployment, only the program's first process gets a signal, and its \
         orphans follow once it has ended. If it neither ends nor passes the signal on, the others \
         get SIGTERM after half of `save_timeout_ms`. In an image, a process that holds no data is \
         killed 3 s after the last one that does. Nothing is lost, but clients wait meanwhile.";
    "program-never-idle":
        "Under the mechanism `settle`, a request waits until all of the program's threads sleep, \
         for at most three times `copy.call_timeout_ms`. A start waits until `--start-time` is \
         over. One such wait timed out. Requests do not wait again until the program has rested, \
         so its background work can make instances differ meanwhile. Split a long job, stop a \
         thread that spins, or raise that limit.";
    "program-stalled":
        "Under the mechanism `settle`, requests and timers wait until all of the program's threads \
         sleep. For three times `copy.call_timeout_ms`, one thread has neither slept nor used a \
         processor, as when it waits for a disk that hangs. Check the disk, and restart the \
         replica. If each replay stalls again, `quorate deploy --again` restarts the program from \
         its files.";
    "program-keeps-failing":
        "The program has crashed or hung at each of its last requests. It may have used something \
         up, such as a pool of connections or its heap, and each restore replays the requests \
         that did so. With `--checkpoint-entries`, the members rehearse a checkpoint, and restart \
         it from its files. If that would lose data, they hold it: see `checkpoint-held`. Without \
         checkpoints, a quorum of operators runs `quorate deploy --again`. The next answered \
         request ends this problem.";
    "program-long-poll":
        "Under the mechanism `timers`, requests run one at a time, and even a read moves the \
         program's clock. One of them timed out while all threads slept, as a long poll or an \
         event stream does. Each such request delays everybody, and restores the instance. Block \
         those routes at the front end. If the program only sleeps for long, raise \
         `copy.call_timeout_ms`.";
    "program-ended-by-timer":
        "Under the mechanism `timers`, the program has ended while one of its timers ran. That \
         timer is due again after each restore, and at the stop for a deployment. The program's \
         output shows the fault. From edition 6 on, an image or a Compose file's service starts \
         again instead, so deploy those with `--edition 6`. Otherwise name this version in \
         `copy.keep_killed`, so that its files are kept as the timer leaves them, and deploy a \
         version without the fault.";
    "timers-wait":
        "A restart fires all timers since the last checkpoint or deployment again. Once they have \
         taken five minutes, a replica no longer runs them while nobody visits, so a job at night \
         waits for the next request. A checkpoint ends this. If the program keeps all its state \
         in files, use `--checkpoint-entries N` with `quorate deploy`. With an interval, the \
         status says why the checkpoint is held.";
    "mail-no-relay":
        "The program has --mail, and this member has no mail server to hand that to. Members take \
         turns of 45 s, so each one without a relay delays some mail. Set `relay` under [mail] in \
         quorate.toml, and restart the replica. See docs/tasks/mail.md.";
    "mail-relay":
        "This member's relay cannot be reached, or has refused the login or a mail. `quorate \
         status` shows its last reply. The next member tries after 45 s. This one leaves a relay \
         that takes no mail alone for 5 s to ten minutes, and a refused mail for a minute to six \
         hours. It gives up an unknown recipient, and a mail that is too large. For a relay with \
         a certificate of its own, name that file in `mail.cacert`.";
    "mail-waits":
        "No member's relay has accepted a mail. `quorate status` shows each operator its own \
         relay's last reply. A mail is deleted after five days, or after `log.erase_after_days` if \
         that is sooner. The program never learns of that.";
    "mail-tls":
        "The program has tried TLS with the address of --mail, where Quorate itself answers. That \
         connection never leaves the instance, and has no certificate. Turn TLS and STARTTLS off \
         in the program's settings. Each member uses TLS with its own relay.";
    "export-failed":
        "`quorate export` replays this member's log from its last checkpoint, and gives no result \
         unless every response matches and the program saves. Try another member. Otherwise stop \
         the replica, and follow \"Rescue the data\" in docs/repair/program.md.";
    "program-memory":
        "Members use different amounts of memory, so `mem_limit` makes no allocation fail. A \
         request that passes it, and has itself added over a quarter of it, counts as a crash. Any \
         other excess only gives this warning. Each machine needs twice the sum of all limits, \
         because a rehearsal runs a second instance.";
    "program-many-folders":
        "A replica gives written files the agreed time in at most 8,192 folders. In any other, such \
         a file always shows the time of the present request, so it never expires. An image under \
         edition 6 has no such limit.";
    "program-go-unedited":
        "The mechanism `go` edits only executables of Go 1.22 to 1.27 whose runtime has the usual \
         machine code. Another one runs unchanged, so the order of its maps differs between \
         instances, and its expiry checks can differ in a replay. Build it with one of those \
         versions, and without -pgo or -gcflags.";
    "program-outside-call":
        "The program tried to call another service, or looked up its name. With `namespaces` and \
         edition 5, that fails at once: switch the call off, add the server with --with, or move \
         the call to an outbox. `localhost` is then the calling image, so use the other's name. \
         Otherwise every instance makes the call, and makes it again in each replay and audit. So \
         a payment is repeated, and a response that has changed stops the replay. Raise the \
         edition, or add `offline` to --agree. The warning stays until another version is \
         deployed.";
    "program-port-closed":
        "A further image has not opened all the TCP ports that it exposes, or only on its \
         loopback. Each start then waits until the instance has rested for 45 s. Name the ports \
         that the program needs, as in `--service-port db=5433`. Other images reach only a server \
         that listens on 0.0.0.0.";
    "deploy-untested":
        "This replica could not rehearse the switch on a copy of the data, so it has cast no vote. \
         The message names the cause, such as a full disk, or a systemd unit without `net` in \
         RestrictNamespaces=. Fix that, and repeat the command. Or repeat it once more than f \
         other members have voted, because one of them has then tested it. A rehearsal has no \
         network, so a program that cannot start without another server needs --discard /, which \
         skips the rehearsal.";
    "deploy-drops-data":
        "If the message names a request, the replica has rehearsed the switch on a copy of the \
         data. That request then lacked what clients wrote, or its user could not log in again. \
         The program may keep that in memory, or the new version may look elsewhere. \
         --discard ROUTE gives up the data of a route, and --discard / skips the rehearsal. \
         If the message names files, the new version would not see them. Give those outside an \
         image's volumes up without the first slash, as in --discard srv/uploads. \
         An image sees only its volumes, and the volume /data is the folder `data` of the \
         program's working folder. So before a program moves to an image, deploy one version whose \
         command moves its data there, as in `--run '[ -d data ] || { mkdir data; mv shop.db* \
         data; }; ..'`. Paths that begin with ~/ are in the program's HOME. A deployment also \
         removes or replaces each shipped file that the program has not changed. That is refused \
         for a file beside which the program has written, such as NAME-wal or NAME.wal, and for a \
         folder in which it has. Ship those files unchanged in the new version. --discard PATH \
         gives data up in both cases. What the program has written stays even then, so give a new \
         database another name. To avoid this, ship initial data in a folder `seed`, and let the \
         start command copy it if its target is missing.";
    "deploy-not-starting":
        "The replica has started the new version with a copy of the data, and it has ended, has \
         not listened in time, or kept answering 503. The running version goes on. Correct the \
         command, the image or the variables, and deploy again. If only the rehearsal fails, for \
         example because it has no network, pass --discard /.";
    "program-stranded-files":
        "An earlier version has written files that no volume of the running image covers. The \
         image does not see them, so it may have started with an empty database. Checkpoints and \
         backups still keep them, and no erasure reaches them. The operations listener names them. \
         They are in /quorate/work, or in /quorate/home if they begin with ~/. Deploy one version \
         that moves them into a volume, or deletes them, and let it execute a request. If the \
         image has no shell for that, use --root none with the old --files. A move must not \
         overwrite what the image has stored since.";
    "program-no-files":
        "`dev`, `doctor` and a deployment to a local cluster take the program's files from the \
         current folder. `init` and `deploy --config` take them only from --files. Without it, the \
         version has no files, so its command line can use only installed programs and those of \
         its root.";
    "program-workers":
        "Several processes of the program take requests, and the doctor saw responses that differ, \
         or that change after a restart. Each instance lets another worker take a request, so what \
         one keeps in memory is missing at the next. Run one worker, or keep that state in files.";
    "program-reachable":
        "The instance listens beyond the loopback, so other machines can read its data, and write \
         to it past the log. Later proofs would cover such a write. The mechanism `trace` prevents \
         that for TCP, and for UDP on the ports that --own-port names. Otherwise let the program \
         listen on 127.0.0.1, or close its ports with a firewall; {port} is an ephemeral one. Then \
         execute the log with `quorate audit --config`. Gateways never show this warning.";
    "program-unconfined":
        "This system cannot keep the service's program from reading the replica's private keys. \
         That needs Linux 5.13 or later with Landlock, and a system call filter that allows \
         Landlock, as in the example unit for systemd. In development, with a NAME that ends in \
         .localhost, the program runs anyway. Otherwise run the instance as another user or on \
         another machine, and set `service = \"http://HOST:PORT\"`.";
    "sandbox-gap":
        "This system cannot enforce a part of the program's sandbox, or only by restricting the \
         program further. `quorate status` lists these parts. Most need a newer Linux, or user \
         namespaces, which containers and some distributions forbid (docs/reference/sandbox.md).";
    "share-differs":
        "A replica sent a share of the common secret that does not match its hash in the \
         configuration (`share` in `[[members]]`). It is asked again. Its operator should check \
         `share.key`, which was created together with the replica's keys.";
    "agreed-secret":
        "The service instances derive equal random values from a secret that all replicas share: \
         `common.key` in the folder of the keys. If organisations set up a cluster together, the \
         secret is created once all replicas run at the same time, and the program starts then. A \
         lost file is rebuilt from the other replicas' shares. A sequencer gets only the \
         derived `program.key`, from f + 1 replicas.";
    "agreed-files":
        "The files that give the service's program agreed time and randomness cannot be written \
         into its folder. The message names the file and the reason.";
    "copy-unreachable":
        "This replica's service instance accepts no connection. Start it. Nothing was sent to it, \
         but if it had executed requests before, its state is unknown.";
    "copy-timed-out":
        "This replica's service instance sent no complete response within `copy.call_timeout_ms`. \
         The request is not sent again, because it may have been executed. The instance's state is \
         unknown.";
    "copy-broke-off":
        "This replica's service instance closed the connection before its response was complete. \
         The request is not sent again, because it may have been executed. The instance's state is \
         unknown.";
    "copy-garbage":
        "This replica's service instance sent a response that is not HTTP/1.1. Most likely another \
         program listens on its port.";
    "copy-replaced":
        "This replica's service instance was restarted: another process now listens on its port, \
         and any state that was not on disk is lost. The replica restores or fences the instance, \
         as `copy.restore` says.";
    "copy-unknown":
        "The replica restarted, and its service instance may have executed requests that the \
         replica has no record of. A program that the replica runs is restored by itself, so wait. \
         With --service URL and `restore = \"replay\"`, the instance is reset and replays all \
         requests. With `restore = \"snapshot\"` it replays those since its last saved state. \
         Otherwise it is fenced.";
    "copy-differs":
        "A replica's service instance gave a different response than f+1 instances agreed on. That \
         does not prove that the replica is Byzantine: a program that depends on its clock, \
         randomness, hash seeds or threads does the same. If the instance is this replica's own, \
         it is restored or fenced, and data/outvoted.txt has the details.";
    "replay-differs":
        "The replica's instance replayed the log and answered a request differently, so its state \
         may lack a write and it does not serve. The replica tries again with longer waits, up to \
         `start_timeout_ms`, and then stops. `quorate status` names the entry, and \
         data/differences.txt has the details. If the program or its environment changed, undo \
         that and restart the replica. If the difference is harmless, a quorum of operators runs \
         `quorate accept-difference`. As a 502 it replaces `copies-silent`, and has no proof.";
    "replay-skips":
        "The program once answered a request with 408, 429 or 5xx, and a replay would serve it. So \
         the replay leaves out the requests with that status from there on; for a 500, only \
         those of that route. If a later answer shows that they had an effect, it executes them \
         and ignores their answers. Every other answer must match the log. Nothing needs to be \
         done.";
    "difference-malformed":
        "The acceptance names no entry of this replica's log, an unknown part of an answer, or an \
         invalid method or path. `quorate status` prints the command to run.";
    "difference-none":
        "No instance of the cluster has a replay that differs from the log. Nothing was accepted.";
    "difference-no-instance":
        "The service runs inside the replicas. Only instances of an HTTP program replay the log.";
    "difference-not-signed":
        "Only the holder of a replica's keys may accept a difference for it. Run \
         `quorate accept-difference` with that replica's --config.";
    "difference-unanswered":
        "Too few replicas answered, or the acceptance was not ordered in time. It is safe to run \
         `quorate accept-difference` again.";
    "clock-wrong":
        "This machine's clock is more than 2 s from the clocks of a quorum. The replica follows \
         the log and answers requests, but does not vote, so it counts as one of the failures that \
         the cluster can survive. Correct the clock, and restart no other member until then. The \
         replica needs no restart. It sees the others' time only while requests are ordered.";
    "disk-stalled":
        "A write to the data folder has not returned for 10 s, as on a frozen file system or a \
         lost network volume. The replica cannot vote or answer, and is not ready. It continues by \
         itself once the disk answers, and loses nothing. Restart no other member until then.";
    "disk-unwritable":
        "The data folder's disk is full or read-only, or the process has too many open files. The \
         replica's log has the system's error. The replica tries again each second, and loses \
         nothing. Restart no other member until it is ready again.";
    "header-not-ascii":
        "The service set a response header whose value is not ASCII, and no proof can bind that. \
         With Set-Cookie, Location, Content-Type, ETag, Cache-Control or a configured header, \
         clients get 502 although the service has handled the request. Other headers are dropped. \
         From edition 5 on, a program's headers are encoded instead, except Set-Cookie. \
         Percent-encode the value; in Content-Disposition, use `filename*=UTF-8''..`.";
    "instance-not-serving":
        "This member's instance of the service has not executed the whole log, because it is \
         starting or replaying. The replica still answers with the other instances' responses. \
         `quorate status` shows the progress. Restart no other member until it has finished.";
    "copy-silent": "A replica's service instance gave no response, but the others agreed on one.";
    "copy-fenced":
        "The state of this replica's service instance is unknown, and the configuration has no way \
         to restore it (`restore = \"fence\"`, the default). The replica keeps ordering and \
         records the other instances' responses, but reports none of its own. To fix this, set \
         `restore = \"replay\"` with `reset_url` or `reset_command`. An instance that the replica \
         runs itself (`--run`) is restored without these settings.";
    "copy-reset-failed":
        "`copy.reset_url` did not respond with 2xx, or `copy.reset_command` did not succeed, \
         within 30 s. The replica tries again after pauses of up to 30 s.";
    "copy-load-failed":
        "`copy.load_url` did not answer the PUT of the instance's saved state with 2xx within 30 \
         s. The replica tries again after pauses of up to 30 s. It discards a state that the \
         instance refuses, or with which three attempts to catch up have failed.";
    "copy-snapshot-failed":
        "The instance's state was not saved. Either `copy.save_url` did not answer a GET with 200 \
         and at most `copy.snapshot_bytes_max` bytes within 10 s, or the write to disk failed. The \
         previous snapshot stays, and the replica tries again later.";
    "copy-snapshot-unusable":
        "The instance's snapshot was discarded: it was damaged, the instance refused it, or the \
         instance's responses after loading it differed from the log. If a reset is configured, \
         the instance is reset and replays all requests. Otherwise it is fenced.";
    "copy-busy":
        "This replica's service instance lags by more slots than its queue holds. It catches up \
         from the log.";
    "copy-request-unwritable":
        "The request was ordered, but has bytes that HTTP/1.1 cannot carry, so no service instance \
         received it.";
    "key-not-listed": "The private keys do not match this replica's public keys in `[[members]]`.";
    "key-unusable": "The TLS key cannot be used.";
    "tls-unreadable":
        "The gateway's certificate or its key cannot be read. A running replica keeps using its \
         current certificate.";
    "tls-malformed":
        "The gateway's certificate or its key is not PEM, or has the wrong contents. A running \
         replica keeps using its current certificate.";
    "tls-expired":
        "The gateway's certificate has ended, by this machine's clock, so clients refuse to \
         connect. The replica still votes. Replace the files in `[tls]`, which needs no restart. A \
         new file that has expired too is refused, unless it ends later than the one in use.";
    "tls-unusable":
        "The gateway's certificate and key do not match, or are of an unsupported kind. This \
         appears once during a renewal that replaces one file after the other, and is then \
         harmless. A running replica keeps using its current certificate.";
    "port-in-use": "Another process listens on the port. Stop it, or choose another port.";
    "listen": "The system refuses to listen on the address. Check that it belongs to this machine.";
    "runtime": "The system could not provide a thread, event loop or signal handler.";
    "halted":
        "The replica met a fault that cannot be masked, such as its own result differing from the \
         quorum's. It stopped rather than give a wrong response (rule `stop-and-explain`). The \
         other replicas continue.";
    "panic": "An invariant of the program is broken. Keep the log and report it.";
    "log-gap": "The log does not end at the entry where the replica wants to append.";
    "config-data-moved":
        "`data` in quorate.toml was changed, and the new path does not lead to the replica's data. \
         Nothing was written. Correct the setting, or move the folder there. If the disk was \
         lost, rename the old folder if it exists, and create the new one empty.";
    "config-data-differs":
        "The data is intact, but was written with different settings than quorate.toml has now, \
         such as another `service`, `engine`, `public_urls` or `copy.checkpoint_entries`. A replay \
         would change what old requests did. Restore the setting. Do not remove the data.";
    "disk-lost":
        "The vote log is gone. The replica neither votes nor leads until it has rejoined. It \
         fetches the state from the others by itself, so keep a quorum of them running. Its \
         return adds a few hundred empty entries, and can change the primary. If no quorum has \
         intact disks, only `quorate recover` helps. See docs/repair/disaster.md.";
    "replay-long":
        "After a restart or a crash, a program executes all requests since its last checkpoint or \
         deployment again. If one request crashes all instances, the service is down for that \
         long. If the program keeps all its state in files, use `--checkpoint-entries N` with \
         `quorate init` or `quorate deploy`. `quorate doctor determinism` tests that.";
    "erase-stuck":
        "A request is past `log.erase_after_days`, but may still be in the write-ahead log or an \
         old snapshot, although the replica has ordered all its probes. Look in its log for a \
         snapshot that was not saved. It tries again after 12 hours, or after a restart.";
    "log-kept":
        "The log exceeds `log.keep_days` or `log.keep_bytes`, because retries, lagging replicas or \
         a restart may still need it. This is no fault. If requests must be gone by a deadline, \
         set `log.erase_after_days`.";
    "log-needed":
        "`[log]` limits how long requests and responses are kept, but nothing is pruned: a fresh \
         instance of an external service replays the log from its beginning. `quorate archive` \
         still writes them to files. A program that keeps all its state in files can use \
         checkpoints instead (`deploy --checkpoint-entries`). With `log.erase_after_days` it needs \
         one after each overdue request (`erase-needs-checkpoint`). If no later checkpoint is the \
         same at enough replicas, their files differ, for example by times, ids or ports that were \
         not agreed. A database's always do, and need `--dump`.";
    "checkpoint-held":
        "This replica has rehearsed the next checkpoint on a copy of the data, and has found that \
         it would lose data, or could not test it. So it does not vote, and without a quorum's \
         votes there is no checkpoint. The program keeps serving, but the log grows, and nothing \
         is erased. `quorate status` tells the operator what would be lost, and how to go on. \
         If the data may go, list its route or folder under `discard` in [copy], and restart the \
         replica. Otherwise copy the data out through the service, and deploy a version that saves \
         it. The hold also ends if two later rehearsals show that data. A replica that could not \
         test tries again by itself, and follows the votes of more than f others. If only a dump \
         is held, plain checkpoints go on: remove the cause, or deploy another script.";
    "dump-script":
        "`--dump` takes `postgres`, `mariadb`, or a file of at most 64 KiB whose first line names \
         its interpreter, as `#!/bin/sh` does. A member that lacks a version's script gets it from \
         that version's `quorate deploy`.";
    "dump-failed":
        "A dump script has exited with an error, lacked room, or has not ended in time. The files \
         from before the dump are kept, so nothing is lost, but this instance does not serve. It \
         fetches the dump if other members have it. At a checkpoint of edition 5, the members \
         otherwise give the dump up, and go on with those files. At a deployment, or in an older \
         edition, the service waits: deploy with another script or with `--dump none`, and with \
         the database's previous image. data/program/output*.log has the script's output.";
    "erase-needs-checkpoint":
        "Half of `log.erase_after_days` has passed for a request, and only a later checkpoint lets \
         the replica erase it. From edition 4 on, replicas then vote for one, which needs more \
         than f members with that setting, and a quorum without a hold. Before edition 4, a quorum \
         of operators runs `quorate deploy --again`.";
    "erase-deadline-differs":
        "More than f other members have a shorter `log.erase_after_days` than this one, or this \
         one has none. Its log then keeps personal data that they have erased. That happens to a \
         new member, and after an old saved folder was restored. If you have agreed on a deadline, \
         add it to quorate.toml, restart the replica, and save your folder again.";
    "checkpoint-slow":
        "Requests waited more than 10 s while the program saved, its files were kept, and it \
         started again. Unless the file system clones files, each changed file is read in that \
         pause; XFS and Btrfs avoid this. Otherwise shorten the program's exit and start.";
    "state-missing":
        "This replica's service instance needs requests that were pruned from the log, for example \
         after a lost disk. The replica fetches a checkpoint that f + 1 other replicas hold. This \
         takes a few seconds once they are reachable.";
    "state-damaged":
        "A file of a checkpoint has changed although nothing wrote to it, so check the disk. The \
         instance replays from an earlier checkpoint, or fetches one from other replicas. The \
         damaged files may remain in data/versions/damaged-*; delete them once the instance is in \
         step. If no replica has an intact checkpoint, recover from a backup.";
    "version-damaged":
        "The stored files of a version no longer have its hash, so check the disk. They were moved \
         to data/versions/damaged-*; delete them once the instance is in step. The first version \
         is copied again if its original is unchanged. For any other, see `deploy-missing`.";
    "state-replaced":
        "A quorum of other replicas had equal files at a checkpoint, and this replica had others. \
         It has taken theirs, and moved its own to data/program/previous-ENTRY. Compare the two, \
         and then delete that folder: while it exists, the replica replaces no further checkpoint. \
         `checkpoints-differ` lists the usual causes.";
    "state-forged":
        "A replica sent a different checkpoint than it announced. This replica discards it, and \
         asks another one.";
    "state-malformed": "A replica sent a malformed message about its checkpoints.";
    "log-not-freed":
        "The data folder's file system cannot free space inside a file (`fallocate` with \
         `FALLOC_FL_PUNCH_HOLE`), so pruning the log frees nothing. ext4, XFS, Btrfs and tmpfs \
         can.";
    "archive-failed":
        "The replica could not write to the archive (`archive` in `[log]`): its disk is full, \
         missing or broken, or it holds a file that is damaged or belongs to another chain. \
         Nothing is pruned before it is archived. The replica keeps running and tries again. \
         Repair the disk, or move the file that the message names.";
    "log-unreadable": "The log of entries cannot be read here. Ask another replica.";
    "forged": "A peer delivered a message with a wrong signature.";
    "link-refused": "A peer could not be reached, or did not hold the key that is pinned for it.";
    "link-stranger":
        "A peer without a member's key, or from another chain, dialled this replica or held a \
         handshake open. This is logged at most once per second, with the number of suppressed \
         messages. At most 64 handshakes run at a time, and 16 per address. If the members \
         changed while this replica was away, stop it, run `quorate join`, and start it again.";
    "link-policy-differs":
        "A member of this chain was created for another policy: its `name`, `members` or response \
         rules in `[copy]` differ from this replica's. The two would sign different logs from \
         entry 0 on, so they do not link. Compare the output of `quorate policy show` at both, and \
         recreate the wrong one from the cluster's `quorate.toml` and `policy.txt`.";
    "link-broken": "A peer's link was closed, because it broke or the peer sent an invalid frame.";
    "link-accept": "A link could not be accepted, most likely for lack of file descriptors.";
    "descriptors-few":
        "The limit on open files is too low for `limits.connections_max` and the replica's own \
         needs. The replica reserves what it needs and accepts fewer clients; the others get 503. \
         Raise the limit (`LimitNOFILE=` in a systemd unit, `ulimit -Hn` in a shell) to a few \
         hundred above `connections_max`, or lower `connections_max`. From edition 3 on, a \
         program does not start if that limit is below 16,384.";
    "link-key-twice":
        "A peer's live link is replaced again and again, which means that two processes use its \
         keys. Probably a copy of its folder was started, perhaps on another host. The two can \
         cast conflicting votes, which is evidence against that replica. Tell its operator to stop \
         one of them.";
    "dev-running": "Another `quorate dev` runs in that folder.";
    "dev-other-settings": "`quorate dev --dir` resumes a cluster only with its original settings.";
    "dev-no-quorum": "Too few replicas of the local cluster could be started.";
    "dev-spawn": "A replica's process could not be started.";
    "dev-wait": "The status of a replica's process could not be read.";
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_lowercase_words_and_unique() {
        let mut seen = std::collections::BTreeSet::new();
        for (code, text) in EXPLANATIONS {
            assert!(seen.insert(code), "{code} twice");
            assert!(
                code.bytes().all(|byte| byte.is_ascii_lowercase() || b"2-".contains(&byte)),
                "{code}"
            );
            assert!(text.ends_with('.'), "{code}");
        }
    }
}

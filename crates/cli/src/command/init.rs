//! `quorate init`: creates the files of a new cluster.

use crate::{
    Console, Exit, Failure, Program,
    groups::{GroupArguments, print_conditions},
    setup::{
        self, AnswerArguments, ENGINE_HELP, OutboxArguments, ProgramArguments,
        compose::{ComposeArguments, has_compose_name},
        failure, print_tls_advice, service_for,
    },
};
use quorate_config::{ClusterPlan, CreatedCluster, JoinedCluster, MemberRole, SitePlan};
use quorate_host::program::machine;
use quorate_types::ReplicaId;
use serde_json::json;
use std::path::PathBuf;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate init --replicas 4 --dir cluster\n  \
                        quorate init compose.yaml --dir cluster\n  \
                        quorate init --dir cluster --files shop \\\n    \
                        --run 'flask --app shop run --port {port}'\n  \
                        quorate init --dir cluster --service 'http://127.0.0.1:900{i}' \\\n    \
                        --canonical-json --volatile-field etag\n  \
                        quorate init --replicas 4 --dir cluster --name shop.example \\\n    \
                        --host a.example --host b.example --host c.example --host d.example\n  \
                        quorate init --name shop.example --dir replica \\\n    \
                        --member a.toml b.toml c.toml d.toml\n\n\
                        With --member: see `quorate member new`")]
pub(crate) struct Init {
    /// The number of replicas. Tolerating f faults takes 3f+1, or 2f+1 with trusted counters or
    /// the engine ring [default: 4, or 4 per site, or 3 with ring]
    #[arg(long)]
    replicas: Option<u16>,
    /// With --engine steward: the number of sites, which share the replicas in order [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=25))]
    sites: Option<u16>,
    /// With --engine steward: the longest round trip between two sites [default: 200]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=2_000))]
    wan_rtt: Option<u64>,
    /// The folder to create the cluster in
    #[arg(long)]
    dir: PathBuf,
    #[arg(long, default_value = "pbft", help = ENGINE_HELP)]
    engine: String,
    /// Let clients ask for proofs with one BLS signature. Not with sites, groups or layer 2
    #[arg(long)]
    aggregate: bool,
    /// The service: `kv`, `cart`, or the `http://HOST:PORT` of an HTTP program with one instance
    /// per replica; `{i}` in the URL is replaced by the replica's number [default: kv]
    #[arg(long)]
    service: Option<String>,
    #[command(flatten)]
    program: ProgramArguments,
    #[command(flatten)]
    compose: ComposeArguments,
    /// The port of the first gateway
    #[arg(long, default_value_t = 7400)]
    port: u16,
    /// The host of each replica, or one host for all [default: 127.0.0.1]
    #[arg(long)]
    host: Vec<String>,
    /// The public host name (authority) that all replicas serve. One that ends in .localhost makes
    /// a development chain, whose gateways publish every request
    #[arg(long, default_value = "dev.localhost")]
    name: String,
    /// The public file of each member, including this one. Creates only this organisation's part of
    /// the cluster: every organisation runs this command with its own folder. The files of two
    /// sequencers add layer 2
    #[arg(long, value_name = "FILE", num_args = 1..)]
    #[arg(conflicts_with_all = ["replicas", "sites", "groups", "host", "port"])]
    member: Vec<PathBuf>,
    #[command(flatten)]
    answers: AnswerArguments,
    #[command(flatten)]
    groups: GroupArguments,
    #[command(flatten)]
    outbox: OutboxArguments,
    #[command(flatten)]
    relay: setup::RelayArgument,
}

impl Init {
    pub(crate) fn run(mut self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        // --member takes all names that follow it.
        self.compose.compose.extend(self.member.extract_if(.., |path| has_compose_name(path)));
        if self.service.is_some() && !self.compose.compose.is_empty() {
            return Err(Failure::usage("arguments", setup::compose::WHOLE_VERSION));
        }
        let (answers, outbox) = self.program.read_files(&self.compose.compose, console)?;
        self.answers.fill_from(answers);
        self.outbox.fill_from(outbox);

        self.program.warn_of_doubts(console);
        self.answers.warn_of_conflicts(console);
        let service = service_for(program.services(), self.service)?;
        let engine = setup::engine(&self.engine)?;
        self.relay.check()?;
        let sites = SitePlan { count: self.sites, round_trip_ms: self.wan_rtt, delay_ms: None };
        let plan = ClusterPlan {
            replicas: self
                .replicas
                .or(sites.replicas_min(engine))
                .unwrap_or(if engine.has_ordering_group() { 3 } else { 4 }),
            sites,
            dir: self.dir,
            engine,
            service,
            program: self.outbox.apply_to(self.program.cluster_spec(None)?),
            port: self.port,
            hosts: self.host,
            name: self.name,
            answers: self.answers.rules(),
            groups: self.groups.plan(),
            has_aggregates: self.aggregate,
            outbox: self.outbox.tables()?,
        };
        let configs = if self.member.is_empty() {
            let created = quorate_config::init(&plan).map_err(|error| failure(&error))?;
            print_created(program, console, &created);
            created.configs
        } else {
            let joined =
                quorate_config::join(&plan, &self.member).map_err(|error| failure(&error))?;
            print_joined(program, console, &joined);
            vec![joined.config]
        };
        configs.iter().try_for_each(|config| self.relay.write_to(config))?;
        self.relay.note_password(console);
        let remedy = "create another one with --name HOST, in a new folder";
        if let Some(warning) =
            configs.iter().find_map(|path| setup::development_warning(path, remedy))
        {
            console.warning(setup::DEVELOPMENT_PUBLIC, &warning);
        }
        self.program.warn_without_files(console);
        self.program.warn_without_checkpoints(console);
        // The replicas may run on other machines, so this is no error.
        for error in plan.program.iter().flat_map(|spec| machine::find_missing(&spec.rules())) {
            console.warning(error.code(), &error.to_string());
        }
        if self.groups.is_given() {
            print_conditions(console);
            self.groups.warn_of_patterns(console);
        }
        Ok(Exit::Done)
    }
}

const BACKUP_ADVICE: &str = "back up keys/ again after the first start: from older copies, a \
    cluster that\nhas lost its disks would start empty";

fn print_created(program: &Program, console: &Console, created: &CreatedCluster) {
    if console.is_json() {
        console.json(&json!({
            "policy": created.policy, "configs": created.configs, "exposed": created.exposed,
        }));
        return;
    }
    console.line(format_args!("policy    {}", created.policy.display()));
    for config in &created.configs {
        console.line(format_args!("replica   {}", config.display()));
    }
    let name = program.name();
    console.note("give each organisation its own folder, and start each with");
    if let Some(config) = created.configs.first() {
        console.note(format_args!("  {name} start --config {}", config.display()));
    }
    if !created.exposed.is_empty() {
        print_tls_advice(&program.name(), console);
    }
}

fn print_joined(program: &Program, console: &Console, joined: &JoinedCluster) {
    let JoinedCluster {
        fingerprint,
        role,
        members,
        sites,
        sequencers,
        policy,
        config,
        exposed,
        ..
    } = joined;
    joined.warnings.iter().for_each(|it| console.note(format_args!("warning: {it}")));
    if console.is_json() {
        let mut json = json!({
            "fingerprint": fingerprint, "members": members,
            "policy": policy, "config": config, "exposed": exposed,
        });
        match role {
            MemberRole::Replica(id) => json["replica"] = id.0.into(),
            MemberRole::Sequencer(position) => json["sequencer"] = (*position).into(),
        }
        if let Some((group, id)) = &joined.group {
            (json["group"], json["replica"]) = (json!(group), json!(id.0));
        }
        if !sites.is_empty() {
            json["sites"] = json!(sites);
        }
        if !sequencers.is_empty() {
            json["sequencers"] = json!(sequencers);
        }
        console.json(&json);
        return;
    }
    let marker = |other: MemberRole| if other == *role { "   (this one)" } else { "" };
    for ((name, label), id) in members.iter().zip(&joined.labels).zip(0..) {
        let marker = marker(MemberRole::Replica(ReplicaId(id)));
        let site = sites.get(usize::from(id)).map_or(String::new(), |it| format!("  in site {it}"));
        console.line(format_args!("replica {label}  {name}{site}{marker}"));
    }
    for (name, position) in sequencers.iter().zip(0..) {
        let marker = marker(MemberRole::Sequencer(position));
        console.line(format_args!("sequencer s{position}  {name}{marker}"));
    }
    console.line(format_args!("fingerprint {fingerprint}"));
    let next = match role {
        MemberRole::Replica(_) => "all replicas, because the first start needs all of them",
        MemberRole::Sequencer(_) => "this sequencer. It answers once the replicas are running",
    };
    console.note(format_args!(
        "compare the fingerprint with the others, by telephone. If it differs, the files or\n\
         settings differ. Then start {next}:\n  {} start --config {}",
        program.name(),
        config.display()
    ));
    if matches!(role, MemberRole::Replica(_)) {
        console.note(BACKUP_ADVICE);
    }
    if *exposed {
        print_tls_advice(&program.name(), console);
    }
}

//! The arguments that describe a new cluster or its program, for `init`, `dev` and `doctor`.

mod agreement;
pub(crate) mod compose;
mod dumps;
mod further;
mod image;
mod late_member;
mod outbox;
mod relay;
mod root;
mod version;

pub(crate) use agreement::{AgreementArguments, check_network, drop_missing_mechanisms};
pub(crate) use dumps::DumpArguments;
pub(crate) use image::{ImageArguments, refusal};
pub(crate) use late_member::LateMemberArguments;
pub(crate) use outbox::{DestinationArguments, OutboxArguments};
pub(crate) use relay::RelayArgument;
pub(crate) use root::{check_apart, check_root, read_env_file, read_root};
pub(crate) use version::VersionOptions;

use crate::{Console, Exit, Failure, files::canonical_folder};
use clap::ArgGroup;
use compose::{Keys, fill};
use image::options_refusal;
use quorate_compose::Application;
use quorate_config::{
    AnswerRules, ConfigFile, InitError, InstanceTable, create_service, init::ProgramSetup,
    is_external,
};
use quorate_image::VersionChange;
use quorate_protocol::EngineKind;
use quorate_service::Services;
use quorate_version::{FurtherImage, ImageRules, Readiness, Version};
use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// The help of `--engine`, without the default.
pub(crate) const ENGINE_HELP: &str = "The ordering engine: pbft; dqpbft, in which every replica \
    proposes; linear-pbft or linear-dqpbft, which send fewer votes among many replicas; \
    steward, for sites that are far apart; or cometbft, which runs as a separate program \
    next to each replica. With trusted counters and 2f+1 replicas: hybster, dqhybster, and for \
    many replicas linear-hybster, destiny. With groups of 2f+1 and one ordering group: ring";

pub(crate) const CHECKPOINTS_OPTION: &str = "--checkpoint-entries";

/// Returns the folder that `--files` names, or else the implied one.
pub(crate) fn program_folder(
    named: Option<&Path>,
    implied: Option<&Path>,
) -> Result<Option<PathBuf>, Failure> {
    let folder = named.or(implied).map(canonical_folder).transpose()?;
    if named.is_none()
        && let Some(folder) = &folder
    {
        quorate_store::files::check_implied_folder(folder)
            .map_err(|error| Failure::failed(error.code(), error))?;
    }
    Ok(folder)
}

/// Warns of each option that is marked as ignored. Released command lines must not be refused.
pub(crate) fn warn_of_ignored<'a>(
    options: impl IntoIterator<Item = (&'a str, bool)>,
    reason: &str,
    console: &Console,
) {
    for (option, is_ignored) in options {
        if is_ignored {
            console.warning("option-ignored", &format!("{option} has no effect: {reason}"));
        }
    }
}

fn differs<T: PartialEq>(given: &Option<T>, configured: &Option<T>) -> bool {
    given.is_some() && given != configured
}

/// A program that the replicas run themselves.
#[derive(clap::Args)]
// Released command lines have a program's options beside --service, where they only get a warning.
#[command(group(ArgGroup::new("program").args(["run", "image", "service"]).multiple(true)))]
#[command(group(ArgGroup::new("source").args(["image", "service"])))]
pub(crate) struct ProgramArguments {
    #[command(flatten)]
    image: ImageArguments,
    /// The command line that starts the service. Each replica runs, watches and restores its own
    /// instance. `{port}` is replaced by the port to listen on (also in PORT), `{i}` by the
    /// replica's number, and `{dir}` by the instance's private folder. With --image, it replaces
    /// only the CMD, and has no placeholders
    #[arg(long, value_name = "COMMAND", conflicts_with = "service")]
    #[arg(allow_hyphen_values = true)]
    run: Option<String>,
    /// The folder with the program's files. Each instance works in a copy of it [default: the
    /// current folder for `dev` and `doctor` without --image, otherwise none]
    #[arg(long, value_name = "DIR", requires = "program")]
    files: Option<PathBuf>,
    /// A tar file with the program's interpreter, libraries and system files, as `docker export`
    /// writes it. Updates of the machine then do not change the program [default: the machine's]
    #[arg(long, value_name = "FILE.tar", requires = "program")]
    root: Option<PathBuf>,
    /// A file with the program's environment variables, as for Docker or dotenv. Unlike those in a
    /// command line, the machine's other users cannot see them
    #[arg(long, value_name = "FILE", requires = "program")]
    env_file: Option<PathBuf>,
    /// For a program that keeps all its state in files: restart it from those files after this many
    /// log entries, or requests with layer 2. The files then replace the earlier requests. 0 means
    /// never
    #[arg(long, value_name = "ENTRIES", requires = "program")]
    pub(crate) checkpoint_entries: Option<u64>,
    #[command(flatten)]
    pub(crate) dumps: DumpArguments,
    /// For a program that listens before it is ready: the text that it prints once it is ready
    #[arg(long, value_name = "TEXT", requires = "program")]
    pub(crate) ready_output: Option<String>,
    /// For a program that listens before it is ready and prints nothing: how long to wait after
    /// each start
    #[arg(long, value_name = "MS", requires = "program")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    pub(crate) start_wait_ms: Option<u64>,
    /// How long to wait for a program to start listening [default: 30]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) start_time: Option<u64>,
    /// How long to wait for each response of an instance [default: 5000 with --run]
    #[arg(long, value_name = "MILLISECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600_000))]
    pub(crate) call_timeout: Option<u64>,
    /// A route such as '/orders/*' whose GET and HEAD change nothing. A second instance at each
    /// replica answers them without ordering, for clients that ask for that
    #[arg(long, value_name = "ROUTE", requires = "program")]
    #[arg(value_parser = |it: &str| quorate_version::route::check(it).map(|()| it.to_owned()))]
    read_route: Vec<String>,
    #[command(flatten)]
    pub(crate) agreement: AgreementArguments,
    /// What replaces the options for images.
    #[arg(skip)]
    application: Option<Application>,
    #[arg(skip)]
    version: OnceLock<Result<VersionChange, Failure>>,
}

impl ProgramArguments {
    /// Reads the Compose files, if there are any, and takes their keys. Returns the other keys.
    pub(crate) fn read_files(
        &mut self,
        files: &[PathBuf],
        console: &Console,
    ) -> Result<(AnswerArguments, OutboxArguments), Failure> {
        // The parser cannot see this conflict for files that follow --member.
        let has_paths = self.files.is_some() || self.root.is_some();
        if !files.is_empty() && (self.is_given() || has_paths || self.image.has_options()) {
            return Err(Failure::usage("arguments", compose::WHOLE_VERSION));
        }
        self.application = compose::read(files, &mut self.env_file, console)?;
        let Keys { program: keys, answers, outbox } = Keys::of(self.application())?;
        fill(&mut self.checkpoint_entries, keys.checkpoint_entries);
        fill(&mut self.ready_output, keys.ready_output);
        fill(&mut self.start_wait_ms, keys.start_wait_ms);
        fill(&mut self.start_time, keys.start_time);
        fill(&mut self.call_timeout, keys.call_timeout);
        fill(&mut self.read_route, keys.read_route);
        self.dumps.fill_from(keys.dumps);
        self.agreement.fill_from(keys.agreement);
        Ok((answers, outbox))
    }

    pub(crate) fn application(&self) -> Option<&Application> {
        self.application.as_ref()
    }

    /// Whether the options name a program that the replicas run.
    fn is_given(&self) -> bool {
        self.run.is_some() || self.has_image()
    }

    fn has_image(&self) -> bool {
        self.image.is_given() || self.application.is_some()
    }

    /// Returns the version that the options name, without its files.
    fn version(&self) -> Result<&VersionChange, Failure> {
        let options = VersionOptions {
            application: self.application(),
            image: &self.image,
            run: self.run.as_deref(),
            root: self.root.as_deref(),
            env_file: self.env_file.as_deref(),
            dumps: &self.dumps,
            agreement: &self.agreement,
        };
        self.version.get_or_init(|| options.read()).as_ref().map_err(Failure::clone)
    }

    /// Returns the options that the session tier lacks, and whether each is given.
    pub(crate) fn replay_options(&self) -> [(&'static str, bool); 10] {
        [
            ("--users", self.agreement.users.is_some()),
            ("--dump", self.dumps.is_given()),
            ("--image or a Compose file", self.has_image()),
            ("--root", self.root.is_some()),
            ("--env-file", self.env_file.is_some()),
            ("--read-route", !self.read_route.is_empty()),
            ("--call-timeout", self.call_timeout.is_some()),
            ("--replace-text or --replace-json", self.agreement.has_body_rules()),
            ("--ready-output", self.ready_output.is_some()),
            ("--start-wait-ms", self.start_wait_ms.is_some()),
        ]
    }

    /// Warns of options that may not do what they seem to. Some need `--run`, but the parser
    /// accepts them beside `--service`.
    pub(crate) fn warn_of_doubts(&self, console: &Console) {
        if self.is_given() {
            // A refusal is left to the command.
            return self
                .version()
                .into_iter()
                .for_each(|it| self.image.warn_of_doubts(it, console));
        }
        let given = [
            ("--files", self.files.is_some()),
            ("--root", self.root.is_some()),
            ("--env-file", self.env_file.is_some()),
            (CHECKPOINTS_OPTION, self.checkpoint_entries.is_some()),
            ("--dump", self.dumps.is_given()),
            ("--ready-output", self.ready_output.is_some()),
            ("--start-wait-ms", self.start_wait_ms.is_some()),
            ("--read-route", !self.read_route.is_empty()),
        ];
        warn_of_ignored(given.into_iter().chain(self.agreement.given()), "it needs --run", console);
    }

    /// Warns if nobody has decided whether the program has checkpoints.
    pub(crate) fn warn_without_checkpoints(&self, console: &Console) {
        if self.is_given() && self.checkpoint_entries.is_none() {
            let warning = "without checkpoints, one crashing request stops the service until it \
                           has replayed its whole history. If all its state is in files, use \
                           --checkpoint-entries 10000; otherwise 0 silences this";
            console.warning("replay-long", warning);
        }
    }

    /// Warns if a program gets no files, unlike under `dev`.
    pub(crate) fn warn_without_files(&self, console: &Console) {
        let has_root = self.root.as_deref().is_some_and(root::names_file) || self.has_image();
        if self.run.is_some() && self.files.is_none() && !has_root {
            let warning = "without --files, the program starts in an empty folder";
            console.warning("program-no-files", warning);
        }
    }

    /// Returns whether a cluster uses the files of another folder.
    pub(crate) fn files_differ(&self, table: &InstanceTable) -> bool {
        differs(
            &self.files.as_ref().map(|path| path.canonicalize().unwrap_or_default()),
            &table.files,
        )
    }

    /// Returns options other than `--files`, and whether a configuration has another value.
    pub(crate) fn compare(
        &self,
        table: &InstanceTable,
    ) -> Result<Vec<(&'static str, bool)>, Failure> {
        let first = table.first_version(Path::new("")).unwrap_or_default();
        let asked = self.version()?;
        let line = if self.is_given() { &asked.line } else { first.line() };
        let mut base = first.profile().clone();
        // Unlike a deployment, these options must name all volumes, or none.
        if let Some(image) = &mut base.image
            && !self.image.own_volumes().is_empty()
        {
            image.volumes.clear();
        }
        let of_version = Version::new(asked.over(&base), line).differences(&first);
        let start_ms = self.start_time.map(|seconds| seconds * 1_000);
        let entries = table.checkpoint_entries.or(Some(0));
        let others = [
            (CHECKPOINTS_OPTION, differs(&self.checkpoint_entries, &entries)),
            ("--ready-output", differs(&self.ready_output, &table.ready_output)),
            ("--start-wait-ms", differs(&self.start_wait_ms, &table.start_wait_ms)),
            ("--start-time", differs(&start_ms, &Some(table.start_timeout_ms))),
            ("--call-timeout", differs(&self.call_timeout, &Some(table.call_timeout_ms))),
            ("--read-route", !self.read_route.is_empty() && self.read_route != table.read_routes),
        ];
        Ok(of_version.into_iter().map(|option| (option, true)).chain(others).collect())
    }

    /// Like [`Self::spec`], for a new cluster, whose program must be able to start.
    pub(crate) fn cluster_spec(
        &self,
        in_place: Option<&Path>,
    ) -> Result<Option<ProgramSetup>, Failure> {
        self.check_timeouts()?;
        self.agreement.check_edition()?;
        let spec = self.spec(in_place)?;
        spec.iter().try_for_each(check_root)?;
        if self.dumps.entries().is_some() && self.checkpoint_entries.unwrap_or(0) == 0 {
            return Err(Failure::usage(
                "program-options",
                "--dump-entries needs --checkpoint-entries",
            ));
        }
        spec.iter().try_for_each(|spec| self.check_has_volume(&spec.version)).and(Ok(spec))
    }

    /// Refuses an image without a volume, unless the options say that it needs none.
    fn check_has_volume(&self, version: &VersionChange) -> Result<(), Failure> {
        if let Some(application) = &self.application {
            return application.check_has_volume().map_err(compose::refusal);
        }
        let Some(asked) = version.rules.image.clone() else { return Ok(()) };
        // An application may keep everything in its database.
        let last = version.further.values().next().map(|_image| ImageRules::default());
        asked.inheriting(last.as_ref()).map(drop).map_err(options_refusal)
    }

    fn check_timeouts(&self) -> Result<(), Failure> {
        if !self.is_given() && self.start_time.or(self.call_timeout).is_some() {
            return Err(Failure::usage(
                "program-options",
                "--start-time and --call-timeout need --run",
            )
            .hint("for other services, set `call_timeout_ms` in each quorate.toml"));
        }
        Ok(())
    }

    /// Returns the program. With `in_place`, replicas use the files where they are, by default in
    /// that folder. Without it, each replica gets a copy.
    pub(crate) fn spec(&self, in_place: Option<&Path>) -> Result<Option<ProgramSetup>, Failure> {
        if !self.is_given() {
            return Ok(None);
        }
        let mut version = self.version()?.clone();
        let implied = if self.has_image() { None } else { in_place };
        version.files = program_folder(self.files.as_deref(), implied)?;
        FurtherImage::inherit(&version.rules.with, &[]).map_err(options_refusal)?;
        check_apart(version.root.as_ref(), version.files.as_deref())?;
        let wait = std::time::Duration::from_millis(self.start_wait_ms.unwrap_or(0));
        let spec = ProgramSetup {
            version,
            copies_files: in_place.is_none(),
            checkpoint_entries: self.checkpoint_entries.filter(|entries| *entries > 0),
            readiness: Readiness { output: self.ready_output.clone(), wait },
            has_outbox: false,
            start_timeout_ms: self.start_time.map(|it| it * 1_000),
            call_timeout_ms: self.call_timeout,
            read_routes: self.read_route.clone(),
        };
        agreement::check_rules(&spec).and(Ok(Some(spec)))
    }
}

/// The options that choose which parts of an HTTP program's exchanges the proofs cover. The policy
/// records them.
#[derive(clap::Args)]
pub(crate) struct AnswerArguments {
    /// Rewrite the instances' JSON bodies in canonical form: members sorted by name, no whitespace
    #[arg(long)]
    pub(crate) canonical_json: bool,
    /// A response header whose value differs between instances. It is dropped, so proofs do not
    /// cover it
    #[arg(long, value_name = "NAME")]
    pub(crate) volatile_field: Vec<String>,
    /// An additional request header that instances see and proofs cover, in lower case
    #[arg(long, value_name = "NAME")]
    request_field: Vec<String>,
    /// An additional response header that clients see and proofs cover, in lower case
    #[arg(long, value_name = "NAME")]
    response_field: Vec<String>,
}

impl AnswerArguments {
    pub(crate) fn fill_from(&mut self, keys: Self) {
        let Self { canonical_json, volatile_field, request_field, response_field } = keys;
        fill(&mut self.canonical_json, canonical_json);
        fill(&mut self.volatile_field, volatile_field);
        fill(&mut self.request_field, request_field);
        fill(&mut self.response_field, response_field);
    }

    pub(crate) fn warn_of_conflicts(&self, console: &Console) {
        for name in self.response_field.iter().filter(|name| self.volatile_field.contains(name)) {
            warn_of_ignored(
                [("--response-field", true)],
                &format!("--volatile-field drops {name}"),
                console,
            );
        }
    }

    /// Returns each option, and whether it is given.
    pub(crate) fn given(&self) -> [(&'static str, bool); 4] {
        [
            ("--canonical-json", self.canonical_json),
            ("--volatile-field", !self.volatile_field.is_empty()),
            ("--request-field", !self.request_field.is_empty()),
            ("--response-field", !self.response_field.is_empty()),
        ]
    }

    /// Returns the rules that the arguments describe.
    pub(crate) fn rules(&self) -> AnswerRules {
        AnswerRules {
            canonical_json: self.canonical_json,
            volatile_fields: self.volatile_field.iter().cloned().collect(),
            request_fields: self.request_field.clone(),
            response_fields: self.response_field.clone(),
        }
    }
}

/// Returns the service of a new cluster, which must be built in or an HTTP program.
pub(crate) fn service_for(
    services: &Services,
    requested: Option<String>,
) -> Result<String, Failure> {
    let service = requested.unwrap_or_else(|| services.first().to_owned());
    if !is_external(&service) {
        create_service(&service, services).map_err(|error| Failure::usage(error.code(), error))?;
    }
    Ok(service)
}

/// Returns the engine that `--engine` names.
pub(crate) fn engine(name: &str) -> Result<EngineKind, Failure> {
    quorate_config::engine_named(name).map_err(|error| failure(&error.into()))
}

/// Turns an error in creating a cluster into a failure with the right exit code.
pub(crate) fn failure(error: &InitError) -> Failure {
    let exit = match error {
        InitError::Ports { .. }
        | InitError::Hosts { .. }
        | InitError::SharedInstance(_)
        | InitError::Joint(_)
        | InitError::Config(_) => Exit::Usage,
        InitError::Exists(_)
        | InitError::Files(_)
        | InitError::Key(_)
        | InitError::Ledger(_)
        | InitError::Write { .. } => Exit::Failed,
    };
    Failure { exit, ..Failure::failed(error.code(), error) }
}

/// The code of the warning that other machines reach a development chain, and its two parts.
pub(crate) const DEVELOPMENT_PUBLIC: &str = "development-public";
const IS_FOR_DEVELOPMENT: &str = "a gateway is not local, but this is a development chain, whose \
    name is permanent";
pub(crate) const END_DEVELOPMENT: &str = "set `development = false` in every member's quorate.toml";

/// Returns that warning, if a configuration needs it.
pub(crate) fn development_warning(config: &Path, remedy: &str) -> Option<String> {
    let file = ConfigFile::peek(config)?;
    let is_public = file.development && !file.publishes_requests();
    is_public.then(|| format!("{IS_FOR_DEVELOPMENT}; for production, {remedy}"))
}

/// Prints that warning for a late member, which does not inherit `development = false`.
pub(crate) fn warn_of_public_development(config: &Path, console: &Console) {
    if let Some(warning) = development_warning(config, END_DEVELOPMENT) {
        console.warning(DEVELOPMENT_PUBLIC, &warning);
    }
}

pub(crate) fn print_tls_advice(name: &str, console: &Console) {
    console.note(format_args!(
        "gateways that other machines reach must use TLS. Before starting, each organisation gets\n\
         a certificate for its host, from any authority, and adds it to its quorate.toml:\n  \
         [tls]\n  certificate = \"fullchain.pem\"\n  key = \"privkey.pem\"\n\
         If a front end terminates TLS, or the network is trusted: {name} start --insecure-http",
    ));
}

//! `quorate verify`: checks a saved exchange, evidence or an archive offline.

#[cfg(target_os = "linux")]
mod archive;
mod call;
#[cfg(target_os = "linux")]
mod evidence;
mod proof_file;
mod refresh;

use crate::{
    Console, Exit, Failure,
    exchange_text::ENDED,
    files, policies,
    trust::PolicyFile,
    verdict::{AnyReport, check_age, receipt_cause, unverified},
};
use quorate_client::Assurance;
use quorate_proof::{
    PolicyChain, PolicyTree, ReceivedResponse, SavedError, SentRequest, Strict, Tolerance,
    as_sent::salt_of,
    call::DestinationUrl,
    check_as_sent,
    epochs::{SavedProof, SavedProofError, SavedVerdict, named_epoch},
    parse_request, parse_response,
    resaved::{Edit, restored},
    verify_saved,
};
use std::path::{Path, PathBuf};

#[derive(Debug, serde::Serialize)]
struct SavedReport {
    #[serde(flatten)]
    report: AnyReport,
    /// Whether the epoch of the signers has ended.
    ended: bool,
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate curl --save x http://127.0.0.1:7400/kv/greeting\n  \
    quorate verify --policy policy.txt --request x/request.http --response x/response.http\n  \
    quorate verify --policy policy.txt handover.html\n  \
    quorate status --output json http://127.0.0.1:7400 | quorate verify --evidence -\n  \
    quorate verify --policy policy.txt --config r0/quorate.toml --evidence evidence.json\n  \
    quorate verify --policy policy.txt --call received.http --to https://bank.example/v1\n  \
    quorate verify --policy policy.txt --archive archive --entry 4711\n\n\
    Only --refresh uses the network. The exit code is 3 if anything in these files is\n\
    malformed or does not verify.")]
pub(crate) struct Verify {
    #[command(flatten)]
    policy: PolicyFile,
    #[command(flatten)]
    group: crate::groups::GroupChoice,
    /// A file from `quorate log prove`
    #[arg(conflicts_with_all = ["request", "response", "evidence", "archive", "call", "max_age"])]
    file: Option<PathBuf>,
    /// The saved request, as HTTP/1.1 text
    #[arg(long, value_name = "FILE", requires = "response")]
    #[arg(required_unless_present_any = ["evidence", "archive", "call", "file"])]
    request: Option<PathBuf>,
    /// The saved response, as HTTP/1.1 text
    #[arg(long, value_name = "FILE", requires = "request")]
    #[arg(required_unless_present_any = ["evidence", "archive", "call", "file"])]
    response: Option<PathBuf>,
    /// Reject a response whose agreed time is more than this many seconds ago
    #[arg(long, value_name = "SECONDS")]
    max_age: Option<u64>,
    /// Prove the exchange under a head of this gateway's current members, so that old keys do not
    /// count
    #[arg(long, value_name = "URL", requires = "request")]
    refresh: Option<String>,
    #[command(flatten)]
    cacert: crate::trust::CacertArgument,
    /// Check evidence: the output of `quorate status --output json`, one element of its
    /// `divergent`, or a file of evidence against a sequencer; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["request", "response", "max_age"])]
    evidence: Option<PathBuf>,
    /// A quorate.toml of the cluster, whose vote keys are needed to check evidence that consists of
    /// votes; it must be as trusted as the policy
    #[arg(long, value_name = "FILE", requires = "evidence")]
    config: Option<PathBuf>,
    /// Check the output of `quorate archive`: its folder, or one of its files
    #[arg(long, value_name = "PATH", conflicts_with_all = ["request", "response", "evidence"])]
    archive: Option<PathBuf>,
    /// Show this entry of the archive, and check only the file that contains it
    #[arg(long, value_name = "N", requires = "archive")]
    entry: Option<u64>,
    /// Check a call that a service has received, as HTTP/1.1 text. Without --max-age, its proof
    /// must be at most 300 s old, and from the current members
    #[arg(long, value_name = "FILE", requires = "to")]
    #[arg(conflicts_with_all = ["request", "response", "evidence", "archive"])]
    call: Option<PathBuf>,
    /// The receiver's URL, as the caller's --destination has it
    #[arg(long, value_name = "URL", requires = "call")]
    to: Option<DestinationUrl>,
}

impl Verify {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        if !cfg!(target_os = "linux") && (self.evidence.is_some() || self.archive.is_some()) {
            return Err(Failure::usage("arguments", "--evidence and --archive need Linux"));
        }
        #[cfg(target_os = "linux")]
        if let Some(path) = &self.evidence {
            return evidence::run(console, &self.policy, &self.group, path, self.config.as_deref());
        }
        #[cfg(target_os = "linux")]
        if let Some(path) = &self.archive {
            if self.max_age.is_some() {
                console.note("warning: --max-age does not apply to an archive");
            }
            return archive::run(console, &self.policy, &self.group, path, self.entry);
        }
        if let Some(path) = &self.file {
            return proof_file::run(console, &self.policy, path)
                .inspect_err(|it| print_unverified(console, it));
        }
        if let Some((path, to)) = self.call.as_ref().zip(self.to.as_ref()) {
            return call::run(&self, path, to, console)
                .inspect_err(|it| print_unverified(console, it));
        }
        let (Some(request), Some(response)) = (&self.request, &self.response) else {
            return Err(Failure::usage("arguments", "no exchange, evidence or archive was given"));
        };
        let report = self.verdict(request, response, console);
        let report = report.inspect_err(|failure| print_unverified(console, failure))?;
        console.result(&report, report.report.line());
        Ok(Exit::Done)
    }

    fn verdict(
        &self,
        request: &Path,
        response: &Path,
        console: &Console,
    ) -> Result<SavedReport, Failure> {
        let mut chain = self.policy.read_chain()?;
        if self.group.group.is_some() {
            chain = self.group.select_chain(chain, None)?.into();
        }
        let (saved_request, saved_response) =
            (SavedMessage::read(request)?, SavedMessage::read(response)?);
        let report = self.check(&mut chain, &saved_request, &saved_response, console);
        report.map_err(|failure| match saved_request.edit_hint().or(saved_response.edit_hint()) {
            Some(hint) if failure.hint.is_none() => failure.hint(hint),
            _ => failure,
        })
    }

    fn check(
        &self,
        tree: &mut PolicyTree,
        saved_request: &SavedMessage,
        saved_response: &SavedMessage,
        console: &Console,
    ) -> Result<SavedReport, Failure> {
        let malformed = |saved: &SavedMessage, error: SavedError| {
            Failure::not_verified(error.code(), format!("{}: {error}", saved.path.display()))
        };
        let sent =
            parse_request(&saved_request.bytes).map_err(|error| malformed(saved_request, error))?;
        let received = parse_response(&saved_response.bytes, &sent.method);
        let mut received = received.map_err(|error| malformed(saved_response, error))?;
        if let Some(url) = &self.refresh {
            refresh::replace_proof(tree, &sent, &mut received, url, &self.cacert.authorities())?;
        }
        let (chain, newest) =
            (tree.for_request(&sent), PolicyTree::of(tree.for_request(&sent).newest().clone())?);
        let trusted = if self.refresh.is_some() { &newest } else { &*tree };
        let SavedVerdict { proof, policy, ended, .. } =
            verify_saved(trusted, &Strict, &sent, &received)
                .map_err(|error| explain(error, chain, &sent, &received))?;
        let report = AnyReport::of_saved(&proof, crate::groups::origin_for(policy, &sent));
        let time = match (&proof, ended) {
            (SavedProof::Read(_), Some(end)) => report.time().min(end.time),
            _ => report.time(),
        };
        check_age(time, self.max_age)?;
        if ended.is_some() {
            console.note(format_args!("note: {ENDED}; see --refresh"));
        }
        // A saved request may lack headers that its client added, so this is no error.
        if let Some(salt) = salt_of(&received)
            && let Err(error) =
                check_as_sent(policy, &sent, &received, &salt, &Tolerance::default())
        {
            console.note(format_args!("warning: {error}"));
        }
        Ok(SavedReport { report, ended: ended.is_some() })
    }
}

fn explain(
    error: SavedProofError,
    chain: &PolicyChain,
    sent: &SentRequest,
    received: &ReceivedResponse,
) -> Failure {
    if let SavedProofError::Receipt(error) = error {
        let verify = |sent: &_| Assurance::of_receipt(chain.for_response(received), sent, received);
        return suggest_chain(Failure::not_verified(
            error.code(),
            receipt_cause(error, sent, verify),
        ));
    }
    let (failure, epoch) = (Failure::not_verified(error.code(), error), named_epoch(received));
    if chain.at(epoch).is_none() {
        return failure
            .hint("the members have changed; get all policies with `quorate policy chain`");
    }
    Failure { hint: policies::recovery_hint(chain, epoch), ..failure }
}

fn suggest_chain(failure: Failure) -> Failure {
    match &*failure.code {
        "receipt-stranger" | "quorum-missing" if failure.hint.is_none() => {
            failure.hint("if members have changed, get all policies with `quorate policy chain`")
        }
        _ => failure,
    }
}

/// A saved HTTP message. If an editor changed its encoding or line ends, the change is undone.
struct SavedMessage {
    path: PathBuf,
    bytes: Vec<u8>,
    edit: Option<Edit>,
}

impl SavedMessage {
    fn read(path: &Path) -> Result<Self, Failure> {
        let bytes = files::read(path)?;
        let (bytes, edit) = match restored(&bytes) {
            Some((bytes, edit)) => (bytes, Some(edit)),
            None => (bytes, None),
        };
        Ok(Self { path: path.to_owned(), bytes, edit })
    }

    /// Returns the hint to show if the file was changed by an editor and does not verify.
    fn edit_hint(&self) -> Option<String> {
        let (path, edit) = (self.path.display(), self.edit?);
        Some(format!("an editor saved {path} {edit}; use the original file that `--save` wrote"))
    }
}

/// Prints a failed verification as the result, if results are JSON.
fn print_unverified(console: &Console, failure: &Failure) {
    if console.is_json() && failure.exit == Exit::NotVerified {
        console.json(&unverified(failure));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args as _, FromArgMatches as _};

    fn parse(line: &str) -> Result<Verify, clap::Error> {
        let command = Verify::augment_args(clap::Command::new("verify"));
        Verify::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)
    }

    #[test]
    fn a_soft_receipt_is_rejected_if_it_is_too_old() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proof/testdata/layer2");
        let policy = crate::trust::read_policy(&dir.join("policy.txt")).unwrap();
        let request = SavedMessage::read(&dir.join("request.http")).unwrap();
        let (sent, mut soft) = files::read_saved(&dir).unwrap();
        soft.fields.retain(|(name, _)| name != "quorate-final");
        let bytes = quorate_proof::write_response(&soft, &sent.method);
        let response = SavedMessage { path: PathBuf::new(), bytes, edit: None };
        let check = |max_age: u64| {
            let line = format!("verify --request a --response b --max-age {max_age}");
            parse(&line).unwrap().check(
                &mut PolicyTree::of(policy.clone()).unwrap(),
                &request,
                &response,
                &Console::new(crate::console::OutputFormat::Json),
            )
        };
        assert_eq!(check(60).unwrap_err().code, "too-old");
        assert!(matches!(
            check(u64::MAX),
            Ok(SavedReport { report: AnyReport::Soft(_), ended: false })
        ));
    }

    #[test]
    fn an_age_limit_is_still_accepted_with_an_archive() {
        assert!(parse("verify --archive a --max-age 60").is_ok());
    }
}

//! `quorate curl`: sends a request, and verifies the response before showing any of it.

use crate::{
    Console, Exit, Failure,
    arguments::{parse_endpoints, parse_url},
    files,
    http::TIMEOUT_PER_MEBIBYTE,
    keys,
    runtime::block_on,
    tolerance::{self, ToleranceArguments},
    trust,
    verdict::{AnyReport, ReadReport, check_age, unverified},
    wait::Wait,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_client::{
    Assurance, Call, Endpoint, Ground, LayeredAnswer, LayeredError, Options, ProvenRead,
    ReadAnswer, SendError, TransportError, Trusted, Url, receipt::NOT_LEADING, served_policy,
};
use quorate_proof::{
    MembershipLine, ReadKind, ReceivedResponse, SentRequest, write_request, write_response,
};
use serde::Serialize;
use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate curl -X PUT -d hello http://127.0.0.1:7400/kv/greeting\n  \
    quorate curl http://127.0.0.1:7402/kv/greeting\n  \
    quorate curl --save x --max-age 60 http://127.0.0.1:7401/kv/greeting\n  \
    quorate curl -H 'If-Match: \"17\"' -X PUT --data-binary @photo.jpg http://h/kv/photo\n  \
    quorate curl --sign me.key --json @order.json http://h/orders\n  \
    quorate curl --cacert ca.pem https://shop.example/orders\n  \
    quorate curl --also http://127.0.0.1:7401 http://127.0.0.1:7400/kv/greeting\n  \
    quorate curl --wait final http://127.0.0.1:7404/kv/greeting\n\n\
    The body goes to standard output, and the verdict to standard error. Every request gets a\n\
    random Idempotency-Key unless you set one, so that an old response cannot pass for a new\n\
    one. The exit code is 1 if the request is refused. It is 3 if the response has no valid\n\
    proof, and then the body is not shown.")]
pub(crate) struct Curl {
    /// The HTTP method [default: GET, or POST if there is data]
    #[arg(short = 'X', long = "request", value_name = "METHOD")]
    method: Option<String>,
    /// A header, as `Name: value`
    #[arg(short = 'H', long = "header", value_name = "HEADER")]
    headers: Vec<String>,
    /// A name and a password, for the header `Authorization: Basic`
    #[arg(short, long, value_name = "NAME:PASSWORD")]
    user: Option<String>,
    /// Has no effect, because there is no progress meter
    #[arg(short = 's', long = "silent", hide = true)]
    _silent: bool,
    /// Has no effect, because errors are always shown
    #[arg(short = 'S', long = "show-error", hide = true)]
    _show_error: bool,
    /// Data to send; `@FILE` reads a file and `@-` reads standard input, both without line ends. As
    /// in curl, several values are joined with `&`, and the default `Content-Type` is
    /// `application/x-www-form-urlencoded`
    #[arg(short = 'd', long = "data", value_name = "DATA", allow_hyphen_values = true)]
    data: Vec<String>,
    /// Data to send unchanged; `@FILE` reads a file and `@-` reads standard input
    #[arg(long, value_name = "DATA", conflicts_with = "data", allow_hyphen_values = true)]
    data_binary: Option<String>,
    /// Like --data-binary, but the default `Content-Type` and `Accept` are `application/json`
    #[arg(long, value_name = "DATA", conflicts_with_all = ["data", "data_binary"])]
    json: Option<String>,
    /// Send a HEAD request, and print the status line and the headers
    #[arg(short = 'I', long, conflicts_with_all = ["data", "data_binary", "json", "method"])]
    head: bool,
    /// Also print the status line and the headers
    #[arg(short, long)]
    include: bool,
    /// Sign the request (RFC 9421) with this key from `quorate keygen`
    #[arg(long, value_name = "KEY")]
    sign: Option<PathBuf>,
    #[command(flatten)]
    policy: trust::PolicyArgument,
    /// Write request.http and response.http into this folder, for `quorate verify`
    #[arg(long, value_name = "DIR")]
    save: Option<PathBuf>,
    /// Reject a response whose agreed time is more than this many seconds ago
    #[arg(long, value_name = "SECONDS")]
    max_age: Option<u64>,
    /// Another gateway or sequencer of the service, tried if the first gives no verified response
    #[arg(long, value_name = "URL")]
    also: Vec<String>,
    /// Use HTTP/2
    #[arg(long)]
    http2: bool,
    /// Give up after this many seconds, including retries [default: 25, plus 4 per MiB sent, plus
    /// up to 120 while the service's program restarts]
    #[arg(long, value_name = "SECONDS")]
    max_time: Option<u64>,
    /// The receipt to wait for, if a sequencer answers
    #[arg(long, value_enum, default_value_t)]
    wait: Wait,
    /// Ask for a GET or HEAD that is proven, but not ordered or logged. `current` is as new as an
    /// ordered one. `after=N` is the answer at entry N or later, and needs only f+1 replicas
    #[arg(long, value_name = "KIND")]
    read: Option<ReadKind>,
    #[command(flatten)]
    tolerance: ToleranceArguments,
    /// The URL to request
    url: String,
}

#[derive(Serialize)]
struct ResponseReport<'a> {
    #[serde(flatten)]
    report: &'a AnyReport,
    endpoint: String,
    status: u16,
    #[serde(rename = "fields")]
    headers: &'a [(String, String)],
    /// The body, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    /// The body, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

impl Curl {
    /// Sends the request, then verifies and prints the response.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let url = parse_url(&self.url)?;
        let call = self.call(&url)?;
        // A request must not take effect if its response cannot be saved.
        self.save.as_deref().map(files::prepare_folder).transpose()?;
        block_on(self.request(&url, call, console))?
    }

    async fn request(&self, url: &Url, call: Call, console: &Console) -> Result<Exit, Failure> {
        let mut trusted = self.policy.find(&url.endpoint)?;
        let endpoints = [vec![url.endpoint.clone()], parse_endpoints(&self.also)?].concat();
        let deadline = self.deadline(call.body.len());
        let authorities = self.policy.authorities();
        let options = Options { http2: self.http2, authorities, deadline, ..Options::default() };
        let file = self.policy.given();
        let mut client =
            crate::policies::client(&trusted.policy, file.as_deref(), &endpoints, options)?
                .waiting_for_restarts(&endpoints, crate::http::restart_wait(self.max_time))
                .allowing_per_mebibyte(TIMEOUT_PER_MEBIBYTE)
                .tolerating(self.tolerance.tolerance());
        if let Some(path) = &self.sign {
            client = client.signing_as(keys::request_signer(path)?);
        }
        let is_write = !matches!(call.method.as_str(), "GET" | "HEAD");
        let given = client.policies();
        let answer = match self.read {
            Some(kind) => client.read(&endpoints, call, kind).await,
            None => client.call(&endpoints, call).await.map(|it| ReadAnswer::Ordered(it.into())),
        };
        if let Some(chain) =
            client.policies().filter(|chain| chain.has_changes() && Some(chain) != given.as_ref())
        {
            match &trusted.ground {
                Ground::Given(path) if !console.is_json() => console.note(format_args!(
                    "note: {} is of an earlier epoch; renew it with `quorate policy chain`",
                    path.display()
                )),
                Ground::Given(_) => {}
                Ground::Pinned(_) => crate::policies::advance_pins(&chain, &endpoints, console),
            }
            trusted.policy = chain.current().unwrap_or(trusted.policy);
        }
        let unanswered = match answer {
            Ok(ReadAnswer::Read(read)) => return self.show_read(&trusted, &read, console),
            Ok(ReadAnswer::Ordered(answer)) => return self.show(&trusted, &answer, console),
            Err(unanswered) => unanswered,
        };
        let key = unanswered.key.clone();
        let error = client.main_error(unanswered);
        let was_sent = !matches!(error, LayeredError::Send(SendError::Unsendable(_)));
        let mut failure = self.explain(url, &trusted, error, console).await;
        if failure.code == "policy-fork" {
            failure.exit = Exit::NotVerified;
        }
        let blames_key = ["key-form", "key-too-short", "answer-withheld"].contains(&&*failure.code);
        if is_write && was_sent && !blames_key {
            let retry = format!("to repeat this write safely, add -H 'Idempotency-Key: {key}'");
            failure.hint = Some(failure.hint.map_or(retry.clone(), |it| format!("{it}; {retry}")));
        }
        Err(failure)
    }

    /// Returns `--max-time`, or by default enough time for two attempts with a body of this size.
    fn deadline(&self, bytes: usize) -> Duration {
        let mebibytes = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        let default = Options::default().deadline + TIMEOUT_PER_MEBIBYTE * 2 * mebibytes;
        self.max_time.map_or(default, Duration::from_secs)
    }

    fn show(
        &self,
        trusted: &Trusted,
        answer: &LayeredAnswer,
        console: &Console,
    ) -> Result<Exit, Failure> {
        // A failover repeats its attempts many times, and to ask the standby first is normal.
        let is_from_gateway = matches!(answer.assurance, Assurance::Proof(_));
        let failures = answer.passed_over.iter().filter(|(_, error)| {
            !error.is_passing() || is_from_gateway && error.code() != NOT_LEADING
        });
        for (endpoint, error) in failures {
            console.note(format_args!("note: {endpoint}: {}: {error}", error.code()));
        }
        self.save(&answer.sent, &answer.response, &answer.endpoint)?;
        let report = AnyReport::new(
            &answer.assurance,
            crate::groups::origin_for(&trusted.policy, &answer.sent),
        )
        .with_elapsed(answer.elapsed);
        self.print(&report, &answer.endpoint, &answer.response, console)?;
        Ok(Exit::Done)
    }

    fn show_read(
        &self,
        trusted: &Trusted,
        read: &ProvenRead,
        console: &Console,
    ) -> Result<Exit, Failure> {
        for (endpoint, error) in &read.passed_over {
            console.note(format_args!("note: {endpoint}: {}: {error}", error.code()));
        }
        self.save(&read.sent, &read.response, &read.endpoint)?;
        let origin = crate::groups::origin_for(&trusted.policy, &read.sent);
        let report = ReadReport::new(&read.verdict, origin);
        self.print(
            &AnyReport::Read(report).with_elapsed(read.elapsed),
            &read.endpoint,
            &read.response,
            console,
        )?;
        Ok(Exit::Done)
    }

    /// Prints a verified response, unless it is older than `--max-age` allows.
    fn print(
        &self,
        report: &AnyReport,
        endpoint: &Endpoint,
        response: &ReceivedResponse,
        console: &Console,
    ) -> Result<(), Failure> {
        check_age(report.time(), self.max_age)?;
        if console.is_json() {
            let body = std::str::from_utf8(&response.body).ok();
            console.json(&ResponseReport {
                report,
                endpoint: endpoint.to_string(),
                status: response.status,
                headers: &response.fields,
                body,
                body_base64: body.is_none().then(|| STANDARD.encode(&response.body)),
            });
            return Ok(());
        }
        // Print the verdict first, so that it starts a line even if the body does not end one.
        console.note(report.line());
        if self.include || self.head {
            let mut head = format!("HTTP/1.1 {}\n", response.status);
            for (name, value) in &response.fields {
                head.push_str(&format!("{name}: {value}\n"));
            }
            console.line(head);
        }
        console.bytes(&response.body);
        let ends_line = response.body.last().is_none_or(|&byte| byte == b'\n');
        if !ends_line && std::io::stdout().is_terminal() {
            console.line("");
        }
        Ok(())
    }

    /// Builds the failure for a request that got no verified response.
    async fn explain(
        &self,
        url: &Url,
        trusted: &Trusted,
        error: LayeredError,
        console: &Console,
    ) -> Failure {
        let code = error.code().to_owned();
        let failure = match error {
            LayeredError::Send(SendError::Unsendable(_)) => return Failure::failed(code, error),
            LayeredError::Send(SendError::Transport(ref cause)) => {
                let hint = match cause {
                    TransportError::Untrusted(_)
                    | TransportError::Authorities(_)
                    | TransportError::Handshake(_)
                    | TransportError::NoHttp => trust::transport_hint(cause),
                    TransportError::TimedOut(_) => {
                        "raise `--max-time`, or add another gateway with `--also URL`"
                    }
                    _ => "is the gateway running? `--also URL` adds another one to try",
                };
                return Failure::failed(code, format!("{}: {error}", url.endpoint)).hint(hint);
            }
            LayeredError::Send(SendError::Refused(refused)) => {
                if console.is_json() {
                    console.json(&serde_json::json!({
                        "verified": false, "refused": true, "status": refused.status,
                        "code": refused.code, "reason": refused.detail,
                    }));
                }
                let message = format!("{} (status {}, not proven)", refused.detail, refused.status);
                let hint = format!("`quorate explain {}` has details", refused.code);
                return Failure::failed(refused.code, message).hint(hint);
            }
            LayeredError::Receipt(failed) => {
                if let Err(failure) = self.save(&failed.sent, &failed.response, &url.endpoint) {
                    return failure;
                }
                // Headers may only look changed, and then a second check names the cause.
                AnyReport::verify_receipt(&trusted.policy, &failed.sent, &failed.response)
                    .err()
                    .filter(|_| code == "field-unbound")
                    .unwrap_or_else(|| Failure::not_verified(code, &failed.reason))
            }
            LayeredError::Send(SendError::NotVerified(failed)) => {
                if let Err(failure) = self.save(&failed.sent, &failed.response, &url.endpoint) {
                    return failure;
                }
                Failure::not_verified(code, &failed.reason)
            }
        };
        let failure = match self.changed_policy(url, trusted).await {
            Some(changed) => changed,
            None if failure.code == "field-unbound" => failure.hint(tolerance::HINT),
            None if failure.code == "index-differs" && self.read.is_some() => failure.hint(
                "has the log reached the entry that --read names? `quorate status` shows its size",
            ),
            None => failure.hint(
                "the response is not shown, because it has no valid proof; try another gateway, \
                 and check `quorate status`",
            ),
        };
        if console.is_json() {
            console.json(&unverified(&failure));
        }
        failure
    }

    /// Returns a failure if the gateway serves a policy that differs from the trusted one.
    async fn changed_policy(&self, url: &Url, trusted: &Trusted) -> Option<Failure> {
        let (path, forget) = match &trusted.ground {
            Ground::Given(path) => (path, ""),
            Ground::Pinned(path) => {
                (path, "; if its operators confirm that, pin their file with `quorate policy pin`")
            }
        };
        let served = served_policy(&url.endpoint, &self.policy.authorities()).await.ok()?;
        // A policy that trusts only some of the served sites or groups is no change.
        let is_narrowed =
            !served.site_names().is_empty() && served.origin_text() == trusted.policy.origin_text();
        if is_narrowed
            || served.parts().contains(&trusted.policy)
            || served.text() == trusted.policy.text()
        {
            return None;
        }
        let message = format!(
            "{} serves a policy that differs from {}, and no proof links the two",
            url.endpoint,
            path.display()
        );
        let hint = match MembershipLine::of(&served) {
            Ok(Some(_)) if served.origin_text() == trusted.policy.origin_text() => {
                format!("after a recovery, get the new policy.txt from the operators{forget}")
            }
            _ => format!("this is a different cluster, or it was set up again{forget}"),
        };
        Some(Failure::not_verified("policy-changed", message).hint(hint))
    }

    fn save(
        &self,
        sent: &SentRequest,
        response: &ReceivedResponse,
        endpoint: &Endpoint,
    ) -> Result<(), Failure> {
        let Some(dir) = &self.save else { return Ok(()) };
        files::write_all(&[
            (&dir.join("request.http"), &write_request(sent, endpoint.authority())),
            (&dir.join("response.http"), &write_response(response, &sent.method)),
        ])
    }

    fn call(&self, url: &Url) -> Result<Call, Failure> {
        let mut headers =
            self.headers.iter().map(|text| parse_header(text)).collect::<Result<Vec<_>, _>>()?;
        let body = self.body()?;
        let mut default = |name: &str, value: &str| {
            if !headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name)) {
                headers.push((name.to_owned(), value.to_owned()));
            }
        };
        if self.json.is_some() {
            default("content-type", "application/json");
            default("accept", "application/json");
        } else if body.is_some() {
            default("content-type", "application/x-www-form-urlencoded");
        }
        if let Some(user) = &self.user {
            default("authorization", &basic_authorization(user)?);
        }
        default("user-agent", concat!("quorate/", env!("CARGO_PKG_VERSION")));
        let method = match &self.method {
            Some(method) => method.clone(),
            None if self.head => "HEAD".to_owned(),
            None if body.is_some() => "POST".to_owned(),
            None => "GET".to_owned(),
        };
        let path = url.path.clone();
        let query = url.query.clone();
        let body = body.unwrap_or_default();
        Ok(self.wait.apply(Call { method, path, query, fields: headers, body }))
    }

    fn body(&self) -> Result<Option<Bytes>, Failure> {
        if let Some(data) = self.data_binary.as_ref().or(self.json.as_ref()) {
            return Ok(Some(read_data(data, false)?.into()));
        }
        if self.data.is_empty() {
            return Ok(None);
        }
        let parts =
            self.data.iter().map(|data| read_data(data, true)).collect::<Result<Vec<_>, _>>()?;
        Ok(Some(parts.join(&b'&').into()))
    }
}

/// Returns the bytes of a data argument: the text itself, or the file that `@FILE` names.
fn read_data(data: &str, drop_line_ends: bool) -> Result<Vec<u8>, Failure> {
    let Some(file) = data.strip_prefix('@') else { return Ok(data.as_bytes().to_vec()) };
    let mut bytes = files::read_input(Path::new(file), u64::MAX)?;
    if drop_line_ends {
        bytes.retain(|byte| !matches!(byte, b'\r' | b'\n' | 0));
    }
    Ok(bytes)
}

fn parse_header(text: &str) -> Result<(String, String), Failure> {
    let (name, value) = text.split_once(':').ok_or_else(|| {
        Failure::usage("header-form", format!("`{text}` is not a header"))
            .hint("write it as 'Name: value'")
    })?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

fn basic_authorization(user: &str) -> Result<String, Failure> {
    if !user.contains(':') {
        return Err(Failure::usage("header-form", "--user has no password")
            .hint("write it as NAME:PASSWORD, or as NAME: if the password is empty"));
    }
    Ok(format!("Basic {}", STANDARD.encode(user)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        curl: Curl,
    }

    fn authorizations(options: &[&str]) -> Result<Vec<String>, Failure> {
        let Line { curl } = Line::parse_from([&["curl", "http://shop.example/"], options].concat());
        let mut fields = curl.call(&parse_url(&curl.url)?)?.fields;
        fields.retain(|(name, _value)| name.eq_ignore_ascii_case("authorization"));
        Ok(fields.into_iter().map(|(_name, value)| value).collect())
    }

    #[test]
    fn a_login_is_written_as_for_curl() {
        // The example of RFC 7617.
        let login = authorizations(&["-sS", "-u", "Aladdin:open sesame"]).unwrap();
        assert_eq!(login, ["Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="]);
        let both = authorizations(&["-u", "a:b", "-H", "Authorization: Bearer c"]).unwrap();
        assert_eq!(both, ["Bearer c"]);
        assert_eq!(authorizations(&["-u", "Aladdin"]).unwrap_err().code, "header-form");
    }
}

//! Serves one instance to a person or a test client, and writes their requests to a replay file.

use super::{
    instances::{BODY_BYTES_MAX, Instance, Launcher},
    replay::{self, Line},
    settings::{CALL_WAIT, Settings},
};
use crate::{Console, Failure, runtime::stop_signal};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use quorate_host::{CallRules, program::Mechanism};
use quorate_proof::passing::joined_fields;
use quorate_system::clock::wall_clock;
use quorate_types::Response;
use serde_json::json;
use std::{
    collections::BTreeSet, error::Error, fs::File, io::Write as _,
    os::unix::fs::OpenOptionsExt as _, path::Path,
};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};

/// A request, and where its response goes.
type Waiting = (Line, oneshot::Sender<Response>);

/// Records requests in a new file until a signal comes.
pub(super) async fn record(
    path: &Path,
    mut settings: Settings,
    adds_runtimes: bool,
    console: &Console,
) -> Result<(), Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(Failure::usage("program-options", format!("{} exists", path.display()))
            .hint("check it with --replay, or record into another file"));
    }
    let mut stop = std::pin::pin!(stop_signal()?);
    let listener = TcpListener::bind("127.0.0.1:0").await.and_then(|it| Ok((it.local_addr()?, it)));
    let (address, listener) = listener.map_err(|error| Failure::failed("doctor-start", error))?;
    let launcher = Launcher::new(None)?;
    settings.rules = at_host(&settings.rules, address.to_string());
    if !settings.is_call_timeout_given {
        settings.rules.call_timeout = CALL_WAIT;
    }
    let (mut instance, runtimes) = tokio::select! {
        started = start(&launcher, &mut settings, adds_runtimes) => started?,
        () = &mut stop => return Err(Failure::failed("stopped", "stopped before the recording")),
    };
    let failed = |error| Failure::file(path, &error);
    let edition = settings.spec().map(|spec| spec.rules().edition);
    let header = launcher.recording(address.to_string(), runtimes, edition)?;
    // The requests may hold passwords.
    let mut file =
        File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
    writeln!(file, "{}", json!(header)).map_err(failed)?;
    let url = format!("http://{address}");
    let mut text = format!("recording: use the program at {url}, and then press Ctrl-C");
    // Many applications print their first password there.
    let output = instance.output.as_ref().map(|path| path.display().to_string());
    if let Some(output) = &output {
        text += &format!("\nits output is in {output}");
    }
    console.result(&json!({ "event": "recording", "url": url, "output": output }), text);
    let (sender, receiver) = mpsc::channel(1);
    let result = tokio::select! {
        result = execute(receiver, &mut instance, &settings.rules, file) => result.map_err(failed),
        () = accept(listener, sender) => Ok(()),
        () = stop => Ok(()),
    };
    instance.stop().await;
    result
}

/// Starts the instance. Returns it with the mechanisms that were added for its runtimes: later ones
/// would change its session ids, and void the recorded cookies.
async fn start(
    launcher: &Launcher,
    settings: &mut Settings,
    adds_runtimes: bool,
) -> Result<(Instance, BTreeSet<Mechanism>), Failure> {
    let instance = launcher.instance(settings, 0).await?;
    let runtimes = instance.runtimes();
    if !(adds_runtimes && settings.add_mechanisms(&runtimes)) {
        return Ok((instance, BTreeSet::new()));
    }
    instance.stop().await;
    let hint = "it started without `java` and `go`; name the other mechanisms with --agree";
    Ok((launcher.instance(settings, 0).await.map_err(|it| it.hint(hint))?, runtimes))
}

/// Returns the rules under which a program sees this host, which forms and redirects depend on.
pub(super) fn at_host(rules: &CallRules, authority: String) -> CallRules {
    CallRules { authority, public_urls: Vec::new(), ..rules.clone() }
}

async fn execute(
    mut requests: mpsc::Receiver<Waiting>,
    instance: &mut Instance,
    rules: &CallRules,
    mut file: File,
) -> std::io::Result<()> {
    for index in 1.. {
        let Some((line, reply)) = requests.recv().await else { break };
        let time = wall_clock();
        let line = Line { time: Some(time.0), ..line };
        file.write_all(format!("{}\n", json!(line)).as_bytes())?;
        let call = replay::call(index, time, replay::request(line, &rules.coverage).into());
        let response = instance.send(&call).await;
        // The client may have left.
        let _ =
            reply.send(response.unwrap_or_else(|it| Response::problem(502, "copies-silent", &it)));
    }
    Ok(())
}

async fn accept(listener: TcpListener, sender: mpsc::Sender<Waiting>) {
    while let Ok((socket, _)) = listener.accept().await {
        let sender = sender.clone();
        let service = service_fn(move |request| respond(request, sender.clone()));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

async fn respond(
    request: http::Request<Incoming>,
    sender: mpsc::Sender<Waiting>,
) -> Result<http::Response<Full<Bytes>>, Box<dyn Error + Send + Sync>> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes();
    let headers = head.headers.iter().filter_map(|it| Some((it.0.as_str(), it.1.to_str().ok()?)));
    let text = str::from_utf8(&body).ok();
    let line = Line {
        method: head.method.to_string(),
        path: head.uri.path_and_query().map_or("/", |it| it.as_str()).to_owned(),
        headers: joined_fields(headers),
        body: text.filter(|it| !it.is_empty()).map(Into::into),
        body_base64: text.is_none().then(|| BASE64_STANDARD.encode(&body)),
        time: None,
    };
    let (reply, response) = oneshot::channel();
    sender.send((line, reply)).await?;
    let Response { status, fields, body } = response.await?;
    let builder = http::Response::builder().status(status);
    Ok(fields
        .into_iter()
        .fold(builder, |it, (name, value)| it.header(name, value))
        .body(body.into())?)
}

//! Serves one instance to a person or a test client, and writes their requests to a replay file.

use super::{
    instances::{BODY_BYTES_MAX, Instance, Launcher},
    progress::say,
    replay::{self, Line},
    settings::{CALL_WAIT, Settings},
};
use crate::{
    Console, Failure,
    runtime::{listen, stop_signal},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use quorate_host::CallRules;
use quorate_proof::{PublicUrl, passing::joined_fields, public_url::FORWARDED};
use quorate_system::clock::wall_clock;
use quorate_types::Response;
use quorate_version::Mechanism;
use serde_json::json;
use std::{
    collections::BTreeSet,
    error::Error,
    fs::File,
    io::Write as _,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::Duration,
};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};

/// That of `quorate dev`, so that one setting of a program's own URL suits both.
const USUAL_PORT: u16 = 7400;

/// A request, and where its response goes.
type Waiting = (Line, oneshot::Sender<Response>);

/// Records requests in a new file until a signal comes. Returns how long the program's start took,
/// and the launcher, which has the images unpacked.
pub(super) async fn record(
    path: &Path,
    port: Option<u16>,
    mut settings: Settings,
    adds_runtimes: bool,
    console: &Console,
) -> Result<(Duration, Launcher), Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(Failure::usage("program-options", format!("{} exists", path.display()))
            .hint("check it with --replay, or record into another file"));
    }
    let mut stop = std::pin::pin!(stop_signal()?);
    let listener = bind(port, console).await?;
    let address = listener.local_addr().map_err(|error| Failure::failed("doctor-start", error))?;
    let launcher = Launcher::new(None)?;
    settings.rules = at_host(&settings.rules, address.to_string());
    if !settings.is_call_timeout_given {
        settings.rules.call_timeout = CALL_WAIT;
    }
    let (mut instance, runtimes) = tokio::select! {
        started = start(&launcher, &mut settings, adds_runtimes, console) => started?,
        never = launcher.starts.show(console) => match never {},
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
    console.end_phase();
    let (sender, receiver) = mpsc::channel(1);
    let result = tokio::select! {
        result = execute(receiver, &mut instance, &settings.rules, file) => result.map_err(failed),
        () = accept(listener, address, sender) => Ok(()),
        () = stop => Ok(()),
    };
    console.set_detail(None);
    console.begin_phase("checking the program");
    say(console, "the requests are saved, and the check begins; another Ctrl-C would end it");
    let start = instance.stop().await.start;
    launcher.starts.reset();
    result.and(Ok((start, launcher)))
}

async fn bind(port: Option<u16>, console: &Console) -> Result<TcpListener, Failure> {
    let at = |port| listen((Ipv4Addr::LOCALHOST, port).into());
    match at(port.unwrap_or(USUAL_PORT)).await {
        Err(failure) if port.is_none() && failure.code == "port-in-use" => {
            say(console, format!("port {USUAL_PORT} is in use, so the recording takes another"));
            at(0).await
        }
        result => result.map_err(|failure| failure.hint("choose another one with --port")),
    }
}

/// Starts the instance. Returns it with the mechanisms that were added for its runtimes: later ones
/// would change its session ids, and void the recorded cookies.
async fn start(
    launcher: &Launcher,
    settings: &mut Settings,
    adds_runtimes: bool,
    console: &Console,
) -> Result<(Instance, BTreeSet<Mechanism>), Failure> {
    let instance = launcher.first_instance(settings, console).await?;
    let runtimes = instance.runtimes();
    if !(adds_runtimes && settings.add_mechanisms(&runtimes)) {
        return Ok((instance, BTreeSet::new()));
    }
    settings.fit_start(instance.stop().await.start);
    let hint = "it started without `java` and `go`; name the other mechanisms with --agree";
    let instance = launcher.first_instance(settings, console).await;
    Ok((instance.map_err(|failure| failure.hint(hint))?, runtimes))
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
        let call = replay::call(index, time, replay::request(line.clone(), &rules.coverage).into());
        let response = instance.send(&call).await;
        let status = response.as_ref().ok().map(|response| response.status);
        let line = Line { time: Some(time.0), status, ..line };
        file.write_all(format!("{}\n", json!(line)).as_bytes())?;
        // The client may have left.
        let _ =
            reply.send(response.unwrap_or_else(|it| Response::problem(502, "copies-silent", &it)));
    }
    Ok(())
}

async fn accept(listener: TcpListener, address: SocketAddr, sender: mpsc::Sender<Waiting>) {
    while let Ok((socket, _)) = listener.accept().await {
        let sender = sender.clone();
        let service = service_fn(move |request| respond(request, address, sender.clone()));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

/// Any web page can guess the port, and point its own name at this machine.
fn local_url(host: &str) -> Option<PublicUrl> {
    let url = PublicUrl::new(false, host)?;
    let name = url.authority.split(':').next()?;
    (["127.0.0.1", "localhost"].contains(&name) || name.ends_with(".localhost")).then_some(url)
}

async fn respond(
    request: http::Request<Incoming>,
    address: SocketAddr,
    sender: mpsc::Sender<Waiting>,
) -> Result<http::Response<Full<Bytes>>, Box<dyn Error + Send + Sync>> {
    let (head, body) = request.into_parts();
    let host = head.headers.get(http::header::HOST).and_then(|host| host.to_str().ok());
    let Some(url) = host.and_then(local_url) else {
        let text = format!("the doctor records only at local names, such as http://{address}\n");
        return Ok(http::Response::builder().status(421).body(text.into())?);
    };
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes();
    let headers = head.headers.iter().filter_map(|it| Some((it.0.as_str(), it.1.to_str().ok()?)));
    let text = str::from_utf8(&body).ok();
    let mut headers = joined_fields(headers);
    headers.remove(FORWARDED);
    if url.authority != address.to_string() {
        headers.insert(FORWARDED.to_owned(), url.forwarded());
    }
    let line = Line {
        method: head.method.to_string(),
        path: head.uri.path_and_query().map_or("/", |it| it.as_str()).to_owned(),
        headers,
        body: text.filter(|it| !it.is_empty()).map(Into::into),
        body_base64: text.is_none().then(|| BASE64_STANDARD.encode(&body)),
        ..Line::default()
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

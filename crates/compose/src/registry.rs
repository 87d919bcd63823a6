//! Downloads an image from a registry, by the OCI distribution specification.

use crate::{
    Caller,
    reference::{Reference, is_loopback},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use docker_credential::{CredentialRetrievalError, DockerCredential};
use indicatif::ProgressBar;
use quorate_client::Authorities;
use quorate_image::Image;
use quorate_proof::sha256;
use quorate_types::{Digest, Sha256};
use quorate_version::parse_digest;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Seek as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};
use ureq::{
    Agent, Body,
    http::{Response, StatusCode, Uri},
    tls::{PemItem, RootCerts, TlsConfig, parse_pem},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// A download ends after so many tries that have got no further. The pause between them doubles.
const TRIES_MAX: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// The kind of an error that another try may not have.
const PASSING: ErrorKind = ErrorKind::ConnectionAborted;

const USE_DOCKER: &str = "or run `docker pull`, whose image is then used";

const BLOBS: &str = "blobs/sha256";

const ACCEPT: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json";

/// An index or a manifest.
#[derive(Deserialize)]
struct Document {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    #[serde(default)]
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    size: u64,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

/// The manifest of an image for this machine.
pub(crate) struct Manifest {
    pub(crate) digest: Digest,
    bytes: Vec<u8>,
    /// Its configuration and its layers, each with its length.
    blobs: Vec<(Digest, u64)>,
}

/// One repository.
pub(crate) struct Registry<'a> {
    reference: &'a Reference,
    agent: Agent,
    url: String,
    authorization: Option<String>,
    /// Why the login of `docker login` could not be read.
    login_problem: Option<String>,
}

fn refuse<T>(reason: impl ToString) -> io::Result<T> {
    Err(io::Error::other(reason.to_string()))
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    serde_json::from_slice(bytes).or_else(|_| refuse("the registry's answer is malformed"))
}

fn read_document(response: Response<Body>) -> io::Result<Vec<u8>> {
    let body = response.into_body().into_with_config().limit(DOCUMENT_BYTES_MAX);
    body.read_to_vec().map_err(ureq::Error::into_io)
}

impl Descriptor {
    fn digest(&self) -> io::Result<Digest> {
        let digest = self.digest.strip_prefix("sha256:").and_then(parse_digest);
        digest.map_or_else(|| refuse("the registry names a digest that is no SHA-256"), Ok)
    }

    fn fits_machine(&self) -> bool {
        let is_own =
            |it: &Platform| it.os == "linux" && it.architecture == Image::own_architecture();
        self.platform.as_ref().is_none_or(is_own)
    }
}

fn tls_config() -> TlsConfig {
    let pem =
        Authorities::of_system().path().and_then(|path| fs::read(path).ok()).unwrap_or_default();
    let roots = Vec::from_iter(parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    }));
    TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .build()
}

impl<'a> Registry<'a> {
    pub(crate) fn new(reference: &'a Reference) -> Self {
        let is_local = is_loopback(reference.host());
        // A redirect gets no `Authorization` by default.
        let mut config = Agent::config_builder()
            .https_only(!is_local)
            .http_status_as_error(false)
            // A request fails if the registry has closed the connection meanwhile.
            .max_idle_connections(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(READ_TIMEOUT))
            .tls_config(tls_config());
        if is_local {
            config = config.proxy(None);
        }
        let scheme = if is_local { "http" } else { "https" };
        let url = format!("{scheme}://{}/v2/{}", reference.host(), reference.repository);
        Self {
            reference,
            agent: config.build().new_agent(),
            url,
            authorization: None,
            login_problem: None,
        }
    }

    /// Logs in whenever the registry asks, because a token may expire during a download.
    fn get(&mut self, path: &str, offset: u64) -> io::Result<Response<Body>> {
        let send = |registry: &Self| {
            let mut request = registry.agent.get(format!("{}/{path}", registry.url));
            if let Some(authorization) = &registry.authorization {
                request = request.header("authorization", authorization);
            }
            if offset > 0 {
                request = request.header("range", format!("bytes={offset}-"));
            }
            request.header("accept", ACCEPT).call().map_err(unreachable)
        };
        let mut response = send(self)?;
        if response.status() == StatusCode::UNAUTHORIZED {
            self.authorization = self.authorize(&response)?;
            response = send(self)?;
        }
        self.check_status(response)
    }

    fn check_status(&self, response: Response<Body>) -> io::Result<Response<Body>> {
        let status = response.status();
        let remedy = match (status.as_u16(), &self.login_problem) {
            (200 | 206, _) => return Ok(response),
            (401 | 403, Some(problem)) => format!("{problem}; repair that, {USE_DOCKER}"),
            (401 | 403, None) => {
                format!(
                    "check the name, and run `docker login` if the image is private, {USE_DOCKER}"
                )
            }
            (404, _) => "check the name and the tag".to_owned(),
            (429, _) => "wait, or run `docker login`".to_owned(),
            _ => format!("try again later, {USE_DOCKER}"),
        };
        let kind = if status.is_server_error() { PASSING } else { ErrorKind::Other };
        Err(io::Error::new(kind, format!("the registry answers {status}; {remedy}")))
    }

    fn authorize(&mut self, refusal: &Response<Body>) -> io::Result<Option<String>> {
        let credential = docker_credential::get_credential(self.reference.login());
        self.login_problem = credential.as_ref().err().and_then(login_problem);
        let basic = match &credential {
            Ok(DockerCredential::UsernamePassword(user, password)) => {
                Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))))
            }
            _ => None,
        };
        let header = refusal.headers().get("www-authenticate").and_then(|it| it.to_str().ok());
        let challenges =
            http_auth::parse_challenges(header.unwrap_or_default()).unwrap_or_default();
        let Some(bearer) = challenges.iter().find(|it| it.scheme.eq_ignore_ascii_case("bearer"))
        else {
            return Ok(basic);
        };
        let parameter = |name: &str| {
            let found = bearer.params.iter().find(|(key, _value)| key.eq_ignore_ascii_case(name));
            found.map(|(_key, value)| value.to_unescaped()).unwrap_or_default()
        };
        let is_private = |realm: &Uri| {
            realm.scheme_str() == Some("https") || realm.host().is_some_and(is_loopback)
        };
        let Some(realm) = parameter("realm").parse::<Uri>().ok().filter(is_private) else {
            return refuse(format!(
                "the registry asks for a login without HTTPS; use another, {USE_DOCKER}"
            ));
        };
        let scope = format!("repository:{}:pull", self.reference.repository);
        let service = parameter("service");
        let asked = [("service", &*service), ("scope", &scope)];
        let sent = if let Ok(DockerCredential::IdentityToken(token)) = &credential {
            let grant = [
                ("grant_type", "refresh_token"),
                ("refresh_token", token),
                ("client_id", "quorate"),
            ];
            self.agent.post(realm).send_form(asked.into_iter().chain(grant))
        } else {
            let mut request = self.agent.get(realm).query_pairs(asked);
            if let Some(basic) = basic {
                request = request.header("authorization", basic);
            }
            request.call()
        };
        let response = self.check_status(sent.map_err(unreachable)?)?;
        let Token { token, access_token } = parse(&read_document(response)?)?;
        Ok(token.or(access_token).map(|token| format!("Bearer {token}")))
    }

    pub(crate) fn find_manifest(&mut self) -> io::Result<Manifest> {
        let mut version = self.reference.version();
        let mut expected = self.reference.digest;
        // An index may name another one.
        for _depth in 0..3 {
            let bytes = read_document(self.get(&format!("manifests/{version}"), 0)?)?;
            let digest = sha256(&bytes);
            if expected.is_some_and(|expected| expected != digest) {
                return refuse(format!(
                    "the registry's manifest does not have the digest {version}"
                ));
            }
            let Document { manifests, config, layers } = parse(&bytes)?;
            if let Some(config) = config {
                let all = [config].into_iter().chain(layers).map(|it| Ok((it.digest()?, it.size)));
                return Ok(Manifest { digest, bytes, blobs: all.collect::<io::Result<_>>()? });
            }
            let Some(own) = manifests.into_iter().flatten().find(Descriptor::fits_machine) else {
                break;
            };
            expected = Some(own.digest()?);
            version = own.digest;
        }
        refuse(format!("the registry has no such image for linux/{}", Image::own_architecture()))
    }

    /// Writes an image to a new OCI folder. It shares the blobs that the `others` have. Each new
    /// one also stays in the folder `kept`, in case a later one fails.
    pub(crate) fn download(
        &mut self,
        Manifest { digest, bytes, blobs }: &Manifest,
        [folder, kept]: [&Path; 2],
        others: &[PathBuf],
        caller: &dyn Caller,
    ) -> io::Result<()> {
        let total = blobs.iter().fold(0_u64, |sum, (_digest, length)| sum.saturating_add(*length));
        if total > Image::BYTES_MAX {
            return refuse(format!("it is larger than {} GiB", Image::BYTES_MAX >> 30));
        }
        fs::create_dir_all(folder.join(BLOBS))?;
        fs::create_dir_all(kept.join(BLOBS))?;
        let bar = caller.progress_bar(total);
        for (digest, length) in blobs {
            let name = Path::new(BLOBS).join(digest.to_string());
            let path = folder.join(&name);
            let has_it = |other: &&PathBuf| {
                File::open(other.join(&name)).and_then(hash_of).is_ok_and(|it| it == *digest)
            };
            let is_shared = others
                .iter()
                .find(has_it)
                .is_some_and(|it| fs::hard_link(it.join(&name), &path).is_ok());
            if is_shared || path.exists() {
                bar.inc(*length);
                continue;
            }
            self.download_blob(digest, *length, &mut File::create_new(&path)?, &bar)?;
            // This only saves time.
            let _ = fs::hard_link(path, kept.join(name));
        }
        bar.finish_and_clear();
        fs::write(folder.join(BLOBS).join(digest.to_string()), bytes)?;
        let manifest = json!({ "digest": format!("sha256:{digest}"), "size": bytes.len() });
        let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
        fs::write(folder.join("index.json"), index.to_string())
    }

    /// Goes on where a connection has broken, if the registry can.
    fn download_blob(
        &mut self,
        digest: &Digest,
        length: u64,
        file: &mut File,
        bar: &ProgressBar,
    ) -> io::Result<()> {
        let (mut hash, mut furthest, mut tries) = (Sha256::default(), 0, 0);
        loop {
            let offset = file.stream_position()?;
            let copied = self.get(&format!("blobs/sha256:{digest}"), offset).and_then(|response| {
                let range = response.headers().get("content-range").map(|it| it.as_bytes());
                if !range.is_some_and(|it| it.starts_with(format!("bytes {offset}-").as_bytes())) {
                    hash = Sha256::default();
                    bar.dec(offset);
                    file.rewind()?;
                }
                let left = length - file.stream_position()?;
                copy(bar.wrap_read(response.into_body().into_reader()), file, left, &mut hash)
            });
            let reached = file.stream_position()?;
            tries = if reached > furthest { 1 } else { tries + 1 };
            furthest = furthest.max(reached);
            match copied {
                Ok(()) => break,
                Err(error) if error.kind() != PASSING || tries == TRIES_MAX => return Err(error),
                Err(_passing) => thread::sleep(FIRST_PAUSE * (1 << (tries - 1))),
            }
        }
        if hash.finish() != *digest {
            return refuse(format!(
                "the registry's blob does not have its digest, sha256:{digest}"
            ));
        }
        Ok(())
    }
}

fn unreachable(error: ureq::Error) -> io::Error {
    let reason = format!("the registry cannot be reached: {error}; try again, {USE_DOCKER}");
    io::Error::new(PASSING, reason)
}

/// Returns `None` if the user has no login. A helper's output could have the password.
fn login_problem(error: &CredentialRetrievalError) -> Option<String> {
    let reason = match error {
        CredentialRetrievalError::NoCredentialConfigured
        | CredentialRetrievalError::ConfigNotFound => return None,
        CredentialRetrievalError::HelperFailure { stdout, .. } if stdout.contains("not found") => {
            return None;
        }
        CredentialRetrievalError::HelperFailure { helper, .. } => format!("{helper} has failed"),
        other => other.to_string(),
    };
    Some(format!("the login of `docker login` cannot be read: {reason}"))
}

fn hash_of(file: File) -> io::Result<Digest> {
    let mut hash = Sha256::default();
    copy(&file, &mut io::sink(), file.metadata()?.len(), &mut hash).map(|()| hash.finish())
}

fn copy(
    from: impl Read,
    to: &mut impl io::Write,
    length: u64,
    hash: &mut Sha256,
) -> io::Result<()> {
    let mut from = from.take(length);
    let mut buffer = vec![0; 256 << 10];
    while from.limit() > 0 {
        let Ok(count @ 1..) = from.read(&mut buffer) else {
            let reason = "the download was cut short; try again, which keeps the finished layers";
            return Err(io::Error::new(PASSING, reason));
        };
        hash.update(&buffer[..count]);
        to.write_all(&buffer[..count])?;
    }
    Ok(())
}

use super::*;
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    sync::Arc,
    thread,
};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Fault {
    Nothing,
    Cut,
    /// Each connection breaks after a part of what was asked for.
    Flaky,
    /// The first one does, and `Range` means nothing.
    CutOnce,
    OtherBytes,
    Down,
}

/// Serves one image behind an index. It wants a token, and redirects its blobs.
struct Registry {
    address: String,
    blobs: BTreeMap<String, Vec<u8>>,
    index: String,
    fault: Mutex<Fault>,
    /// How many bytes of blobs it has sent.
    sent: Mutex<usize>,
}

impl Registry {
    fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut blobs = BTreeMap::new();
        let mut add = |bytes: &[u8]| {
            let digest = format!("sha256:{}", sha256(bytes));
            blobs.insert(digest.clone(), bytes.to_vec());
            json!({ "digest": digest, "size": bytes.len() })
        };
        let config = image_config(&json!({ "Cmd": ["pulled"], "ExposedPorts": { "80": {} } }));
        let manifest = json!({ "config": add(config.as_bytes()), "layers": [add(&LAYER)] });
        let mut foreign = add(b"{}");
        foreign["platform"] = json!({ "os": "linux", "architecture": "s390x" });
        let index = json!({ "manifests": [foreign, add(manifest.to_string().as_bytes())] });
        let address = listener.local_addr().unwrap().to_string();
        let fault = Mutex::new(Fault::Nothing);
        let registry = Arc::new(Self {
            address,
            blobs,
            index: index.to_string(),
            fault,
            sent: Mutex::default(),
        });
        let server = Arc::clone(&registry);
        thread::spawn(move || listener.incoming().for_each(|it| server.answer(it.unwrap())));
        registry
    }

    fn answer(&self, mut client: TcpStream) {
        let lines = BufReader::new(&client).lines().map(Result::unwrap);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let path = head[0].split(' ').nth(1).unwrap();
        let last = path.rsplit('/').next().unwrap();
        let has_token = head.iter().any(|line| line.ends_with("Bearer tea"));
        let fault = *self.fault.lock().unwrap();
        let challenge = format!("www-authenticate: Bearer realm=\"http://{}/token\"", self.address);
        let (mut status, mut body) = match self.blobs.get(last).cloned() {
            _ if fault == Fault::Down => ("503 Down".to_owned(), Vec::new()),
            _ if path.starts_with("/token") => ("200 OK".into(), br#"{"token": "tea"}"#.into()),
            Some(blob) if path.starts_with("/store/") && !has_token => ("200 OK".into(), blob),
            _ if !has_token => (format!("401 No\r\n{challenge}"), Vec::new()),
            _ if path.contains("/blobs/") => (format!("307 Go\r\nlocation: /store/{last}"), vec![]),
            Some(manifest) => ("200 OK".into(), manifest),
            None if last == "missing" => ("404 No".into(), Vec::new()),
            None => ("200 OK".into(), self.index.clone().into()),
        };
        let is_layer = body == LAYER;
        let range =
            head.iter().find_map(|line| line.strip_prefix("range: bytes=")?.strip_suffix('-'));
        if let Some(offset) = range.filter(|_range| is_layer && fault == Fault::Flaky) {
            status = format!("206 Part\r\ncontent-range: bytes {offset}-1023/1024");
            body.drain(..offset.parse::<usize>().unwrap());
        }
        let length = body.len();
        match fault {
            Fault::Cut | Fault::CutOnce if is_layer => body.truncate(9),
            Fault::Flaky if is_layer => body.truncate(150),
            Fault::OtherBytes if is_layer => body[9] = 1,
            _ => {}
        }
        if is_layer && fault == Fault::CutOnce {
            *self.fault.lock().unwrap() = Fault::Nothing;
        }
        *self.sent.lock().unwrap() += if path.starts_with("/store/") { body.len() } else { 0 };
        let head = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close");
        // A client may leave without the body.
        let _ = client.write_all(&[head.as_bytes(), b"\r\n\r\n", &body].concat());
    }

    fn pull(&self, desktop: &Desktop, keys: &str, fault: Fault) -> Result<Application, String> {
        *self.fault.lock().unwrap() = fault;
        desktop.read(&format!("services: {{web: {{image: {}/shop{keys}}}}}", self.address))
    }
}

#[test]
fn an_image_is_pulled_once_and_a_failure_leaves_only_checked_blobs_in_the_cache() {
    let registry = Registry::start();
    let desktop = Desktop::new();
    for (keys, fault, refusal) in [
        ("", Fault::Cut, "cut short"),
        ("", Fault::OtherBytes, "does not have its digest"),
        (":missing", Fault::Nothing, "404 Not Found; check the name"),
        (&format!("@sha256:{}", "1".repeat(64)), Fault::Nothing, "does not have the digest"),
        (", pull_policy: never", Fault::Nothing, "pull_policy is never"),
    ] {
        let found = registry.pull(&desktop, keys, fault).unwrap_err();
        assert!(found.starts_with("the image of \"web\"") && found.contains(refusal), "{found}");
        assert_eq!(desktop.path(".cache/quorate/images").read_dir().unwrap().count(), 2);
    }
    *registry.sent.lock().unwrap() = 0;
    let pulled = registry.pull(&desktop, "", Fault::Flaky).unwrap();
    assert_eq!(*registry.sent.lock().unwrap(), LAYER.len(), "nothing is sent twice");
    let bar = desktop.bars.lock().unwrap().pop().unwrap();
    assert!(bar.is_finished() && bar.length() > Some(LAYER.len() as u64));
    assert!(desktop.notes().contains(&pulled.images["web"].archive.id.hash().to_string()));

    let cached = registry.pull(&desktop, ":latest", Fault::Down).unwrap();
    assert_eq!(cached.images["web"].archive, pulled.images["web"].archive);
    for (keys, refusal) in [(", pull_policy: always", "503"), (", build: .", "compose build")] {
        assert!(registry.pull(&desktop, keys, Fault::Down).unwrap_err().contains(refusal));
    }
    let layer = pulled.images["web"].archive.path.join(format!("blobs/sha256/{}", sha256(&LAYER)));
    fs::write(&layer, "damaged").unwrap();
    registry.pull(&desktop, "", Fault::CutOnce).unwrap();
    assert_eq!(fs::read(layer).unwrap(), LAYER);
}

#[test]
fn a_built_image_comes_from_the_local_docker_under_the_projects_name() {
    let desktop = Desktop::new();
    let script = format!(
        "#!/bin/sh\ncase \"$2 $5\" in\n\
         'inspect docker.io/library/myshop-web:latest') echo sha256:{};;\n\
         save*) /bin/tar -C \"$HOME/shop\" -cf \"$4\" .;;\nesac\n",
        "1".repeat(64)
    );
    // A file that this process has written could still be open in another thread's child.
    let write = "printf %s \"$1\" > \"$0\"";
    let mut shell = std::process::Command::new("sh");
    assert!(
        shell
            .args(["-c", write])
            .arg(desktop.path("docker"))
            .arg(script)
            .status()
            .unwrap()
            .success()
    );
    fs::set_permissions(desktop.path("docker"), fs::Permissions::from_mode(0o755)).unwrap();
    let built = desktop.read("name: My Shop\nservices: {web: {build: .}}").unwrap();
    let named = desktop.read("services: {web: {SHOP}}").unwrap();
    assert_eq!(built.images["web"].archive.id, named.images["web"].archive.id);
}

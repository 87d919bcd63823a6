//! Translates files in a folder, with images that have no files.

mod like_docker;
mod packing;
mod pulling;
mod translating;

use crate::{Application, Caller};
use indicatif::ProgressBar;
use quorate_proof::sha256;
use serde_json::{Value, json};
use std::{collections::BTreeMap, fs, path::PathBuf, sync::Mutex};
use tempfile::TempDir;

/// An empty tar archive.
const LAYER: [u8; 1024] = [0; 1024];

/// A user's folder, with the images `shop` and `db`, and what was printed.
struct Desktop {
    folder: TempDir,
    shell: BTreeMap<String, String>,
    notes: Mutex<Vec<String>>,
    bars: Mutex<Vec<ProgressBar>>,
}

impl Caller for Desktop {
    fn shell(&self) -> BTreeMap<String, String> {
        self.shell.clone()
    }

    fn check_option(&self, name: &str, _values: &[String]) -> Result<(), String> {
        if name == "discard" { Err("no such key".to_owned()) } else { Ok(()) }
    }

    fn note(&self, text: &str) {
        self.notes.lock().unwrap().push(text.to_owned());
    }

    fn progress_bar(&self, bytes: u64) -> ProgressBar {
        let bar = ProgressBar::hidden();
        bar.set_length(bytes);
        self.bars.lock().unwrap().push(bar.clone());
        bar
    }
}

fn image_config(process: &Value) -> String {
    let layers = json!({ "diff_ids": [format!("sha256:{}", sha256(&LAYER))] });
    let architecture = quorate_image::Image::own_architecture();
    json!({ "os": "linux", "architecture": architecture, "rootfs": layers, "config": process })
        .to_string()
}

impl Desktop {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().display().to_string();
        let shell = [("HOME".to_owned(), home.clone()), ("PATH".to_owned(), home)].into();
        let desktop = Self { folder, shell, notes: Mutex::default(), bars: Mutex::default() };
        let ports = json!({ "5432/tcp": {} });
        let db = json!({ "Cmd": ["db"], "ExposedPorts": ports, "Volumes": { "/rows": {} } });
        let shop = json!({ "Cmd": ["shop"], "ExposedPorts": { "8000/tcp": {} } });
        for (name, process) in [("db", db), ("shop", shop)] {
            desktop.write(&format!("{name}/config.json"), image_config(&process));
            desktop.write(&format!("{name}/layer.tar"), LAYER);
            let listing = r#"[{"Config": "config.json", "Layers": ["layer.tar"]}]"#;
            desktop.write(&format!("{name}/manifest.json"), listing);
        }
        desktop
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    fn open(&self, name: &str) -> Result<Application, String> {
        let own_folder = format!("{}/", self.folder.path().display());
        let read = Application::read(&self.path(name), &[], None, self);
        read.map_err(|error| error.to_string().replace(&own_folder, ""))
    }

    /// `SHOP` and `DB` stand for the keys that name those images.
    fn read(&self, yaml: &str) -> Result<Application, String> {
        let file = |name| format!("x-quorate: {{file: {name}}}");
        self.write("compose.yaml", yaml.replace("SHOP", &file("shop")).replace("DB", &file("db")));
        self.open("compose.yaml")
    }

    fn notes(&self) -> String {
        self.notes.lock().unwrap().join("\n")
    }
}

fn order_of(application: &Application) -> String {
    let services = application.bundle.contents().services.iter();
    Vec::from_iter(services.map(|service| service.name.as_str())).join(" ")
}

fn json_of(application: &Application, service: &str) -> Value {
    json!(application.bundle.service(service).unwrap())
}

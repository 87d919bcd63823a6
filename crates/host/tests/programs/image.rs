//! Builds small images from this machine's tools, and from the C programs beside this file.

use crate::{
    site::Site,
    traced::{compile, rules_with},
};
use quorate_host::program::{Program, ProgramPlan};
use quorate_image::Image;
use quorate_proof::sha256;
use quorate_version::{FurtherImage, Mechanism, Profile, Version};
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Copies the tools with their libraries into the folder `root`.
const FILL: &str = r#"mkdir -p root/bin root/etc root/data; install start root
    tools=$(which sh cat chmod env ln sleep; find shop -type f -perm -100)
    cp $tools root/bin; cp -L --parents $(ldd $tools | grep -o '/[^ ]*\.so[^ ]*' | sort -u) root"#;

pub(crate) struct TestImage {
    pub(crate) site: Site,
    pub(crate) rules: Profile,
    pub(crate) config: Value,
    /// The paths that do not belong to root, each with its `USER:GROUP`.
    pub(crate) owners: &'static [(&'static str, &'static str)],
}

impl TestImage {
    /// Begins an image with the volume `/data`, whose entrypoint is this script.
    pub(crate) fn new(script: &str, programs: &[&str]) -> Option<Self> {
        let rules = rules_with(&Mechanism::DEFAULT)?;
        let site = Site::with_common_secret();
        programs.iter().for_each(|name| compile(&site, name));
        fs::write(site.path("start"), format!("#!/bin/sh\n{script}\n")).unwrap();
        let config = json!({
            "Entrypoint": ["/start"], "ExposedPorts": { "80/tcp": {} }, "Volumes": { "/data": {} },
            "WorkingDir": "/data",
        });
        let image = Self { site, rules, config, owners: &[] };
        image.shell(FILL);
        Some(image)
    }

    /// Runs a script beside the folder `root`.
    pub(crate) fn shell(&self, script: &str) {
        let status =
            Command::new("sh").args(["-ec", script]).current_dir(self.site.path("")).status();
        assert!(status.unwrap().success(), "{script}");
    }

    pub(crate) fn plan(&self) -> ProgramPlan {
        self.plan_of(&self.save())
    }

    /// Returns the plan of this image under a name, with these further ones.
    pub(crate) fn plan_with(&self, own: &str, further: &[(&str, &Self)]) -> ProgramPlan {
        let mut plan = self.plan();
        let mut rules = plan.rules().clone();
        rules.image.as_mut().unwrap().name = Some(own.to_owned());
        for (name, image) in further {
            let saved = image.save();
            let id = Image::read(&saved).unwrap().archive.id.hash().to_string();
            FurtherImage::named_in(&mut rules.with, name).id = id;
            plan.version.inputs.images.insert((*name).to_owned(), saved);
        }
        let version = Version::new(rules, plan.version.line()).with_files_of(&plan.version);
        ProgramPlan { version, ..plan }
    }

    fn save(&self) -> PathBuf {
        self.shell("mkdir -p saved empty; tar -C root --owner=0 --group=0 -cf saved/layer.tar .");
        for (path, owner) in self.owners {
            let (user, group) = owner.split_once(':').unwrap();
            let options = format!("--owner=:{user} --group=:{group} --no-recursion");
            self.shell(&format!("tar -C root {options} -rf saved/layer.tar ./{path}"));
        }
        let saved = self.site.path("saved");
        let layer = format!("sha256:{}", sha256(&fs::read(saved.join("layer.tar")).unwrap()));
        let config = json!({
            "os": "linux", "architecture": "amd64", "config": self.config,
            "rootfs": { "diff_ids": [layer] },
        });
        let listing = json!([{ "Config": "config.json", "Layers": ["layer.tar"] }]);
        fs::write(saved.join("config.json"), config.to_string()).unwrap();
        fs::write(saved.join("manifest.json"), listing.to_string()).unwrap();
        saved
    }

    /// Runs the image to its end, and returns the last lines of its output.
    pub(crate) fn run(&self) -> String {
        let mut program = Program::new(self.plan());
        crate::block_on(program.restart()).unwrap_err().to_string()
    }

    fn plan_of(&self, saved: &Path) -> ProgramPlan {
        let image = Image::read(saved).unwrap();
        let rules = Profile {
            root: Some(image.archive.id.hash().to_string()),
            image: Some(image.asked_rules(None, &[]).unwrap()),
            ..self.rules.clone()
        };
        let mut version = Version::new(rules, &image.line(None).unwrap());
        version.inputs.root = Some(saved.to_owned());
        version.files = Some(self.site.path("empty"));
        ProgramPlan { version, ..self.site.plan() }
    }
}

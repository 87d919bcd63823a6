use super::*;
use std::os::unix::fs::{PermissionsExt as _, symlink};

/// A user's home folder with a replica, a program and credentials in it.
struct Home {
    folder: tempfile::TempDir,
    sandbox: Sandbox,
}

impl Home {
    fn new() -> Self {
        let mut home = Self { folder: tempfile::tempdir().unwrap(), sandbox: Sandbox::default() };
        home.sandbox = Sandbox {
            home: home.path("shop/r0/data/program"),
            files: Some(home.path("files")),
            user_home: Some(home.path("")),
            user_temporary: "/tmp".into(),
            closed: vec![home.path("shop/r0/keys"), home.path("shop/r0/data")],
            ..Sandbox::default()
        };
        for name in [".ssh/id", "files/app.py", "shop/r0/quorate.toml", "shop/r0/keys/vote.key"] {
            home.write(name, "");
        }
        home.write("shop/r0/data/program/work/app.py", "");
        home
    }

    fn path(&self, name: &str) -> PathBuf {
        resolve(self.folder.path().join(name))
    }

    /// Writes an executable file. `~` in it is this folder.
    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, self.expand(text)).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn link(&self, name: &str, target: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        symlink(self.expand(target), self.path(name)).unwrap();
    }

    fn expand(&self, text: &str) -> String {
        text.replace('~', self.path("").to_str().unwrap())
    }

    #[track_caller]
    fn check(&self, line: &str, path: &str, open: &[&str], closed: &[&str]) -> AccessList {
        let variable = |name: &str| (name == "PATH").then(|| self.expand(path).into());
        let access = AccessList::of(&self.sandbox, &self.expand(line), variable).unwrap();
        let is_open = |name: &str| access.open.iter().any(|it| self.path(name).starts_with(it));
        for name in open {
            assert!(is_open(name), "{name} is closed: {access:?}");
        }
        for name in closed.iter().chain(&[".ssh/id", "shop/r0/keys/vote.key", "shop/r0/data"]) {
            assert!(!is_open(name), "{name} is open: {access:?}");
        }
        access
    }
}

#[test]
fn system_folders_are_open_and_shared_folders_are_closed() {
    let line = "cd / && ls /tmp /var/tmp /var /home ~ /dev /dev/zero";
    let open = Home::new().check(line, "/usr/bin:/tmp:~", &["/usr/lib", "/etc"], &[]).open;
    for path in ["/tmp/x", "/var/tmp/x", "/var/lib/x", "/var/backups/x", "/home/x", "/dev/zero"] {
        assert!(!open.iter().any(|it| Path::new(path).starts_with(it)), "{path}");
    }
}

#[test]
fn tools_in_a_home_folder_are_open_and_credentials_beside_them_are_not() {
    let home = Home::new();
    let open = [".nvm/v20/lib/npm.js", ".cargo/bin/tool", "pipx/flask/lib/x", ".pyenv/versions/x"];
    let closed = [".cargo/credentials.toml", ".local/share/keyrings/login", "pipx/other"];
    open.iter().chain(&closed).for_each(|name| home.write(name, ""));
    home.write(".nvm/v20/bin/node", "");
    home.write("pipx/flask/bin/flask", "");
    home.link(".local/bin/flask", "~/pipx/flask/bin/flask");
    home.check("true", "~/.nvm/v20/bin:~/.cargo/bin:~/.local/bin", &open, &closed);
}

#[test]
fn a_virtual_environment_brings_its_interpreter_and_its_editable_packages() {
    let home = Home::new();
    home.write("files/env/pyvenv.cfg", "home = ~/my python/bin\ncommand = venv ~/.ssh");
    home.write("files/env/bin/flask", "");
    home.write("files/env/lib/python3.12/site-packages/shop.pth", "~/source/shop\n");
    let open = ["my python/bin/python", "my python/lib/os.py", "source/shop/x.py"];
    open.iter().chain(&["source/other"]).for_each(|name| home.write(name, ""));
    home.check("env/bin/flask run", "", &open, &["source/other"]);
}

#[test]
fn a_virtual_environment_that_is_named_by_its_python_is_open() {
    let home = Home::new();
    let open = ["env/pyvenv.cfg", "env/lib/python3.12/site-packages/x.py", "python/bin/python"];
    open.iter().for_each(|name| home.write(name, ""));
    home.link("env/bin/python", "~/python/bin/python");
    home.check("~/env/bin/python -m uvicorn", "", &open, &[]);
}

#[test]
fn linked_packages_and_what_a_start_script_names_are_open() {
    let home = Home::new();
    let open = ["node_modules/.pnpm/b/x", "packages/c/x", "java/lib/x", "settings/shop.toml"];
    open.iter().chain(&["settings/other"]).for_each(|name| home.write(name, ""));
    fs::set_permissions(home.path(open[3]), fs::Permissions::from_mode(0o644)).unwrap();
    home.write("java/bin/java", "");
    home.link("files/node_modules/@our/c", "../../../packages/c");
    home.write("files/start", "#!/bin/sh\nexec ~/java/bin/java --config=~/settings/shop.toml");
    home.check("./start", "", &open, &["settings/other"]);
}

#[test]
fn a_program_that_is_installed_elsewhere_can_read_the_files_next_to_it() {
    let home = Home::new();
    let open = ["a/static/x", "b/views/x", "python/lib/x", "d/lib/x.jar", "e/X.pm"];
    let closed = ["d/other", ".cloud/token"];
    let others = ["a/shop", "b/package.json", "b/dist/shop.js", "python/bin/x", ".cloud/bin/x"];
    open.iter().chain(&closed).chain(&others).for_each(|name| home.write(name, ""));
    home.write("c/.venv/pyvenv.cfg", "home = ~/python/bin");
    home.write("c/.venv/bin/python", "");
    home.write("bin/shop", "#!/bin/bash -e\nexec ~/a/shop");
    let line = "shop; node ~/b/dist/shop.js; cd ~/c; java -cp ~/d/lib/*.jar; perl -I~/e";
    home.check(line, "~/bin:~/.cloud/bin", &open, &closed);
}

#[test]
fn a_link_that_the_program_created_opens_nothing() {
    let home = Home::new();
    home.link("shop/r0/data/program/work/mine", "~/.ssh");
    home.link("files/keys", "~/shop/r0/keys");
    home.check("mine/id", "", &[], &[]);
}

#[test]
fn keys_backups_and_archives_stay_closed_inside_a_folder_that_is_open() {
    let mut home = Home::new();
    let closed = [
        ("shop/backups/monday/log/log-exchanges", "QRTE"),
        ("shop/archive/log-0-9.archive", "QRTE"),
        ("shop/client.key", "quorate-key/1\n"),
        ("shop/other/r1/quorate.toml", ""),
        ("shop/r0/anything", ""),
    ];
    closed.iter().for_each(|(name, text)| home.write(name, text));
    let open = ["shop/app.py", "shop/models/order.py", "shop/server.key"];
    open.iter().for_each(|name| home.write(name, ""));
    let closed = [&closed.map(|it| it.0)[..], &["shop/backups/tuesday"]].concat();
    home.check("python3 ~/shop/app.py ~/shop/client.key", "", &open, &closed);
    home.write("shop/bin/tool", "");
    home.write("shop/lib/tool.so", "");
    home.check("tool", "~/shop/bin", &["shop/lib/tool.so"], &closed);
    home.sandbox.exceptions.open =
        vec![home.path("shop"), home.path("shop/r0/keys"), "/tmp".into()];
    home.check("true", "", &open, &closed);
}

#[test]
fn every_link_that_leads_to_an_open_path_is_recorded() {
    let home = Home::new();
    home.write("releases/7/shop/app.py", "");
    home.link("releases/current", "../releases/7");
    home.link("app", "~/releases/current");
    let access = home.check("python3 ~/app/shop/app.py", "", &["releases/7/shop/app.py"], &[]);
    let root = home.path("");
    assert_eq!(access.links[&root.join("app")], root.join("releases/current"));
    assert_eq!(access.links[&root.join("releases/current")], Path::new("../releases/7"));
}

#[test]
fn a_path_is_found_in_any_command_line_around_it() {
    let parts = [("'", "'"), ("\"", "\""), (" ", ";"), ("=", " "), (":", ":"), ("unix:", "?")];
    let mut seed = 11_u32;
    let mut next = |below: usize| {
        seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (seed >> 16) as usize % below
    };
    for _ in 0..500 {
        let noise: Vec<_> = "a /'\"=:$é\n\0".chars().collect();
        let [before, after] = [0; 2].map(|_| (0..8).map(|_| noise[next(11)]).collect::<String>());
        let (opening, closing) = parts[next(parts.len())];
        let path = if opening == closing { "/my files/é" } else { "/srv/é" };
        let line = format!("{before}{opening}{path}{closing}{after}");
        assert!(needs::paths_in(&line).any(|found| found == Path::new(path)), "{line:?}");
        assert!(needs::paths_in(&line).all(|found| found.is_absolute()));
    }
}

#[test]
fn a_strangers_command_line_and_links_open_nothing() {
    let mut home = Home::new();
    let named = ["notes/a", "linked/b"];
    let tool = "tools/bin/node";
    named.iter().chain([&tool]).for_each(|name| home.write(name, ""));
    home.link("files/b", "../linked/b");
    home.check("cat ~/notes/a", "~/tools/bin", &named, &[]);
    home.sandbox.author = Author::Stranger;
    home.check("cat ~/notes/a", "~/tools/bin", &[tool], &named);
}

//! Lays a Compose file onto a tree, with the files that it includes and the services that it
//! extends.
//!
//! A file's paths start at its own folder. They are rewritten to start at the project's.

use crate::{
    budget::Size,
    item::{Item, Report},
    long_syntax, merge,
    service::is_script_name,
    sources::ProjectFolder,
    tree::{Node, Place, Problem, Value},
    variables::{Values, Variables},
    yaml,
};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    path::{Path, PathBuf},
    rc::Rc,
};

/// How deep `include` and `extends` may be nested.
const DEPTH_MAX: usize = 32;

/// The keys that hold a path of the machine, apart from those of mounts and dump scripts.
const PATHS: [&[&str]; 4] = [
    &["services", "*", "env_file", "*", "path"],
    &["services", "*", "x-quorate", "file"],
    &["configs", "*", "file"],
    &["secrets", "*", "file"],
];

pub(crate) struct Loader<'a> {
    folder: &'a ProjectFolder,
    variables: &'a mut Variables,
    pub(crate) report: Report,
    /// The files that are being included, and the services that are being extended.
    open: Vec<(PathBuf, String)>,
}

/// A file's tree in the long syntax, and the folder at which its paths have started.
struct File {
    tree: Node,
    base: PathBuf,
}

/// The files that `extends` has named, with one set of variables.
type Extended = BTreeMap<PathBuf, Rc<File>>;

fn empty(place: &Place) -> Node {
    Node::map(place, [])
}

impl<'a> Loader<'a> {
    pub(crate) fn new(folder: &'a ProjectFolder, variables: &'a mut Variables) -> Self {
        Self { folder, variables, report: Report::default(), open: Vec::new() }
    }

    /// Fills in the variables, and writes the short forms out.
    pub(crate) fn prepare(&mut self, mut tree: Node) -> Node {
        let mut problems = Vec::new();
        self.variables.interpolate(&mut tree, "", &mut problems);
        long_syntax::write_out(&mut tree, &mut problems);
        problems.into_iter().for_each(|problem| self.report.add(problem));
        tree
    }

    fn file_of(&mut self, parsed: Node, base: &Path) -> File {
        let mut tree = self.prepare(parsed);
        if !base.as_os_str().is_empty() {
            let moved = move_paths(&mut tree, base);
            if let Err(reason) = self.variables.budget.spend(moved) {
                self.report.add(tree.place.problem("", reason));
            }
        }
        File { tree, base: base.to_owned() }
    }

    /// Lays a parsed file onto a tree. Its paths start at `base`.
    pub(crate) fn lay(&mut self, onto: &mut Node, parsed: Node, base: &Path) {
        let mut file = self.file_of(parsed, base);
        let mut below = empty(&file.tree.place);
        let includes = Node::map(&below.place, file.tree.take("include").map(named("include")));
        let report = Report::default();
        // As in Docker, an earlier one wins.
        for include in report.item(&includes).items_of("include").into_iter().rev() {
            if let Some(included) = self.include(&include, base) {
                merge::lay_over(&mut below, included, &[]);
            }
        }
        self.report.add_all(report);
        // A base is a layer of its own, so that `!reset` also reaches the earlier files.
        let (mut extended, mut bases) = (Extended::new(), Vec::new());
        for (name, service) in file.tree.get("services").iter().flat_map(|all| all.children()) {
            match self.base_of(name, service, (&file, Some(&below)), &mut extended) {
                Ok(base) => bases.extend(base.map(named(name))),
                Err(problem) => self.report.add(problem),
            }
        }
        for service in file.tree.find_mut(&["services", "*"]) {
            service.take("extends");
        }
        let place = &file.tree.place;
        let bases = (!bases.is_empty()).then(|| Node::map(place, bases));
        let bases = Node::map(place, bases.map(named("services")));
        [bases, below, file.tree].into_iter().for_each(|layer| merge::lay_over(onto, layer, &[]));
    }

    /// Returns where a file is, if the project may read it.
    fn locate(&self, written: &str, base: &Path) -> Result<PathBuf, String> {
        if written.contains("://") || written.starts_with("git@") {
            return Err("only files are read; download it into the project's folder".to_owned());
        }
        let path = self.folder.normalise(&base.join(written).to_string_lossy());
        self.folder.check_inside(&path).and(Ok(path))
    }

    /// Notes that a file is being included, or one of its services extended.
    fn enter(&mut self, file: &Path, service: &str) -> Result<(), &'static str> {
        let key = (file.to_owned(), service.to_owned());
        if self.open.contains(&key) || self.open.len() == DEPTH_MAX {
            return Err("it leads back to itself, or is nested more than 32 levels deep");
        }
        self.open.push(key);
        Ok(())
    }

    /// Returns the project that an item of `include` names.
    fn include(&mut self, item: &Item<'_>, base: &Path) -> Option<Node> {
        item.accept(self.variables.budget.spend(Size::default()))?;
        let is_short = item.node.text().is_some();
        let key = |name| item.get(name).filter(|_child| !is_short);
        if !is_short {
            item.check_keys("path project_directory env_file");
        }
        let locate_all = |texts: Vec<String>| {
            item.accept(texts.iter().map(|it| self.locate(it, base)).collect::<Result<Vec<_>, _>>())
        };
        let paths = if is_short {
            item.texts()
        } else {
            key("path").iter().flat_map(Item::texts).collect()
        };
        let paths = locate_all(paths)?;
        let first = item.accept(paths.first().ok_or("it needs `path`"))?;
        let own_base = match key("project_directory") {
            Some(folder) => folder.accept(self.locate(folder.text()?, base))?,
            None => first.parent()?.to_owned(),
        };
        let default = Some(own_base.join(".env")).filter(|it| self.folder.path_of(it).is_file());
        let env_files = match key("env_file") {
            Some(files) => locate_all(files.texts())?,
            None => item.accept(
                default.iter().map(|it| self.locate(".env", it.parent().unwrap_or(it))).collect(),
            )?,
        };
        let mut values = Values::new();
        for path in env_files {
            let file = (&*self.folder.path_of(&path), false);
            let read = self.variables.read_file(file, &Values::new(), &mut values);
            read.map_err(|problem| item.report.add(problem)).ok()?;
        }
        item.accept(self.enter(first, ""))?;
        self.variables.of_files.push(values);
        let mut project = empty(&item.node.place);
        for path in &paths {
            match yaml::read(&self.folder.path_of(path), &mut self.variables.budget) {
                Ok(parsed) => self.lay(&mut project, parsed, &own_base),
                Err(problem) => item.report.add(problem),
            }
        }
        item.accept(self.fill_in_names(&mut project));
        self.variables.of_files.pop();
        self.open.pop();
        project.take("name");
        Some(project)
    }

    /// Gives each variable that is only named its value, while an included `.env` is known.
    fn fill_in_names(&mut self, project: &mut Node) -> Result<(), &'static str> {
        let all = project.find_mut(&["services", "*", "environment"]);
        for (name, node) in all.into_iter().flat_map(Node::children_mut) {
            if matches!(node.value, Value::Null) && self.variables.setting(name).is_some() {
                node.value = self.variables.get(name)?.map_or(Value::Null, Value::Text);
            }
        }
        for kind in ["configs", "secrets"] {
            for declared in project.find_mut(&[kind, "*"]) {
                let name = declared.get("environment").and_then(Node::text);
                let name = name.filter(|name| self.variables.setting(name).is_some());
                if let Some(value) =
                    name.map(|name| self.variables.get(name)).transpose()?.flatten()
                {
                    let content = Node::new(declared.place.clone(), Value::Text(value));
                    declared.value = Node::map(&declared.place, [named("content")(content)]).value;
                }
            }
        }
        Ok(())
    }

    /// Returns all that a service extends, merged. Its file may have `included` further services.
    fn base_of(
        &mut self,
        name: &str,
        service: &Node,
        (file, included): (&File, Option<&Node>),
        extended: &mut Extended,
    ) -> Result<Option<Node>, Problem> {
        let Some(extends) = service.get("extends").filter(|it| !matches!(it.value, Value::Null))
        else {
            return Ok(None);
        };
        let problem =
            |reason: &str| extends.place.problem(&format!("services.{name}.extends"), reason);
        let text_of = |key| extends.get(key).and_then(Node::text);
        let is_known = extends.children().all(|(key, _value)| key == "service" || key == "file");
        let other_name = extends.text().or(text_of("service")).filter(|_name| is_known);
        let other_name = other_name.ok_or_else(|| problem("it takes `service` and `file`"))?;
        let other_file = match text_of("file") {
            Some(written) => {
                let path = self.locate(written, &file.base).map_err(|reason| problem(&reason))?;
                Some(self.read_extended(path, extended)?)
            }
            None => None,
        };
        let (file, included) = other_file.as_deref().map_or((file, included), |it| (it, None));
        let [below, own] = [included, Some(&file.tree)]
            .map(|tree| tree.and_then(|tree| tree.get("services")?.get(other_name)));
        if below.or(own).is_none() {
            let shown = text_of("file").unwrap_or("this file");
            return Err(problem(&format!("{shown} has no service {other_name:?}")));
        }
        self.enter(&file.tree.place.file, other_name).map_err(problem)?;
        let further = own.map(|own| self.base_of(other_name, own, (file, included), extended));
        self.open.pop();
        let further = further.transpose()?.flatten();
        let mut base = empty(&extends.place);
        for layer in [further.as_ref(), below, own].into_iter().flatten() {
            let layer = self.variables.budget.copy(layer).map_err(problem)?;
            merge::lay_over(&mut base, layer, &["services", name]);
        }
        base.take("extends");
        Ok(Some(base))
    }

    fn read_extended(
        &mut self,
        path: PathBuf,
        extended: &mut Extended,
    ) -> Result<Rc<File>, Problem> {
        Ok(Rc::clone(match extended.entry(path) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let parsed =
                    yaml::read(&self.folder.path_of(new.key()), &mut self.variables.budget)?;
                let file = self.file_of(parsed, new.key().parent().unwrap_or(Path::new("")));
                new.insert(file.into())
            }
        }))
    }
}

fn named(name: &str) -> impl Fn(Node) -> (String, Node) {
    move |node| (name.to_owned(), node)
}

/// Makes a tree's relative paths start at the project's folder. Returns by how much it has grown.
fn move_paths(tree: &mut Node, base: &Path) -> Size {
    let mut grown = Size::default();
    let mut move_one = |node: &mut Node| {
        if let Value::Text(path) = &mut node.value
            && path.starts_with(|first| first != '/' && first != '~')
        {
            *path = Path::new(".").join(base).join(&*path).to_string_lossy().into_owned();
            grown.bytes += base.as_os_str().len();
        }
    };
    PATHS.iter().for_each(|keys| tree.find_mut(keys).into_iter().for_each(&mut move_one));
    for mount in tree.find_mut(&["services", "*", "volumes", "*"]) {
        if mount.get("type").and_then(Node::text) == Some("bind") {
            mount.find_mut(&["source"]).into_iter().for_each(&mut move_one);
        }
    }
    let scripts = tree.find_mut(&["services", "*", "x-quorate", "dump"]).into_iter();
    scripts.filter(|script| !script.text().is_some_and(is_script_name)).for_each(&mut move_one);
    grown
}

use super::*;
use crate::{budget::Budget, tree::Value};
use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};
use std::{collections::BTreeMap, fs};

/// Reads these files, with `.env` beside them, in a shell that has `FROM_SHELL` and `EMPTY`.
fn read(files: &[&str], env: &str) -> Result<Project, String> {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(".env"), env).unwrap();
    let paths = Vec::from_iter((0..files.len()).map(|at| folder.path().join(format!("{at}.yaml"))));
    paths.iter().zip(files).for_each(|(path, text)| fs::write(path, text).unwrap());
    let shell = [("FROM_SHELL", "shell"), ("EMPTY", "")].map(|(name, it)| (name.into(), it.into()));
    Project::read(&paths[0], &paths[1..], None, shell.into()).map_err(|problems| {
        let lines = Vec::from_iter(problems.iter().map(ToString::to_string));
        lines.join("\n").replace(&format!("{}/", folder.path().display()), "")
    })
}

/// Writes a tree as YAML, in one line.
fn show(node: &Node) -> String {
    match &node.value {
        Value::Null => "null".to_owned(),
        Value::Text(text) => format!("{text:?}"),
        Value::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(show)).join(", ")),
        Value::Map(children) => {
            let pairs = children.iter().map(|(key, child)| format!("{key:?}: {}", show(child)));
            format!("{{{}}}", Vec::from_iter(pairs).join(", "))
        }
    }
}

#[track_caller]
fn tree(files: &[&str]) -> String {
    show(&read(files, "").unwrap().root)
}

fn service(keys: &str) -> String {
    format!("services: {{web: {{{keys}}}}}")
}

#[test]
fn scalars_stay_as_written() {
    let file = "a: [1.10, no, 010, 0x1F, 22:22, ~, null, 'null', '', !!str null]\nb:\n";
    let expected = r#"["1.10", "no", "010", "0x1F", "22:22", null, null, "null", "", "null"]"#;
    assert_eq!(tree(&[file]), format!(r#"{{"a": {expected}, "b": null}}"#));
}

#[test]
fn a_file_means_the_same_however_it_is_saved() {
    let file = "services:\n  web:\n    command: |\n      one\n      two\n    image: tea\n";
    let saved = format!("\u{feff}---\n{}---\n", file.replace('\n', "\r\n"));
    assert_eq!(tree(&[&saved]), tree(&[file]));
}

#[test]
fn a_bracket_or_the_rest_of_a_quote_may_stand_in_any_column() {
    let file = "a:\n  b: [\n    1\n  ]\n  c: \"d\n  e\"\n  f: {\n  g: h\n}\n";
    assert_eq!(tree(&[file]), tree(&["a: {b: [1], c: d e, f: {g: h}}"]));
}

#[test]
fn own_keys_win_over_merged_ones_and_the_first_merged_over_later_ones() {
    let file = "x: [&one {a: 1, b: 1}, &two {b: 2, c: 2}]\ny: {a: 0, <<: [*one, *two], '<<': 3}";
    let project = read(&[file], "").unwrap();
    assert_eq!(
        show(project.root.get("y").unwrap()),
        r#"{"<<": "3", "a": "0", "b": "1", "c": "2"}"#
    );
}

#[test]
fn each_form_of_a_reference_gives_its_value() {
    for (written, expected) in [
        ("$A-${A}b $$A $ 5$ $1 $${A}", "tea-teab $A $ 5$ $1 ${A}"),
        ("${U-x}${EMPTY-x}${EMPTY:-y}${A:-x}", "xytea"),
        ("${U+x}${EMPTY+y}${EMPTY:+x}${A:+z}", "yz"),
        ("${EMPTY?no}${A:?no}", "tea"),
        ("${U:-${V:-$A}!} ${A:-${U?unused}}", "tea! tea"),
        ("${U:-{\"a\": {}}}}", "{\"a\": {}}}"),
        ("$FROM_SHELL $B $C $D", "shell tea/shell $A $A:tea"),
    ] {
        let env = "A=tea\nFROM_SHELL=file\nB=${A}/$FROM_SHELL\nC='$A'\nD=\"\\$A:${A}\"\nEMPTY\n";
        let project = read(&[&format!("$A: '{written}'")], env).unwrap();
        assert_eq!(project.root.get("$A").unwrap().text(), Some(expected), "{written}");
    }
}

#[test]
fn the_names_from_the_shell_and_the_unset_ones_are_known() {
    let Project { variables, .. } = read(&["a: $FROM_SHELL $U ${V:-x} $A"], "A=tea").unwrap();
    assert_eq!(Vec::from_iter(variables.taken_from_shell), ["FROM_SHELL"]);
    assert_eq!(Vec::from_iter(variables.unset), ["U"]);
}

#[test]
fn the_short_and_the_long_syntax_give_one_tree() {
    for (short, long) in [
        ("environment: [A=b=c, B, C=, A=d]", "environment: {A: d, B: null, C: ''}"),
        ("depends_on: [db]", "depends_on: {db: {condition: service_started}}"),
        ("networks: [back], build: .", "networks: {back: null}, build: {context: .}"),
        ("env_file: a.env, tmpfs: /run", "env_file: [{path: a.env}], tmpfs: [/run]"),
        ("secrets: [key]", "secrets: [{source: key}]"),
        (
            "ports: [80, '8000-8001:80-81/udp', '[::1]:8080:80', '127.0.0.1::80']",
            "ports: [{target: 80}, {published: 8000-8001, target: 80-81, protocol: udp},
              {host_ip: '::1', published: 8080, target: 80}, {host_ip: 127.0.0.1, target: 80}]",
        ),
        (
            "volumes: [/a, 'data:/b:rw,nocopy', './c:/c:ro,z,rslave']",
            "volumes: [{type: volume, target: /a},
              {type: volume, source: data, target: /b, volume: {nocopy: true}},
              {type: bind, source: ./c, target: /c, read_only: true,
               bind: {selinux: z, propagation: rslave}}]",
        ),
    ] {
        assert_eq!(tree(&[&service(short)]), tree(&[&service(long)]));
    }
}

#[test]
fn a_later_file_merges_appends_or_replaces() {
    for (first, second, expected) in [
        ("environment: [A=1, B=1]", "environment: {B: null, C: 2}", "environment: [A=1, B, C=2]"),
        ("image: a, expose: [1]", "image: b, expose: [2]", "image: b, expose: [1, 2]"),
        (
            "command: [a], entrypoint: [a]",
            "command: [b], entrypoint: ~",
            "command: [b], entrypoint: ~",
        ),
        ("volumes: ['a:/x/', 'b:/y']", "volumes: ['c:/x']", "volumes: ['b:/y', 'c:/x']"),
        (
            "secrets: [a, b]",
            "secrets: [{source: c, target: /run/secrets/a}]",
            "secrets: [b, {source: c, target: /run/secrets/a}]",
        ),
        ("ports: [1], expose: [1]", "ports: !reset [], expose: !override [2]", "expose: [2]"),
        ("environment: [A=1, B=1]", "environment: {A: !reset null}", "environment: [B=1]"),
        ("environment: [A=1]", "environment: !override [B=1]", "environment: [B=1]"),
        ("expose: [1], user: !reset a", "expose: ~", "expose: [1]"),
    ] {
        assert_eq!(tree(&[&service(first), &service(second)]), tree(&[&service(expected)]));
    }
}

#[test]
fn a_problem_names_its_file_its_line_and_its_keys_but_no_value() {
    for (keys, expected) in [
        ("user: a\n    user: hunter2", "line 4, services.web.user: line 3 has this key too"),
        ("user: ${U:?hunter2}", "line 3, services.web.user: it needs the variable U"),
        ("user: hunter2${", "line 3, services.web.user: a `${` begins no valid reference"),
        ("user: !hunter2", "services.web.user: the only tags are"),
        ("user: *hunter2", "line 3, services.web.user: invalid YAML"),
        ("user: @hunter2", "invalid YAML: unexpected character"),
        ("user: \"hunter2", "invalid YAML"),
        ("user: &own [*own]", "an alias refers to the value that contains it"),
        ("ports:\n      - hunter2", "line 4, services.web.ports: expected a port"),
        ("volumes: ['$U:/hunter2']", "is a variable in it unset?"),
        ("environment: [A=hunter2: b]", "services.web.environment: expected a text"),
        ("user: a\n---\nb: hunter2", "it has a second document"),
    ] {
        let problem = read(&[&format!("services:\n  web:\n    {keys}\n")], "").unwrap_err();
        assert!(problem.starts_with("0.yaml, line") && problem.contains(expected), "{problem}");
        assert!(!problem.contains("hunter2") && !problem.contains('@'), "{problem}");
    }
    let problems = read(&["a: ${U?}\nb: ${V?}", "- a"], "").unwrap_err();
    assert_eq!(problems.lines().count(), 3, "{problems}");
    assert!(read(&["a: b"], "\nA=${hunter2").unwrap_err().starts_with(".env: line 2: a `${`"));
}

#[test]
fn a_file_past_a_limit_is_refused() {
    let doubling = |first: &str| {
        let lines = (1..40).map(|at| format!("a{at}: &a{at} [*a{0}, *a{0}]\n", at - 1));
        format!("a0: &a0 {first}\n{}", String::from_iter(lines))
    };
    let nested = String::from_iter((0..29).map(|at| format!("&n{at} [")));
    let chain = (1..40).map(|at| format!("a{at}: &a{at} [*a{}]\n", at - 1));
    for (file, env, expected) in [
        (format!("a: {}", "b".repeat(1 << 20)), String::new(), "longer than 1 MiB"),
        (doubling("b"), String::new(), "over 100,000 values"),
        (doubling(&"b".repeat(500_000)), String::new(), "or 16 MiB"),
        (
            format!("a: {}{}{}", nested, "b".repeat(900_000), "]".repeat(29)),
            String::new(),
            "16 MiB",
        ),
        (format!("a:\n{}b", "- ".repeat(200_000)), String::new(), "32 levels"),
        (format!("a0: &a0 b\n{}", String::from_iter(chain)), String::new(), "32 levels"),
        (
            format!("a: '{}{}'", "${U:-".repeat(90_000), "}".repeat(90_000)),
            String::new(),
            "16 levels",
        ),
        ("a: b".to_owned(), format!("A=b\n{}", "A=$A$A\n".repeat(60)), "or 16 MiB"),
    ] {
        let problem = read(&[&file], &env).unwrap_err();
        assert!(problem.contains(expected), "{expected}: {problem}");
    }
}

#[test]
fn an_override_file_is_only_mentioned_and_a_named_env_file_replaces_the_default() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name)
    };
    let first = write("compose.yaml", "a: $A");
    let overriding = write("compose.override.yml", "a: other");
    write(".env", "A=default");
    let named = write("named.env", "A=named");
    let project = Project::read(&first, &[], Some(&named), BTreeMap::new()).unwrap();
    assert_eq!(show(&project.root), r#"{"a": "named"}"#);
    assert_eq!(project.unread_override.as_ref(), Some(&overriding));
    let project = Project::read(&first, &[overriding], None, BTreeMap::new()).unwrap();
    assert_eq!(project.unread_override, None);
}

fn any_tree() -> impl Strategy<Value = Node> {
    let node = |value| Node::new(Place::of(Path::new("")), value);
    let leaf = prop_oneof![Just(Value::Null), "[ -~é]{0,8}".prop_map(Value::Text)];
    leaf.prop_map(node).prop_recursive(4, 40, 5, move |inner| {
        let list = prop::collection::vec(inner.clone(), 0..5).prop_map(Value::List);
        let map = prop::collection::btree_map("[a-c<$]{1,3}", inner, 0..5).prop_map(Value::Map);
        prop_oneof![list, map].prop_map(node)
    })
}

proptest! {
    #![proptest_config(Config {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn a_written_tree_is_read_as_it_was(node in any_tree()) {
        let file = format!("{{\"x\": {}}}", show(&node).replace("\\'", "'"));
        let place = Place::of(Path::new(""));
        let parsed = yaml::parse(file.as_bytes(), place, &mut Budget::default()).unwrap();
        prop_assert_eq!(show(parsed.get("x").unwrap()), show(&node));
    }

    #[test]
    fn doubling_each_dollar_sign_keeps_any_text(text in "[$a{}:?+-]{0,20}") {
        let project = read(&[&format!("a: '{}'", text.replace('$', "$$"))], "").unwrap();
        prop_assert_eq!(project.root.get("a").unwrap().text(), Some(&*text));
    }

    #[test]
    fn any_file_of_variables_is_read_or_refused_with_its_line(
        text in "(export |A|B|\\$A|\\$\\{|0101|[=:#'\"\\\\\n\t é}]){0,20}",
    ) {
        if let Err(problem) = read(&["a: $A"], &text) {
            prop_assert!(problem.starts_with(".env: line "), "{problem}");
        }
    }

    #[test]
    fn any_words_survive_their_quotes(words in prop::collection::vec("[ -~\né]{0,6}", 0..5)) {
        let quote = |word: &String| format!("'{}'", word.replace('\'', r"'\''"));
        let line = Vec::from_iter(words.iter().map(quote)).join(" ");
        prop_assert_eq!(crate::command::split(&line), Ok(words));
    }

    #[test]
    fn any_text_gives_a_tree_or_a_problem_in_its_file(
        text in "(ports: |volumes: |<<: |[&*]a |!reset |[-\\[\\]{}:,$'\"\n é/1]){0,30}",
    ) {
        let file = format!("services:\n  web:\n    {text}");
        if let Err(problems) = read(&[&file, &file], "") {
            prop_assert!(problems.lines().all(|line| line[1..].starts_with(".yaml")), "{problems}");
        }
    }
}

//! What Docker Compose makes of the same files. `tests/compose` compares with that command itself.

use super::*;

fn variables_of(desktop: &Desktop, keys: &str) -> Value {
    let application = desktop.read(&format!("name: My-Shop\nservices: {{web: {{SHOP, {keys}}}}}"));
    json_of(&application.unwrap(), "web")["variables"].take()
}

#[test]
fn a_file_of_variables_sees_earlier_ones_and_the_environment() {
    let desktop = Desktop::new();
    desktop.write("one.env", b"# caf\xe9\nKEY: 'it\\'s'\nSTAGE=test\nLIST[0]=\"\\0101\\$A\"\n");
    desktop.write("two.env", "URL=$KEY/$STAGE/${COMPOSE_PROJECT_NAME}\nKEY=later\n");
    desktop.write("raw.env", "HASH=$2y$10$abc \"d\" # e\n");
    let keys = "env_file: [one.env, two.env, ./one.env, {path: raw.env, format: raw}], \
                environment: {STAGE: live}";
    let expected = json!({
        "KEY": "later", "STAGE": "live", "LIST[0]": "A$A", "URL": "it's/live/my-shop",
        "HASH": "$2y$10$abc \"d\" # e",
    });
    assert_eq!(variables_of(&desktop, keys), expected);
    desktop.write("one.env", b"KEY=caf\xe9");
    let refusal =
        desktop.read("services: {web: {SHOP, env_file: [one.env, two.env]}}").unwrap_err();
    assert!(
        refusal.contains("line 1: it is not UTF-8") && refusal.contains("add `name`"),
        "{refusal}"
    );
}

#[test]
fn a_plain_boolean_gets_small_letters_and_a_number_that_docker_rewrites_gets_a_note() {
    let desktop = Desktop::new();
    let keys =
        "environment: {A: True, B: 'True', C: 022, D: 8.0, E: 1.5, F: -7, G: '022', H: 1.2.3}";
    let found = variables_of(&desktop, keys);
    assert_eq!([&found["A"], &found["B"], &found["C"]], ["true", "True", "022"]);
    assert!(desktop.notes().contains("so quote them: C, D\n"), "{}", desktop.notes());
}

#[test]
fn an_odd_host_name_stays_and_needs_a_release_that_knows_it() {
    let desktop = Desktop::new();
    let read =
        |name: &str| desktop.read(&format!("services: {{web: {{SHOP, hostname: '{name}'}}}}"));
    assert!(read("localhost:8080").unwrap().bundle.has_odd_host_name());
    assert!(!read("Shop.example").unwrap().bundle.has_odd_host_name());
    assert!(read(&":".repeat(65)).unwrap_err().contains("at most 64 bytes"));
}

#[test]
fn a_writable_folder_with_files_is_read_only_unless_its_image_keeps_data_there() {
    let desktop = Desktop::new();
    desktop.write("full/start.sh", "");
    desktop.write("zone", "");
    let read = |keys: &str| desktop.read(&format!("services: {{web: {{DB, {keys}}}}}"));
    let mounts = "volumes: ['./full:/app', './zone:/etc/localtime', '/etc/timezone:/etc/timezone']";
    let found = json_of(&read(mounts).unwrap(), "web")["mounts"].take();
    assert_eq!(
        (&found["/app"]["files"], &found["/etc/localtime"]["files"]),
        (&json!(0), &json!(1))
    );
    assert!(found["/etc/timezone"].is_null() && desktop.notes().contains("in its place: ./full"));
    for target in ["/rows", "/rows/inner"] {
        assert!(read(&format!("volumes: ['./full:{target}']")).unwrap_err().contains("keeps data"));
    }
    read("environment: {TZ: Etc/UTC}").unwrap();
    assert!(!desktop.notes().contains("tzdata"));
    read("environment: {TZ: Asia/Tokyo}").unwrap();
    assert!(desktop.notes().contains("tzdata"));
}

#[test]
fn extends_and_include_give_the_bundle_of_one_flat_file() {
    let desktop = Desktop::new();
    for (name, text) in [
        ("common/app.env", "FROM=common"),
        ("store/.env", "USER=clerk\nSTAGE=ignored"),
        (".env", "STAGE=live"),
        ("store/conf/a", ""),
        (
            "common/base.yaml",
            "services:\n  root: {x-quorate: {file: ../shop}, env_file: app.env, user: root}\n  \
             app: {extends: root, environment: {A: base, B: base}, command: [serve], tmpfs: /run}",
        ),
        (
            "store/compose.yaml",
            "name: store\nservices: {db: {x-quorate: {file: ../db, dump: postgres}, \
             environment: [USER, 'STAGE=$STAGE'], volumes: ['./conf:/etc/db:ro'], tmpfs: /run}}",
        ),
        ("store/again.yaml", "include: [compose.yaml]"),
    ] {
        desktop.write(name, text);
    }
    let nested = "include: [store/compose.yaml, {path: store/again.yaml}]
services:
  web:
    extends: {file: common/base.yaml, service: app}
    environment: {B: own}
    user: !reset null
    ports: [80]
  worker: {extends: web, command: [work], ports: !override []}";
    let flat = "services:
  web: {SHOP, environment: {A: base, B: own, FROM: common}, command: [serve], tmpfs: /run,
    ports: [80]}
  worker: {SHOP, environment: {A: base, B: own, FROM: common}, command: [work], tmpfs: /run}
  db: {DB, environment: {USER: clerk, STAGE: live},
    volumes: ['./store/conf:/etc/db:ro'], tmpfs: /run}";
    let [nested, flat] = [nested, flat].map(|yaml| desktop.read(yaml).unwrap());
    assert_eq!(nested.bundle.text(), flat.bundle.text());
    assert!(nested.dumps["db"].as_ref().is_some_and(|script| script.is_built_in()));
}

#[test]
fn a_cycle_a_url_and_a_file_outside_the_project_are_refused() {
    let desktop = Desktop::new();
    desktop.write("back.yaml", "include: [compose.yaml]");
    for (yaml, cause) in [
        ("include: [back.yaml]", "leads back to itself"),
        ("services: {a: {extends: b}, b: {extends: a}}", "leads back to itself"),
        ("services: {a: {extends: {file: compose.yaml, service: a}}}", "leads back to itself"),
        ("services: {a: {extends: b}}", "has no service \"b\""),
        ("services: {a: {extends: {file: back.yaml}}}", "it takes `service` and `file`"),
        ("include: ['https://tea.example/secret.yaml']", "only files are read"),
        ("include: [/etc/passwd]", "lies outside"),
        ("services: {a: {extends: {file: /etc/passwd, service: b}}}", "lies outside"),
        ("include: [missing.yaml]", "./missing.yaml: No such file"),
    ] {
        let refusal = desktop.read(yaml).unwrap_err();
        assert!(refusal.contains(cause) && !refusal.contains("secret"), "{yaml}: {refusal}");
    }
}

#[test]
fn whatever_expands_past_the_limit_is_refused() {
    let desktop = Desktop::new();
    let many = |count: usize, item: &dyn Fn(usize) -> String| {
        Vec::from_iter((0..count).map(item)).join(", ")
    };
    let large = "b".repeat(500_000);
    for at in 0..30 {
        desktop.write(&format!("{at}.yaml"), format!("include: [{0}.yaml, {0}.yaml]", at + 1));
        desktop.write(&format!("{at}.env"), format!("#{large}{large}"));
    }
    desktop.write("30.yaml", "services: {}");
    let files = many(30, &|at| format!("{at}.env"));
    let configs = many(40, &|at| format!("{{source: a, target: /{at}}}"));
    let extending = many(40, &|at| format!("s{at}: {{extends: a}}"));
    let mounts = many(90, &|at| format!("'v1:/{at}'"));
    let volumes = many(9_000, &|at| format!("v{at}: {{name: n{at}}}"));
    for yaml in [
        "include: [0.yaml]".to_owned(),
        format!("services: {{a: {{SHOP, env_file: [{files}]}}}}"),
        format!(
            "configs: {{a: {{content: {large}}}}}\nservices: {{a: {{SHOP, configs: [{configs}]}}}}"
        ),
        format!("services: {{a: {{user: {large}}}, {extending}}}"),
        format!("volumes: {{{volumes}}}\nservices: {{a: {{SHOP, volumes: [{mounts}]}}}}"),
    ] {
        let refusal = desktop.read(&yaml).unwrap_err();
        assert!(refusal.contains("00,000 values"), "{:.60}: {refusal:.300}", yaml);
    }
}

//! Runs the same steps on three instances with each unchanged driver.

use super::*;
use quorate_testing::skip;
use std::{env, process::Stdio};
use tokio::process::Command;

/// Returns the command for a driver, or `None` if it is not installed. `QUORATE_PYTHON` names an
/// interpreter with the packages, `QUORATE_NODE_MODULES` a file in the folder of `node_modules`.
fn command(driver: &str, url: &str) -> Option<Command> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let python = env::var("QUORATE_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let modules = env::var("QUORATE_NODE_MODULES").unwrap_or_default();
    let (mut command, probe) = if driver == "pg" {
        let mut command = Command::new("node");
        command.arg(dir.join("drivers.mjs")).arg(url).env("DRIVERS", &modules);
        let probe = format!("require('module').createRequire('{modules}')('pg')");
        (command, std::process::Command::new("node").args(["-e", &probe]).output())
    } else {
        let mut command = Command::new(&python);
        command.arg(dir.join("drivers.py")).args([driver, url]);
        let modules = ["../program/python", "../../host/agreed/python"].map(|it| dir.join(it));
        command
            .env("PYTHONPATH", env::join_paths(modules).unwrap())
            .env("PYTHONDONTWRITEBYTECODE", "1");
        let package = match driver {
            "psycopg3" => "psycopg_pool",
            other => other,
        };
        let probe = format!("import {package}");
        (command, std::process::Command::new(&python).args(["-c", &probe]).output())
    };
    if !probe.is_ok_and(|output| output.status.success()) {
        assert!(env::var("QUORATE_DRIVERS").as_deref() != Ok("required"), "{driver} is required");
        skip(format!("{driver} is not installed"));
        return None;
    }
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Some(command)
}

async fn check_driver(driver: &str) {
    let Some(fixture) = Fixture::new().await else { return };
    let commands: Option<Vec<_>> = fixture.urls.iter().map(|url| command(driver, url)).collect();
    let Some(commands) = commands else { return };
    let running: Vec<_> = commands.into_iter().map(|mut it| it.spawn().unwrap()).collect();
    for (id, child) in running.into_iter().enumerate() {
        let output = timeout(TIMEOUT, child.wait_with_output()).await;
        let output = output.unwrap_or_else(|_| panic!("{driver}, r{id}: timed out")).unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        let seen: serde_json::Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{driver}, r{id}: {errors}"));
        let expected = json!({
            "transaction": [1, "a", 0],
            "error": "23505",
            "savepoint": [3],
            "prepared": (5..15).collect::<Vec<_>>(),
        });
        assert_eq!(seen, expected, "{driver}, r{id}: {errors}");
    }
    let rows = "SELECT string_agg(id || name || balance, ' ' ORDER BY id) FROM accounts";
    let rows = fixture.query_directly(rows).await.unwrap();
    assert_eq!(rows, "1a5 2retried12 3kept0 10many0 11many0 12many0", "{driver}");
    assert_eq!(fixture.log().deviations, 0, "{driver}");
}

macro_rules! drivers {
    ($($test:ident: $driver:literal)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $test() {
            check_driver($driver).await;
        }
    )*};
}

drivers! {
    psycopg_3_works_unchanged: "psycopg3"
    psycopg2_works_unchanged: "psycopg2"
    sqlalchemy_works_unchanged: "sqlalchemy"
    django_works_unchanged: "django"
    asyncpg_works_unchanged: "asyncpg"
    node_postgres_works_unchanged: "pg"
}

use super::*;
use quorate_config::{
    ClusterPlan, ConfigFile,
    init::ProgramSetup,
    joint::change::{self, Change},
    settings::SharedSettings,
};
use quorate_ledger::{FileDisk, Log};
use quorate_types::{Exchange, LogItem, Response, Salt};
use std::sync::Arc;

const NEW_URL: &str = "https://www.shop.example";

fn replica(home: &Path) -> Config {
    let program = ProgramSetup { checkpoint_entries: Some(50), ..ProgramSetup::of_line("shop") };
    let plan = ClusterPlan { program: Some(program), ..ClusterPlan::example(home) };
    Config::load(&quorate_config::init(&plan).unwrap().configs[0]).unwrap()
}

/// Returns a log with one request for each of these hosts.
fn log(config: &Config, hosts: &[&str]) -> LogReader<FileDisk> {
    let mut log = Log::open(
        FileDisk::open(config.folder().join(hosts.len().to_string())).unwrap(),
        config.owner(),
    )
    .unwrap()
    .log;
    for host in hosts {
        let fields = vec![("forwarded".to_owned(), PublicUrl::parse(host).unwrap().forwarded())];
        let request = Request {
            method: "POST".to_owned(),
            path: "/".to_owned(),
            query: "?".to_owned(),
            fields,
            body: Default::default(),
            salt: Salt([0; 16]),
            signature: None,
        };
        let exchange = Some(Exchange { request: Arc::new(request), response: Response::new(201) });
        log.append(&[LogItem { entry: "entry\n".to_owned(), exchange, opening: None }]).unwrap();
    }
    log.reader()
}

fn refusal(
    config: &Config,
    log: &LogReader<FileDisk>,
    edit: impl Fn(&mut ConfigFile),
) -> Option<String> {
    let mut file = config.file().clone();
    edit(&mut file);
    ReplaySettings::note(config);
    let edited = Config::check(file, config.folder().to_owned()).unwrap();
    ReplaySettings::read(&config.data())
        .unwrap()
        .unwrap()
        .check(&edited, log)
        .err()
        .map(|error| error.to_string())
}

#[test]
fn the_interval_and_the_shares_may_change_only_while_the_log_has_no_request() {
    let home = tempfile::tempdir().unwrap();
    let config = replica(home.path());
    let (empty, used) = (log(&config, &[]), log(&config, &["http://127.0.0.1:7401"]));
    for entries in [None, Some(10)] {
        let edit = |file: &mut ConfigFile| file.instance.checkpoint_entries = entries;
        assert_eq!(refusal(&config, &empty, edit), None);
        assert!(refusal(&config, &used, edit).unwrap().contains("but was 50"));
    }
    let edit =
        |file: &mut ConfigFile| file.members.iter_mut().for_each(|member| member.share = None);
    assert!(refusal(&config, &used, edit).unwrap().contains("`share`"));
    assert!(
        refusal(&config, &used, |file| file.instance.agree.clear())
            .unwrap()
            .contains("`copy.agree`")
    );
    fs::write(config.data().join(FILE), "urls = [").unwrap();
    assert!(ReplaySettings::read(&config.data()).is_err());
}

#[test]
fn urls_may_change_only_if_every_stored_request_keeps_its_own() {
    let (home, old) = (tempfile::tempdir().unwrap(), "http://127.0.0.1:7401");
    let config = replica(home.path());
    let (used, probed) = (log(&config, &[old]), log(&config, &[old, NEW_URL]));
    assert!(refusal(&config, &used, |file| file.public_urls = vec![NEW_URL.into()]).is_some());
    assert!(
        refusal(&config, &used, |file| file.members[1].gateway = "http://b.example".into())
            .is_some()
    );
    let append = |file: &mut ConfigFile| {
        file.public_urls = ["http://dev.localhost", old, NEW_URL].map(Into::into).into()
    };
    assert_eq!(refusal(&config, &used, append), None);
    assert!(refusal(&config, &probed, append).unwrap().contains("entry 1"));
}

#[test]
fn a_proposal_appends_a_new_url_to_a_derived_list_and_to_a_configured_one() {
    let home = tempfile::tempdir().unwrap();
    let derived = replica(home.path());
    let file =
        ConfigFile { public_urls: vec!["http://dev.localhost".into()], ..derived.file().clone() };
    for config in [Config::check(file, derived.folder().to_owned()).unwrap(), derived] {
        let propose = |url: &str| {
            let change = Change::Renew {
                address: None,
                has_new_secret: false,
                public_urls: vec![url.to_owned()],
            };
            change::propose(&config, &change, &Default::default(), None)
        };
        let after = change::check_next(&config, &propose(NEW_URL).unwrap()).unwrap();
        assert!(change::describe(&config, &after).contains(&format!("serve {NEW_URL}")));
        for url in ["http://dev.localhost", "https://shop.example/path"] {
            assert_eq!(propose(url).unwrap_err().code(), "proposal-invalid");
        }
    }
}

/// A new shared setting must be fixed by the chain, be noted, or leave a program's calls alone.
#[test]
fn every_shared_setting_is_classified() {
    let fixed = "name genesis_ms rules request_rules hardening engine service layer2 members \
                 copy.canonical_json copy.volatile_fields copy.request_fields copy.response_fields";
    let noted = "copy.checkpoint_entries public_urls";
    let harmless = "bootstrap ordering. snapshots. limits.body_bytes_max outbox.";
    let home = tempfile::tempdir().unwrap();
    for line in SharedSettings::from_config(replica(home.path()).file()).text().lines() {
        let mut known = [fixed, noted, harmless].into_iter().flat_map(|list| list.split(' '));
        assert!(known.any(|name| line.starts_with(name)), "{line}");
    }
}

//! Warnings and refusals of the defaults that harm a production chain.

use super::*;

fn warns(run: &Run, code: &str) -> bool {
    run.stderr.contains(code)
}

#[test]
fn init_and_start_warn_of_a_development_chain_that_is_not_local() {
    for (options, is_public) in [
        ("--host a.example", true),
        ("--host a.example --name shop.example", false),
        ("--host localhost", false),
    ] {
        let init = User::new().line(&format!("init --dir cluster {options}")).exits(0);
        assert_eq!(warns(&init, "development-public"), is_public, "{init:?}");
    }

    // Behind a front end, the gateway itself listens on the loopback.
    let (user, port) = (User::new(), free_ports());
    let members = Consortium { user: &user, port, running: BTreeMap::new() };
    let mut init = "init --dir cluster/r0 --member".to_owned();
    for folder in 0..4 {
        members.new_member_with(folder, &format!(" --gateway https://shop{folder}.example"));
        init += &format!(" cluster/r{folder}/member.toml");
    }
    assert!(warns(&user.line(&init).exits(0), "development-public"));
    // With its standard input closed, the replica exits at once.
    let start = || members.operate(0, "start --with-parent").exits(0);
    assert!(warns(&start(), "development-public"));
    let text = fs::read_to_string(user.path(&config(0))).unwrap();
    user.write(&config(0), text.replace("development = true", "development = false"));
    assert!(!warns(&start(), "development-public"));
}

#[test]
fn init_and_deploy_warn_of_a_version_without_files() {
    let (user, port) = (User::new(), free_ports());
    write_program(&user);
    for (options, lacks_files) in [("bare", true), ("whole --files app", false)] {
        let init = user.line(&format!("init --run true --dir {options}")).exits(0);
        assert_eq!(warns(&init, "program-no-files"), lacks_files, "{init:?}");
    }
    fs::remove_dir_all(user.path("app")).unwrap();
    let members = start_program(&user, port, "--checkpoint-entries 0");
    for (options, lacks_files) in
        [("--run true", true), ("--run true --files app", false), ("--again", false)]
    {
        let deploy = members.operate(0, &format!("deploy --discard / {options}")).exits(0);
        assert_eq!(warns(&deploy, "program-no-files"), lacks_files, "{deploy:?}");
    }
}

#[test]
fn deploy_drops_initial_data_only_if_the_operator_discards_it() {
    let (user, port) = (User::new(), free_ports());
    init_program(&user, port, "--checkpoint-entries 0");
    for folder in 0..4 {
        user.write(&format!("cluster/r{folder}/program/shop.db"), "rows");
    }
    let members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    user.write("cluster/r0/data/program/work/shop.db-wal", "more rows");
    let deploy = |options: &str| {
        members.run_with(&format!("deploy --config {}{options}", config(0)), VERSION)
    };
    assert!(deploy("").fails(1, "deploy-drops-data").stderr.contains("--discard shop.db"));
    assert!(members.status(0)["deployment"].is_null());
    let printed = deploy(" --discard shop.db").exits(0).stdout;
    assert!(printed.contains("removes   1 file of 4 bytes: shop.db\n"), "{printed}");
}

//! Runs several tests at a time, each in a process of its own.
//!
//! So a test sees only its own descendants, and no other test's child inherits its locks.

use libtest_mimic::{Arguments, Failed, Trial};
use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    path::Path,
    process::{Command, ExitCode},
    time::Instant,
};

/// The argument before the name of the one test that a process runs.
const ALONE: &str = "run-alone";

/// The tests mostly wait, so more of them run than a small machine has cores.
const THREADS: usize = 4;

/// Runs the tests that the arguments select. Those that end in `_long` count as ignored.
pub(crate) fn run(arguments: &[String], tests: &'static [(&str, fn())]) -> ExitCode {
    if let [command, wanted] = arguments
        && command == ALONE
    {
        let (_name, test) = tests.iter().find(|(name, _test)| name == wanted).unwrap();
        test();
        return ExitCode::SUCCESS;
    }
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(THREADS);
    let path = path_without_wrapper();
    let trials = tests.iter().map(|(name, _test)| {
        let path = path.clone();
        Trial::test(*name, move || run_alone(name, &path))
            .with_ignored_flag(name.ends_with("_long"))
    });
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

fn run_alone(name: &str, path: &OsStr) -> Result<(), Failed> {
    let log = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(env::current_exe()?);
    command.args([ALONE, name]).env("PATH", path);
    command.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?);
    let began = Instant::now();
    let status = command.status()?;
    let output = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
    if !status.success() {
        return Err(format!("{output}({status})").into());
    }
    // The output says what the test has skipped.
    let report = format!("{output}test {name} took <{:.3}s>\n", began.elapsed().as_secs_f32());
    eprint!("{report}");
    Ok(())
}

/// Returns a `PATH` that leads straight to Python. A version manager's wrapper would start many
/// traced shells for each program.
fn path_without_wrapper() -> OsString {
    let mut folders = Vec::from_iter(env::split_paths(&env::var_os("PATH").unwrap()));
    if let Some(wrapper) = folders.iter().position(|folder| folder.join("python3").exists()) {
        let asked =
            Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
        let python = String::from_utf8(asked.unwrap().stdout).unwrap();
        folders.insert(wrapper, Path::new(python.trim()).parent().unwrap().to_owned());
    }
    env::join_paths(folders).unwrap()
}

//! Runs the stories in `testdata`. A story is a readable file in which commands are followed by
//! what the replicas then do. [`Stage`] runs them, and its module lists the commands.
//!
//! ```text
//! # A rewrite keeps comments.
//! propose r0 a
//! deliver PrePrepare
//! ----
//! the output, up to the next empty line
//! ```
//!
//! `QUORATE_REWRITE=1 cargo test -p quorate-protocol stories` rewrites the outputs. Review the
//! difference before you commit it.

mod stage;
mod text;

use stage::Stage;
use std::{fs, path::Path};

/// Separates the commands from their output.
const SEPARATOR: &str = "----";
const UNFINISHED: &str = "the commands above have no output: a line of ---- is missing";

/// The part of a story that a line belongs to.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Part {
    Between,
    Commands,
    Output,
}

/// Runs the commands of a story.
pub(crate) trait StoryRunner: Default {
    /// Runs a command, or says what is wrong with it.
    fn command(&mut self, line: &str) -> Result<(), String>;

    /// The output since the last call.
    fn take_output(&mut self) -> String;

    /// How many inputs the story has caused.
    fn inputs(&self) -> usize;
}

impl Default for Stage {
    fn default() -> Self {
        Self::new()
    }
}

impl StoryRunner for Stage {
    fn command(&mut self, line: &str) -> Result<(), String> {
        self.command(line)
    }

    fn take_output(&mut self) -> String {
        self.take_output()
    }

    fn inputs(&self) -> usize {
        self.inputs()
    }
}

fn play(name: &str, text: &str) -> Result<String, String> {
    play_on::<Stage>(name, text)
}

/// The story with its current output, or an error with file and line.
fn play_on<T: StoryRunner>(name: &str, text: &str) -> Result<String, String> {
    let mut stage = T::default();
    let mut output = String::new();
    let mut part = Part::Between;
    let mut last = 1;
    for (at, line) in text.lines().enumerate() {
        last = at + 1;
        let fault = |what: &str| format!("{name}:{last}: {what}");
        let is_comment = line.starts_with('#');
        part = match part {
            _ if line.ends_with(char::is_whitespace) => {
                return Err(fault("the line ends with a space"));
            }
            Part::Output if is_comment || line == SEPARATOR => {
                return Err(fault("an output ends with an empty line"));
            }
            Part::Output if !line.is_empty() => continue,
            Part::Commands if line == SEPARATOR => {
                output.push_str(&format!("{line}\n{}", stage.take_output()));
                part = Part::Output;
                continue;
            }
            Part::Commands if line.is_empty() || is_comment => {
                return Err(fault(UNFINISHED));
            }
            Part::Between if line == SEPARATOR => return Err(fault("an output without a command")),
            _ if line.is_empty() || is_comment => Part::Between,
            _ => {
                stage.command(line).map_err(|what| fault(&what))?;
                Part::Commands
            }
        };
        output.push_str(&format!("{line}\n"));
    }
    let fault = |what: &str| format!("{name}:{last}: {what}");
    match part {
        Part::Commands => Err(fault(UNFINISHED)),
        _ if !text.starts_with("# ") => Err(format!("{name}:1: a story must begin with a comment")),
        _ if stage.inputs() == 0 => Err(fault("the story causes no input")),
        _ => Ok(output),
    }
}

/// The first difference between a story and its current output.
fn difference(name: &str, text: &str, output: &str) -> Option<String> {
    if text == output {
        return None;
    }
    let same = text.lines().zip(output.lines()).take_while(|(line, other)| line == other).count();
    if text.lines().eq(output.lines()) {
        return Some(format!(
            "{name}:{same}: each line ends with a newline, and with nothing else"
        ));
    }
    let wanted = text.lines().nth(same).unwrap_or("(the end)");
    let happens: Vec<&str> = output.lines().skip(same).take(12).collect();
    let at = same + 1;
    Some(format!("{name}:{at}: expected:\n{wanted}\nactual:\n{}\n", happens.join("\n")))
}

/// The errors in a folder's stories. With `rewrite`, outputs are updated instead of compared.
fn faults<T: StoryRunner>(folder: &Path, rewrite: bool) -> Vec<String> {
    let entries = fs::read_dir(folder).map(|entries| entries.map(|it| it.unwrap().path()));
    let mut paths: Vec<_> = entries.map(Iterator::collect).unwrap_or_default();
    paths.retain(|path| !path.is_dir());
    paths.sort();
    let mut faults = Vec::new();
    for path in &paths {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.extension().is_none_or(|ending| ending != "txt") {
            faults.push(format!("{name}: not a story; their names end in .txt"));
            continue;
        }
        let text = fs::read_to_string(path).unwrap();
        match play_on::<T>(&name, &text) {
            Err(fault) => faults.push(fault),
            Ok(output) if rewrite && output != text => fs::write(path, output).unwrap(),
            Ok(output) => faults.extend(difference(&name, &text, &output)),
        }
    }
    if paths.is_empty() {
        faults.push(format!("{}: the folder has no story", folder.display()));
    }
    faults
}

/// Fails unless the stories in a folder of `testdata` match their output.
#[track_caller]
pub(crate) fn assert_stories_match<T: StoryRunner>(folder: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(folder);
    let rewrite = std::env::var_os("QUORATE_REWRITE").is_some_and(|it| it == "1");
    let faults = faults::<T>(&folder, rewrite);
    let hint = "If the new output is right, QUORATE_REWRITE=1 rewrites the stories.";
    assert!(faults.is_empty(), "stories in {folder:?}:\n{}\n{hint}", faults.join("\n"));
}

#[test]
fn the_replicas_behave_as_the_stories_say() {
    assert_stories_match::<Stage>("");
}

#[test]
fn an_invalid_story_names_its_file_and_line() {
    let about = "# A story.\n\n";
    let cases = [
        ("dance r0\n----\n", "3: there is no command dance"),
        ("propose r9 a\n----\n", "3: there is no replica r9"),
        ("propose r0\n----\n", "3: propose needs a replica and a command"),
        ("propose r0 apple\n----\n", "3: a command is one small letter, not apple"),
        ("propose r0 a\ndeliver Prepare\n----\n", "4: no such message is in transit"),
        ("propose r0 a\ndeliver Prapare\n----\n", "4: there is no message Prapare"),
        ("deliver to\n----\n", "3: from and to need a replica"),
        ("crash r0 r0\n----\n", "3: r0 is down"),
        ("restart r0\n----\n", "3: r0 is up"),
        ("lose-disk r0\n----\n", "3: r0 is up"),
        ("tick soon\n----\n", "3: a time looks like 200ms or 3s, not soon"),
        ("judge r0 maybe\n----\n", "3: a verdict is accepted, refused or untimely"),
        ("propose r0 a\n\n", "4: the commands above have no output"),
        ("propose r0 a\n# Then\n", "4: the commands above have no output"),
        ("propose r0 a\n", "3: the commands above have no output"),
        ("----\n", "3: an output without a command"),
        ("propose r0 a\n----\nr0\n# Then\n", "6: an output ends with an empty line"),
        ("propose r0 a\n----\nr0\n----\n", "6: an output ends with an empty line"),
        ("propose r0 a \n----\n", "3: the line ends with a space"),
        ("show\n----\n", "4: the story causes no input"),
        ("", "2: the story causes no input"),
    ];
    for (text, wanted) in cases {
        let fault = play("it.txt", &format!("{about}{text}")).unwrap_err();
        assert!(fault.starts_with(&format!("it.txt:{wanted}")), "{text:?}: {fault}");
    }
    let fault = play("it.txt", "propose r0 a\n----\n").unwrap_err();
    assert_eq!(fault, "it.txt:1: a story must begin with a comment");
}

#[test]
fn a_story_that_differs_is_reported_from_the_first_difference() {
    let text = "# A story.\n\npropose r1 a\n----\nr1 takes it\n\nshow\n----\n";
    let output = play("it.txt", text).unwrap();
    assert_eq!(play("it.txt", &output).unwrap(), output, "a rewritten story is stable");
    let fault = difference("it.txt", text, &output).unwrap();
    let parts = "it.txt:5: expected:\nr1 takes it\nactual:\nr1 is given a\n    returns a\n";
    assert!(fault.starts_with(parts), "{fault}");
    assert_eq!(difference("it.txt", &output, &output), None);
    assert!(difference("it.txt", output.trim_end(), &output).unwrap().contains("newline"));
}

#[test]
fn two_byzantine_replicas_of_four_break_agreement_and_the_runner_notices() {
    let text = "# r0 and r3 lie to r1.

propose r0 a
contradict PrePrepare to r1
deliver PrePrepare
contradict Prepare from r3 to r1
deliver Prepare
drop PrePrepare
contradict Commit from r0 r3 to r1
deliver Commit
----
";
    let fault = play("it.txt", text).unwrap_err();
    assert_eq!(fault, "it.txt:10: r1 commits no-op in s1, where a was committed");
}

#[test]
fn a_folder_without_stories_fails() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    assert_eq!(faults::<Stage>(&folder.join("nowhere"), false).len(), 1);
    let others = faults::<Stage>(folder, false);
    assert!(!others.is_empty() && others.iter().all(|it| it.contains("not a story")), "{others:?}");
}

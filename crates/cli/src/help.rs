//! Groups the commands by task in the main help, and the options of long commands by topic. Their
//! `-h` shows only the usual options.
//!
//! The list stays one paragraph after `Commands:`, in which only commands are indented by two
//! spaces, because scripts read it.

use std::fmt::Write as _;

const TASKS: [(&str, &[&str]); 9] = [
    ("Try a service", &["dev", "doctor"]),
    (
        "Send requests and check answers",
        &["curl", "proxy", "verify", "receipt", "policy", "keygen"],
    ),
    ("Set up and run a cluster", &["member", "init", "start", "pack", "deploy", "exec", "groups"]),
    ("Change the members", &["propose", "proposals", "accept", "withdraw", "join", "recover"]),
    (
        "Watch and repair a cluster",
        &["status", "top", "ui", "logs", "evidence", "accept-difference"],
    ),
    ("Back up and audit", &["snapshot", "restore", "export", "archive", "log", "audit"]),
    ("Test and measure", &["fault", "bench", "sim"]),
    ("Run the session tier", &["session", "gate"]),
    ("Get help", &["explain", "completions", "man", "version"]),
];

/// The commands that set a cluster up.
const WITH_TOPICS: [&str; 4] = ["dev", "init", "join", "recover"];

/// Their options, in order. The first have the heading `Options:`, which scripts look for.
const TOPICS: [(Option<&str>, &str); 9] = [
    (
        None,
        "image with run files env_file dir port from config member secret signed policy cacert \
         admission_time",
    ),
    (
        Some("Your program"),
        "volume with_run service_port user users root checkpoint_entries dump dump_entries \
         ready_output start_wait_ms start_time call_timeout read_route other_first_version \
         replay trust_state service",
    ),
    (
        Some("Determinism"),
        "agree edition own_port replace_text replace_json canonical_json volatile_field \
         request_field response_field",
    ),
    (
        Some("The cluster"),
        "replicas name host engine aggregate cometbft counter_identity no_restart",
    ),
    (Some("Outside calls"), "mail relay outbox destination"),
    (Some("Layer 2"), "layer2 layer2_unsynced"),
    (Some("Groups"), "groups by shared"),
    (Some("Sites"), "sites wan_delay wan_rtt"),
    (Some("The session tier"), "session database sealed save at_once max_time workers"),
];

/// The options that `-h` shows, for the commands whose complete help does not fit a screen.
const USUAL: [(&str, &str); 14] = [
    ("dev", "image run files env-file dir port checkpoint-entries"),
    ("determinism", "image run files env-file replay record"),
    ("init", "name dir member image run files env-file checkpoint-entries"),
    ("deploy", "config image run files env-file again"),
    ("join", "policy cacert dir image run files env-file"),
    ("recover", "from config member dir signed"),
    ("curl", "request header data json include sign policy cacert save"),
    ("proxy", "policy cacert listen"),
    ("log", "config policy since until path user grep last events"),
    ("audit", "policy cacert config since"),
    ("bench", "target connections duration method path body content-type verify policy"),
    ("run", "seed replicas engine plan save-plan trace minimise"),
    ("run", "image volume env-file"),
    ("session", "replica listen keys make-keys door run files database"),
];

/// Two commands have one name, so the first option tells them apart.
fn usual_options(command: &clap::Command) -> Option<&'static str> {
    let has = |name| command.get_arguments().any(|option| option.get_long() == name);
    let fits = |(name, usual): &(&str, &'static str)| {
        *name == command.get_name() && has(usual.split(' ').next())
    };
    USUAL.into_iter().find(fits).map(|(_name, usual)| usual)
}

/// Leaves the other options out of `-h`, with the examples that use them and all further text.
fn with_short_help(command: clap::Command) -> clap::Command {
    let command = command.mut_subcommands(with_short_help);
    let Some(usual) = usual_options(&command) else {
        return command;
    };
    let is_usual = |name: &str| usual.split(' ').any(|usual| usual == name);
    let complete = command.get_after_help().cloned().unwrap_or_default();
    let text = complete.to_string();
    let examples = text.split("\n\n").next().unwrap_or_default().split("\n  quorate ").skip(1);
    let mut short = "Examples:".to_owned();
    for example in examples {
        let words = example.split(' ').take_while(|word| *word != "--");
        if words.filter_map(|word| word.strip_prefix("--")).all(is_usual) {
            let _ = write!(short, "\n  quorate {example}");
        }
    }
    let command = command.mut_args(|option| {
        let is_hidden = option.get_long().is_some_and(|name| !is_usual(name));
        option.hide_short_help(is_hidden)
    });
    command.after_long_help(complete).after_help(short + "\n\n`--help` shows all options.")
}

fn with_topics(mut command: clap::Command) -> clap::Command {
    let listed = TOPICS.iter().flat_map(|(heading, ids)| ids.split(' ').map(|id| (*heading, id)));
    for (position, (heading, id)) in listed.enumerate() {
        if command.get_arguments().any(|option| option.get_id() == id) {
            // Headings appear in the order of their options, and this call moves one to the end.
            command =
                command.mut_arg(id, |option| option.help_heading(heading).display_order(position));
        }
    }
    command
}

pub(crate) fn grouped(arguments: clap::Command) -> clap::Command {
    let styles = arguments.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let row = |name: &str, about: &str| format!("  {literal}{name:17}{literal:#}  {about}\n");
    let mut list = String::new();
    for (task, names) in TASKS {
        if names.iter().all(|name| arguments.find_subcommand(name).is_none()) {
            continue;
        }
        let _ = writeln!(list, "{header}{task}:{header:#}");
        for command in names.iter().filter_map(|name| arguments.find_subcommand(name)) {
            list += &row(command.get_name(), &command.get_about().unwrap_or_default().to_string());
        }
    }
    list += &row("help", "Print this message, or the help of a command");
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{header}Commands:{header:#}\n{list}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    with_short_help(arguments).help_template(template).mut_subcommands(|command| {
        if WITH_TOPICS.contains(&command.get_name()) { with_topics(command) } else { command }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_has_exactly_one_task() {
        let arguments = crate::Program::new().arguments();
        let visible = arguments.get_subcommands().filter(|it| !it.is_hide_set());
        let mut visible: Vec<_> = visible.map(clap::Command::get_name).collect();
        let mut grouped = TASKS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn no_line_of_any_help_exceeds_100_columns() {
        let mut root = crate::Program::new().arguments();
        root.build();
        let mut pending = vec![root];
        while let Some(mut command) = pending.pop() {
            let help = format!("{}{}", command.render_help(), command.render_long_help());
            for line in help.lines().filter(|line| !line.starts_with("Usage:")) {
                assert!(line.chars().count() <= 100, "{}: {line}", command.get_name());
            }
            pending.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn the_short_help_of_each_command_fits_a_screen_and_has_its_usual_options() {
        let mut root = crate::Program::new().arguments();
        root.build();
        let (mut pending, mut shortened) = (Vec::from_iter(root.get_subcommands().cloned()), 0);
        while let Some(mut command) = pending.pop() {
            let (help, name) = (command.render_help().to_string(), command.get_name());
            assert!(help.lines().count() <= 50, "{help}");
            if let Some(usual) = usual_options(&command)
                && command.get_after_long_help().is_some()
            {
                shortened += 1;
                assert!(help.contains("Examples:\n  quorate "), "{help}");
                for option in usual.split(' ') {
                    assert!(
                        help.contains(&format!("  --{option}"))
                            || help.contains(&format!(", --{option}")),
                        "{name} --{option}"
                    );
                }
            }
            pending.extend(command.get_subcommands().cloned());
        }
        assert_eq!(shortened, USUAL.len());
    }

    #[test]
    fn the_help_of_dev_begins_with_what_a_newcomer_needs() {
        let help =
            crate::Program::new().arguments().try_get_matches_from(["quorate", "dev", "--help"]);
        let help = help.unwrap_err().to_string();
        let lines = help.lines().take_while(|line| *line != "Your program:");
        let options = lines.filter_map(|line| line.strip_prefix("      --")?.split(' ').next());
        assert_eq!(
            Vec::from_iter(options),
            ["image", "with", "run", "files", "env-file", "dir", "port", "output"]
        );
    }
}

//! Groups the commands by task in the main help.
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
    ("Set up and run a cluster", &["member", "init", "start", "deploy", "groups"]),
    ("Change the members", &["propose", "proposals", "accept", "withdraw", "join", "recover"]),
    ("Run the session tier", &["session", "gate"]),
    ("Watch and repair a cluster", &["status", "top", "evidence", "accept-difference"]),
    ("Back up and audit", &["snapshot", "restore", "archive", "audit"]),
    ("Test and measure", &["fault", "bench", "sim"]),
    ("Get help", &["explain", "completions", "man", "version"]),
];

pub(crate) fn grouped(arguments: clap::Command) -> clap::Command {
    let styles = arguments.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let row = |name: &str, about: &str| format!("  {literal}{name:17}{literal:#}  {about}\n");
    let mut list = String::new();
    for (task, names) in TASKS {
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
    arguments.help_template(template)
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
}

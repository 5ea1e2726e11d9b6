//! Lists a program's commands in groups, for which clap has no setting.

use std::ffi::OsString;
use std::fmt::Write;

use clap::{Command, Parser};

use crate::environment;

/// A heading, and the names of its commands in the order in which they are listed.
pub type Group = (&'static str, &'static [&'static str]);

/// Parses `words` as [`environment::parse_from`] does, with `groups` in the program's help.
#[must_use]
pub fn parse_from<T: Parser>(words: Vec<OsString>, groups: &[Group]) -> T {
    environment::parse_as(grouped(T::command(), groups), words)
}

/// Lists the commands that no group names under a last heading, so that none is left out.
fn grouped(program: Command, groups: &[Group]) -> Command {
    let is_grouped = |name: &str| groups.iter().any(|(_, names)| names.contains(&name));
    let others = program
        .get_subcommands()
        .filter(|one| !one.is_hide_set() && !is_grouped(one.get_name()));
    let named = groups.iter().map(|&(heading, names)| {
        let commands = names
            .iter()
            .filter_map(|name| program.find_subcommand(name));
        (heading, list(commands).disable_help_subcommand(true))
    });
    let style = program.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, mut list) in named.chain([("Other commands", list(others))]) {
        let list = list.render_help();
        let _ = writeln!(template, "{style}{heading}:{style:#}\n{}", list.ansi());
    }
    let _ = write!(
        template,
        "{style}Options:{style:#}\n{{options}}{{after-help}}"
    );
    program.help_template(template)
}

/// Makes a command whose help is only the list of `commands`.
fn list<'a>(commands: impl Iterator<Item = &'a Command>) -> Command {
    let commands = commands.enumerate().map(|(place, one)| {
        let about = one.get_about().cloned().unwrap_or_default();
        // Clap stores only references, so leak the name. A program parses its command line only once.
        let name: &str = one.get_name().to_owned().leak();
        Command::new(name).about(about).display_order(place)
    });
    let list = Command::new("").max_term_width(100);
    list.help_template("{subcommands}").subcommands(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_listed_once_and_the_groups_come_first() {
        let commands = ["rare", "second", "first"].map(|name| Command::new(name).about("Does it"));
        let program = Command::new("it").subcommands(commands);
        let program = program.subcommand(Command::new("secret").hide(true));
        let groups: [Group; 1] = [("Everyday commands", &["first", "absent", "second"])];
        let help = grouped(program, &groups).render_help().to_string();
        let starts = Vec::from_iter(help.lines().filter_map(|it| it.split_whitespace().next()));
        assert_eq!(
            starts.join(" "),
            "Usage: Everyday first second Other rare help Options: -h,",
            "{help}"
        );
    }
}

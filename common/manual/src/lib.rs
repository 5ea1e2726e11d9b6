//! Implements the `manual` and `completions` commands of all programs. It generates man pages and shell completions
//! from each program's clap definitions.

use std::path::PathBuf;
use std::{fs, io};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

/// The text of `--version`: the release's number, the commit if the build knew it, and a mark for a debug build.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("GLOCKWORK_VERSION_SUFFIX"));

#[derive(Debug, Args)]
pub struct CompletionsArguments {
    /// The shell to print the script for.
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Debug, Args)]
pub struct ManualArguments {
    /// The command whose page to print; join the words of a nested command with hyphens. The default is the main page.
    #[arg(value_name = "COMMAND")]
    command: Option<String>,

    /// Write all pages into this directory instead.
    #[arg(long, value_name = "DIR", conflicts_with = "command")]
    into: Option<PathBuf>,
}

/// A section of the main page: its title, and terms with their descriptions.
pub type Section = (&'static str, &'static [(&'static str, &'static str)]);

#[derive(Debug, thiserror::Error)]
pub enum ManualError {
    #[error("there is no command \"{name}\"; {program} --help lists the commands")]
    NoCommand { program: String, name: String },
    #[error("cannot write {}: {source}; give a directory that you may write to", path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// Returns the program's completion script.
#[must_use]
pub fn completions(mut program: Command, arguments: &CompletionsArguments) -> String {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(arguments.shell, &mut program, name, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Returns the page to print, or with `--into` writes all pages and returns an empty text. `sections` replace the main
/// page's notes.
///
/// # Errors
/// If the program has no such command, or a page cannot be written.
pub fn manual(
    program: Command,
    sections: &[Section],
    arguments: &ManualArguments,
) -> Result<String, ManualError> {
    let mut main = program.disable_help_subcommand(true);
    main.build();
    let program = main.get_name().to_owned();
    let mut pages = Vec::new();
    list(&main, program.clone(), &mut pages);
    let render = |(title, command): &(String, &Command)| {
        let sections = if *title == program { sections } else { &[] };
        page(title, command, sections).expect("writing to memory")
    };
    if let Some(directory) = &arguments.into {
        for one in &pages {
            let path = directory.join(format!("{}.1", one.0));
            let written =
                fs::create_dir_all(directory).and_then(|()| fs::write(&path, render(one)));
            written.map_err(|source| ManualError::Write { path, source })?;
        }
        return Ok(String::new());
    }
    let Some(name) = arguments.command.clone() else {
        return Ok(render(&pages[0]));
    };
    let title = format!("{program}-{name}");
    let found = pages.iter().find(|one| one.0 == title).map(render);
    found.ok_or(ManualError::NoCommand { program, name })
}

/// Adds a command and its subcommands to `pages`, each with the title of its page.
fn list<'a>(command: &'a Command, title: String, pages: &mut Vec<(String, &'a Command)>) {
    pages.push((title.clone(), command));
    for inner in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        list(inner, format!("{title}-{}", inner.get_name()), pages);
    }
}

fn page(title: &str, command: &Command, sections: &[Section]) -> io::Result<String> {
    let mut page = Vec::new();
    // The usage line of `--help` also shows the arguments after `--`.
    let usage = command.clone().render_usage().to_string();
    let man = Man::new(command.clone()).title(title);
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    let usage = usage.strip_prefix("Usage: ").unwrap_or(&usage);
    verbatim_section("SYNOPSIS", usage).to_writer(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    if !sections.is_empty() {
        lists(sections).to_writer(&mut page)?;
    } else if let Some(notes) = command.get_after_long_help() {
        verbatim_section("NOTES", &notes.to_string()).to_writer(&mut page)?;
    }
    if command.get_version().is_some() {
        man.render_version_section(&mut page)?;
    }
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Renders a section with its line breaks preserved.
fn verbatim_section(title: &str, text: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", [title]);
    roff.control("nf", []);
    for line in text.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff
}

fn lists(sections: &[Section]) -> Roff {
    let mut roff = Roff::new();
    for (title, entries) in sections {
        roff.control("SH", [&title.to_uppercase()[..]]);
        for (term, what) in *entries {
            roff.control("TP", []);
            roff.text([bold(*term)]);
            roff.text([roman(*what)]);
        }
    }
    roff
}

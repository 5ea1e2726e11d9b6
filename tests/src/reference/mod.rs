//! Generates the pages in `docs/reference/` from the programs' `--help` and the `.proto` files.
//!
//! [`pages`] renders them, [`write()`] saves them, and [`difference`] finds a stale one. The program is `cargo run
//! --bin reference`, and the test is `tests/checks/reference.rs`.

mod grpc;
mod page;
mod programs;
mod schema;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;

pub use self::page::{COMMAND, DIRECTORY, Page, ReferenceError};
pub use self::programs::commands;

/// Renders all pages in memory.
pub fn pages() -> Result<Vec<Page>, ReferenceError> {
    let mut pages = vec![programs::index()];
    for program in programs::PROGRAMS {
        pages.push(programs::page(
            &glockwork_testing::programs::program(program.name),
            &program,
        )?);
    }
    pages.push(grpc::page()?);
    Ok(pages)
}

/// Writes the pages, and removes all other files from their directory.
pub fn write(pages: &[Page]) -> Result<(), ReferenceError> {
    let directory = directory();
    fs::create_dir_all(&directory).map_err(|source| file_error("", source))?;
    for name in extra_files(pages)? {
        fs::remove_file(directory.join(&name)).map_err(|source| file_error(&name, source))?;
    }
    for page in pages {
        fs::write(directory.join(&page.name), &page.text)
            .map_err(|source| file_error(&page.name, source))?;
    }
    Ok(())
}

/// Describes in one line the first difference between the directory and the result of [`write()`], if any.
///
/// # Errors
/// [`ReferenceError::File`] if a file exists but cannot be read.
pub fn difference(pages: &[Page]) -> Result<Option<String>, ReferenceError> {
    for page in pages {
        let path = format!("{DIRECTORY}/{}", page.name);
        match fs::read_to_string(directory().join(&page.name)) {
            Ok(there) if there == page.text => {}
            Ok(there) => {
                let line = first_different_line(&there, &page.text);
                return Ok(Some(format!("{path} is stale from line {line} on")));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Some(format!("{path} is missing")));
            }
            Err(error) => return Err(file_error(&page.name, error)),
        }
    }
    let extra = extra_files(pages)?.into_iter().next();
    Ok(extra.map(|name| format!("{DIRECTORY}/{name} is not a generated page")))
}

/// Returns the number, from 1, of the first line in which two texts differ.
fn first_different_line(one: &str, other: &str) -> usize {
    let same = one.lines().zip(other.lines()).take_while(|(a, b)| a == b);
    same.count() + 1
}

/// Returns the names of the files in the directory that are not pages.
fn extra_files(pages: &[Page]) -> Result<BTreeSet<String>, ReferenceError> {
    let entries = match fs::read_dir(directory()) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        Err(error) => return Err(file_error("", error)),
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names: Result<BTreeSet<String>, io::Error> = names.collect();
    let mut names = names.map_err(|source| file_error("", source))?;
    names.retain(|name| pages.iter().all(|page| page.name != *name));
    Ok(names)
}

fn directory() -> PathBuf {
    glockwork_testing::repository(DIRECTORY)
}

fn file_error(name: &str, source: io::Error) -> ReferenceError {
    ReferenceError::File {
        path: format!("{DIRECTORY}/{name}"),
        source,
    }
}

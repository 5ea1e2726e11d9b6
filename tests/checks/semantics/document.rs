//! Checks the test names that `tests/PROMISES.md` and the pages in `docs/` cite.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use glockwork_testing::repository;

/// Returns the text of all pages in `docs/`, and of the index `tests/PROMISES.md`.
fn manual() -> String {
    let entries = fs::read_dir(repository("docs")).expect("the manual");
    let pages: Vec<String> = entries
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .chain([repository("tests/PROMISES.md")])
        .map(|path| fs::read_to_string(path).expect("a page"))
        .collect();
    pages.join("\n")
}

/// Collects the names of all functions below a directory.
fn functions(directory: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).expect("a directory of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            functions(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("a source");
            for line in text.lines() {
                let line = line.trim_start().trim_start_matches("pub(crate) ");
                let line = line.trim_start_matches("async ");
                if let Some((name, _)) = line.strip_prefix("fn ").and_then(|it| it.split_once('('))
                {
                    found.insert(name.to_owned());
                }
            }
        }
    }
}

/// Returns the names in backquotes from each table's last column, if its heading is exactly `test`.
fn named_tests(document: &str) -> Vec<String> {
    let (mut names, mut in_table) = (Vec::new(), false);
    for line in document.lines() {
        let Some(cells) = line.strip_prefix('|') else {
            in_table = false;
            continue;
        };
        let cells = cells.trim_end_matches([' ', '|']);
        let last = cells.rsplit(" | ").next().unwrap_or_default();
        if last == "test" {
            in_table = true;
        }
        if in_table {
            let quoted = last.split('`').skip(1).step_by(2);
            names.extend(quoted.map(str::to_owned));
        }
    }
    names
}

#[test]
fn every_cited_test_exists() {
    let document = manual();
    let mut known = BTreeSet::new();
    for directory in [
        "client",
        "common",
        "deploy",
        "dlm-server",
        "fs-node",
        "proto",
        "tests",
    ] {
        functions(&repository(directory), &mut known);
    }
    let names = named_tests(&document);
    assert!(names.len() > 100, "only {} tests are cited", names.len());
    for name in names {
        let is_path = name.contains('/') || name.ends_with(".rs");
        let exists = if is_path {
            repository(&name).exists()
        } else {
            known.contains(&name)
        };
        assert!(exists, "{name} is cited, but does not exist");
    }
}

#[test]
fn every_test_in_this_directory_is_cited() {
    let document = manual();
    let named: BTreeSet<String> = named_tests(&document).into_iter().collect();
    for entry in fs::read_dir(repository("tests/checks/semantics")).expect("this directory") {
        let path = entry.expect("an entry").path();
        if path.ends_with("document.rs") {
            continue;
        }
        let text = fs::read_to_string(&path).expect("a source");
        for test in text.split("#[test]\nfn ").skip(1) {
            let name = test.split('(').next().expect("a name");
            assert!(named.contains(name), "add {name} to tests/PROMISES.md");
        }
    }
}

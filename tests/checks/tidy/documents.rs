//! Checks that every page, heading, file and function that the repository's Markdown documents name exists, and
//! that the manual stays short and describes only the present version.

use std::path::Path;

use glockwork_testing::repository;

use super::{files, read, sources};

const MANUAL_WORDS_MAX: usize = 65_000;

/// The pages whose prose may name versions of Glockwork.
const VERSIONED: [&str; 3] = ["CHANGELOG.md", "docs/upgrading.md", "PROTOCOL.md"];

fn documents() -> Vec<String> {
    let mut all = ["docs", "deploy", "tests/data"]
        .map(|directory| files(directory, ".md"))
        .concat();
    let top = repository("").read_dir().expect("the workspace");
    let names = top.map(|entry| entry.expect("an entry").file_name().display().to_string());
    all.extend(names.filter(|name| name.ends_with(".md")));
    all.push("tests/PROMISES.md".into());
    all
}

/// Lists the manual: all Markdown files apart from those of the tests and the generated pages.
fn manual() -> Vec<String> {
    let mut pages = documents();
    for directory in ["client", "common", "dlm-server", "fs-node", "proto"] {
        pages.extend(files(directory, ".md"));
    }
    let others = ["tests/", "docs/reference/", "docs/matrix.md"];
    pages.retain(|page| !others.iter().any(|it| page.starts_with(it)));
    // Tools such as pytest leave their own files in hidden directories.
    pages.retain(|page| !page.contains("/."));
    pages
}

/// Reads a document without its code blocks.
fn prose(document: &str) -> String {
    read(document).split("```").step_by(2).collect()
}

/// Returns whether a heading of the document gets this anchor on GitHub.
fn has_anchor(document: &str, anchor: &str) -> bool {
    prose(document).lines().any(|line| {
        let mut heading = line
            .trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-");
        heading.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        line.starts_with('#') && heading == anchor
    })
}

#[test]
fn documents_link_to_what_exists() {
    let mut broken = Vec::new();
    for document in documents() {
        for rest in prose(&document).split("](").skip(1) {
            let link = rest.split(')').next().expect("a link");
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => document.clone(),
                _ => Path::new(&document)
                    .with_file_name(path)
                    .display()
                    .to_string(),
            };
            let exists =
                repository(&target).exists() && (anchor.is_empty() || has_anchor(&target, anchor));
            if !exists && !link.starts_with("http") {
                broken.push(format!("{document} links to {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_book_has_every_page() {
    assert!(read("README.md").contains("](SUMMARY.md)"));
    let book = read("SUMMARY.md");
    for page in files("docs", ".md") {
        assert!(book.contains(&format!("]({page})")), "{page} in SUMMARY.md");
    }
}

#[test]
fn the_manual_keeps_to_its_limit_of_words() {
    let count = |page: String| (read(&page).split_whitespace().count(), page);
    let mut pages = Vec::from_iter(manual().into_iter().map(count));
    pages.sort();
    let words: usize = pages.iter().map(|(words, _)| words).sum();
    assert!(pages.len() > 20, "the scan found the pages");
    assert!(
        words <= MANUAL_WORDS_MAX,
        "the manual has {words} words; move a mechanism to its module's header: {pages:?}"
    );
}

/// Returns whether a run of digits and dots has the form of a version of Glockwork. An IP address has more parts.
fn is_our_version(number: &str) -> bool {
    let parts = Vec::from_iter(number.trim_matches('.').split('.'));
    matches!(parts[..], ["0", "1" | "2", _])
}

#[test]
fn only_three_pages_name_versions_of_glockwork() {
    let mut found = Vec::new();
    for page in manual() {
        if VERSIONED.contains(&page.as_str()) {
            continue;
        }
        let text = prose(&page);
        for number in text.split(|c: char| !c.is_ascii_digit() && c != '.') {
            if is_our_version(number) {
                found.push(format!("{page} names {number}"));
            }
        }
    }
    assert!(found.is_empty(), "move to docs/upgrading.md: {found:#?}");
}

#[test]
fn the_protocol_lists_every_key_of_metadata() {
    let (protocol, code) = (
        read("PROTOCOL.md"),
        String::from_iter(sources().iter().map(|it| read(it))),
    );
    let keys = Vec::from_iter(
        code.split("KEY: &str = \"glockwork-")
            .skip(1)
            .filter_map(|it| it.split('"').next()),
    );
    assert_eq!(
        keys.len(),
        14,
        "only a relay adds keys; any other new fact needs a field: {keys:?}"
    );
    for key in keys {
        assert!(
            protocol.contains(&format!("| `glockwork-{key}` |")),
            "{key}"
        );
    }
}

#[test]
fn only_the_changelogs_table_names_commits() {
    let changelog = read("CHANGELOG.md");
    let (_, versions) = changelog.split_once("\n## Versions\n").expect("the table");
    let rows = versions.lines().filter(|line| line.starts_with("| 0."));
    let commits = Vec::from_iter(rows.filter_map(|row| row.split(" | ").nth(1)));
    assert!(commits.len() >= 4, "{commits:?}");
    for document in documents() {
        let text = read(&document).replace(versions, "");
        let found = commits.iter().find(|&commit| text.contains(commit));
        assert_eq!(found, None, "{document}: name the version instead");
    }
}

#[test]
fn messages_and_comments_name_pages_that_exist() {
    for path in [sources(), files("proto", ".proto"), files("deploy", "ml")].concat() {
        for word in read(&path).split(|c: char| !c.is_alphanumeric() && !"/.-".contains(c)) {
            let page = word.trim_end_matches('.');
            if page.starts_with("docs/") && page.ends_with(".md") {
                assert!(repository(page).exists(), "{path} names {page}");
            }
        }
    }
}

/// ARCHITECTURE.md names code as `path/from/root.rs` or `path/from/root.rs:function`.
#[test]
fn the_architecture_names_code_that_exists() {
    let (mut functions, mut missing) = (0, Vec::new());
    let text = prose("ARCHITECTURE.md");
    for code in text.split('`').skip(1).step_by(2) {
        let (path, function) = code.split_once(':').unwrap_or((code, ""));
        if !path.contains('/') || !(path.ends_with(".rs") || path.ends_with('/')) {
            continue;
        }
        functions += usize::from(!function.is_empty());
        let defines = |next: &char| read(path).contains(&format!("fn {function}{next}"));
        if !repository(path).exists() || !(function.is_empty() || ['(', '<'].iter().any(defines)) {
            missing.push(code);
        }
    }
    assert!(missing.is_empty(), "ARCHITECTURE.md names {missing:#?}");
    assert!(functions > 30, "only {functions} functions named");
}

//! Checks that every page, heading, file and function that the repository's Markdown documents name exists.

use std::path::Path;

use glockwork_testing::repository;

use super::{files, read, sources};

const DESIGNS: [&str; 3] = [
    "client/DESIGN.md",
    "dlm-server/DESIGN.md",
    "fs-node/DESIGN.md",
];

fn documents() -> Vec<String> {
    let mut all = ["docs", "deploy", "tests/data"]
        .map(|directory| files(directory, ".md"))
        .concat();
    let top = repository("").read_dir().expect("the workspace");
    let names = top.map(|entry| entry.expect("an entry").file_name().display().to_string());
    all.extend(names.filter(|name| name.ends_with(".md")));
    all.push("tests/PROMISES.md".into());
    all.extend(DESIGNS.map(String::from));
    all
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
    let text = prose("ARCHITECTURE.md") + &DESIGNS.map(prose).concat();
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

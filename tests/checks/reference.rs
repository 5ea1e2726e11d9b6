//! Checks that the pages in `docs/reference` match the help texts and `.proto` files, and that their links resolve.

use std::collections::BTreeSet;

use glockwork_testing::repository;
use tests::reference::{COMMAND, DIRECTORY, Page, difference, pages};

fn made() -> Vec<Page> {
    pages().expect("the help texts and descriptors are readable")
}

#[test]
fn pages_are_up_to_date() {
    let different = difference(&made()).expect("the pages can be read");
    assert!(
        different.is_none(),
        "{}; write it again with: {COMMAND}",
        different.unwrap_or_default()
    );
}

#[test]
fn links_resolve() {
    for page in made() {
        let anchors = anchors(&page);
        let links = page.text.match_indices("](");
        let links = links.filter_map(|(at, _)| page.text[at + 2..].split(')').next());
        let mut count = 0;
        for link in links {
            count += 1;
            let leads = match link.strip_prefix('#') {
                Some(anchor) => anchors.contains(anchor),
                None => repository(DIRECTORY)
                    .join(link.split('#').next().unwrap_or(link))
                    .exists(),
            };
            assert!(leads, "{} links to {link}", page.name);
        }
        assert!(count > 0, "{} has links", page.name);
    }
}

/// Returns the anchors that GitHub generates for a page's headings. Asserts that they are unique, because GitHub would
/// append a number to a duplicate.
fn anchors(page: &Page) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut is_block = false;
    for line in page.text.lines() {
        is_block ^= line.starts_with("```");
        let heading = line.trim_start_matches('#');
        if is_block || heading.len() == line.len() {
            continue;
        }
        let kept = heading.trim().to_lowercase().replace(' ', "-");
        let anchor = kept.replace(
            |one: char| !one.is_alphanumeric() && !"-_".contains(one),
            "",
        );
        let is_new = anchors.insert(anchor);
        assert!(is_new, "{} has two headings {line}", page.name);
    }
    anchors
}

/// Every RPC and message that the gRPC page's examples name exists.
#[test]
fn examples_name_existing_rpcs_and_messages() {
    let pages = made();
    let page = pages.iter().find(|page| page.name == "grpc.md");
    let text = &page.expect("the gRPC page exists").text;
    let examples = text.lines().filter(|line| line.starts_with("$ "));
    let named: Vec<String> = examples
        .filter_map(|line| line.split("glockwork.v1.").nth(1))
        .map(|name| name.trim().replace('/', "."))
        .collect();
    assert!(!named.is_empty(), "examples name something");
    for name in named {
        let headings = [
            format!("\n#### rpc {name}\n"),
            format!("\n### message {name}\n"),
        ];
        let is_there = headings.iter().any(|heading| text.contains(heading));
        assert!(is_there, "an example names {name}");
    }
}

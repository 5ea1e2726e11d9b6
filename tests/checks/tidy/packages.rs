//! Checks the workspace's Cargo packages: that each imports what `imports.txt` says, and that the product builds
//! without the *laboratory*, the packages for benchmarks, test workloads and their reports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use glockwork_testing::repository;
use serde_json::Value;

use super::{read, sources};

/// The crates without clock, I/O, threads and randomness, and what they may import from elsewhere.
const PURE: [&str; 3] = ["dlm-core", "glock-core", "fs-core"];
const PURE_IMPORTS: [&str; 4] = ["bitflags", "crc", "hashbrown", "serde"];

/// Kinds of packages. A package may import its own kind and earlier ones.
const KINDS: [&str; 4] = ["library", "laboratory", "program", "test"];

const IMPORTS: &str = "tests/checks/tidy/imports.txt";

/// A line of [`IMPORTS`].
struct Row {
    directory: String,
    /// An index into [`KINDS`].
    kind: usize,
    imports: BTreeSet<String>,
}

fn table() -> BTreeMap<String, Row> {
    let mut table = BTreeMap::new();
    for line in read(IMPORTS).lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut words = line.split_whitespace().map(String::from);
        let name = words.next().expect("a name");
        let directory = words.next().expect("a directory");
        let kind = words.next().expect("a kind");
        let kind = KINDS.iter().position(|known| *known == kind);
        let row = Row {
            directory,
            kind: kind.expect("a known kind"),
            imports: words.collect(),
        };
        table.insert(name, row);
    }
    table
}

fn cargo(arguments: &str) -> String {
    let output = Command::new(env!("CARGO"))
        .args(arguments.split(' '))
        .arg("--offline")
        .current_dir(repository(""))
        .output()
        .expect("cargo runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo {arguments}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

fn packages() -> Vec<Value> {
    let metadata = cargo("metadata --format-version 1 --no-deps");
    let metadata: Value = metadata.parse().expect("JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

/// Returns the direct dependencies of each of our packages, without those of tests and build scripts.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let name = |value: &Value| value["name"].as_str().expect("a name").to_owned();
    packages()
        .iter()
        .map(|package| {
            let all = package["dependencies"].as_array().expect("dependencies");
            let normal = all.iter().filter(|one| one["kind"].is_null());
            (name(package), normal.map(name).collect())
        })
        .collect()
}

#[test]
fn imports_point_one_way() {
    let (table, dependencies) = (table(), dependencies());
    assert_eq!(
        Vec::from_iter(table.keys()),
        Vec::from_iter(dependencies.keys()),
        "{IMPORTS} needs one line for each package"
    );
    for (name, mut imports) in dependencies {
        let row = &table[&name];
        imports.retain(|import| table.contains_key(import));
        assert_eq!(imports, row.imports, "{name} in {IMPORTS}");
        let manifest = read(&format!("{}Cargo.toml", row.directory));
        assert!(
            manifest.contains(&format!("name = \"{name}\"")),
            "{name} is not in {}",
            row.directory
        );
        for import in imports {
            assert!(
                table[&import].kind <= row.kind,
                "{name} may not import {import}"
            );
        }
    }
}

#[test]
fn the_architecture_lists_every_package() {
    let text = read("ARCHITECTURE.md");
    let rows = text.lines().filter_map(|line| line.split('|').nth(1));
    let names = String::from_iter(rows);
    for name in table().keys() {
        assert!(names.contains(&format!("`{name}`")), "{name} has no row");
    }
}

#[test]
fn the_product_builds_without_its_laboratory() {
    let laboratory = "glockwork-bench glockwork-runs glockwork-workload plotters ratatui";
    let beyond_locks = "clap dlm-admin glockwork-views opentelemetry protox raft tonic-reflection";
    for (package, unwanted) in [
        ("dlm-locks", beyond_locks),
        ("dlm-admin", "clap raft"),
        ("dlm-agent", "clap raft"),
        ("dlm-server", "dlm-locks"),
        ("dlm-server-lib", "clap opentelemetry_sdk raft-engine toml"),
        ("dlm-machine", "clap raft-engine tokio"),
        ("fs-node-filesystem", "dlm-server-lib fuser raft"),
    ] {
        let tree = cargo(&format!("tree -e no-dev --prefix none -p {package}"));
        let names: BTreeSet<&str> = tree
            .lines()
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert!(names.contains("dlm-core"), "{tree}");
        for name in laboratory.split(' ').chain(unwanted.split(' ')) {
            assert!(!names.contains(name), "{package} depends on {name}");
        }
    }
}

/// A newcomer waits for every package that the demo depends on.
#[test]
fn the_demo_builds_without_the_mount_and_the_servers_storage() {
    let tree = cargo("tree -e no-dev --prefix none -p fs-node-laboratory");
    let names = BTreeSet::from_iter(tree.lines().filter_map(|line| line.split(' ').next()));
    assert!(names.contains("fs-node-filesystem"), "{tree}");
    let unwanted =
        "btfdump clap_mangen fs-node fuser glockwork-hosts opentelemetry-otlp raft-engine";
    for name in unwanted.split(' ') {
        assert!(!names.contains(name), "the demo depends on {name}");
    }
}

#[test]
fn pure_crates_are_pure() {
    let (table, dependencies) = (table(), dependencies());
    for name in PURE {
        let lib = read(&format!("{}src/lib.rs", table[name].directory));
        assert!(
            lib.lines().any(|line| line == "#![no_std]"),
            "{name} is no_std"
        );
        for import in &dependencies[name] {
            let mut allowed = PURE.iter().chain(&PURE_IMPORTS);
            assert!(allowed.any(|one| one == import), "{name} imports {import}");
        }
    }
}

/// If tests added a feature to a program's dependency, `cargo test` would compile most of `cargo run`'s work again.
#[test]
fn tests_and_programs_share_their_dependencies() {
    let tree = |options: &str| {
        let tree = cargo(&format!(
            "tree --prefix none --format {{p}}|{{f}}| {options}"
        ));
        let lines = tree.lines().filter_map(|line| line.rsplit_once('|'));
        BTreeSet::from_iter(lines.map(|(line, _)| line.to_owned()))
    };
    let (built, tested) = (tree("--workspace -e no-dev"), tree("--workspace"));
    let programs = tree("-p fs-node -p dlm-client -e no-dev");
    let name = |line: &String| line.split('|').next().map(String::from);
    let mut changed = Vec::from_iter(built.difference(&tested));
    // syn is exempt: `circles.rs` adds features only to the code generator's copy of it.
    changed.retain(|line| {
        !line.starts_with("syn ") && programs.iter().any(|it| name(it) == name(line))
    });
    assert!(changed.is_empty(), "tests add features to {changed:#?}");
}

/// Reads the sources of a Cargo target: its one file, or the whole directory if that file is `main.rs` or `lib.rs`.
fn text_of(target: &Value) -> String {
    let file = Path::new(target["src_path"].as_str().expect("a path"));
    let file = file.strip_prefix(repository("")).expect("one of ours");
    let directory = file.parent().expect("a folder");
    let is_root = file.ends_with("main.rs") || file.ends_with("lib.rs");
    let belongs = |path: &&String| match Path::new(path).strip_prefix(directory) {
        Ok(below) => is_root && !below.starts_with("bin") || Path::new(path) == file,
        Err(_) => false,
    };
    sources()
        .iter()
        .filter(belongs)
        .map(|path| read(path))
        .collect()
}

/// Manifests set `test = false` or `doctest = false` on targets without tests. That may hide no tests but `system`'s.
#[test]
fn only_the_system_tests_are_left_out() {
    let targets = |package: &Value| package["targets"].as_array().expect("targets").clone();
    for target in packages().iter().flat_map(targets) {
        let (name, text) = (&target["name"], text_of(&target));
        let starts = |start| {
            text.lines()
                .filter(move |line| line.trim().starts_with(start))
        };
        let tests = starts("#[test").chain(starts("#[tokio::test")).count();
        let mut openings = starts("//! ```")
            .step_by(2)
            .chain(starts("/// ```").step_by(2));
        let is_rust = |line: &str| {
            ["```", "rust", "no_run"]
                .iter()
                .any(|end| line.ends_with(end))
        };
        let is_skipped = target["doctest"] == false && openings.any(is_rust);
        assert!(!is_skipped, "{name} has examples: remove `doctest = false`");
        if name != "system" && target["test"] == false {
            assert_eq!(tests, 0, "{name} has tests: remove `test = false`");
        }
    }
}

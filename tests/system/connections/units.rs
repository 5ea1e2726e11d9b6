//! Runs our programs under strace, and checks that their systemd units allow every system call and address family that
//! they use.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use glockwork_testing::needs::{has_program, has_strace};
use rustix::process::Signal;
use tests::cluster::has_userfaultfd;
use tests::process::{PATIENCE, Process, within};
use tokio::time::sleep;

use super::site::{AGENT, SERVER, Site, authority, cert_flags, word_after};

const UNITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/systemd");

/// Returns the names that a line of a filter stands for.
fn expand(words: &str) -> BTreeSet<String> {
    let mut calls = BTreeSet::new();
    for word in words.split_whitespace() {
        if !word.starts_with('@') {
            calls.insert(word.to_owned());
            continue;
        }
        let mut analyze = std::process::Command::new("systemd-analyze");
        let listed = analyze.args(["syscall-filter", word]).output().unwrap();
        assert!(listed.status.success(), "systemd has no group {word}");
        let listed = String::from_utf8(listed.stdout).unwrap();
        let members = listed.lines().skip(1).map(str::trim);
        calls.extend(
            members
                .filter(|line| !line.starts_with('#'))
                .flat_map(expand),
        );
    }
    calls
}

/// Evaluates a unit's filter by the rules of systemd.exec(5): the first line sets the default, and the last line that
/// has the name wins.
fn filter(unit: &str, setting: &str) -> impl Fn(&str) -> bool + use<> {
    let lines = unit.lines().filter_map(|line| line.strip_prefix(setting));
    let rules: Vec<_> = lines
        .map(|line| (!line.starts_with('~'), expand(line.trim_start_matches('~'))))
        .collect();
    move |name| match rules.iter().rfind(|(_, names)| names.contains(name)) {
        Some((allows, _)) => *allows,
        None => rules.first().is_none_or(|(allows, _)| !allows),
    }
}

/// Returns the system calls and address families of a trace that the unit forbids.
fn forbidden(unit: &str, trace: &str) -> BTreeSet<String> {
    let allows_call = filter(unit, "SystemCallFilter=");
    let allows_family = filter(unit, "RestrictAddressFamilies=");
    let mut forbidden = BTreeSet::new();
    for line in trace.lines() {
        let call = line.trim_start_matches(|c: char| c.is_ascii_digit() || c == ' ');
        let Some((name, arguments)) = call.split_once('(') else {
            continue;
        };
        let is_call = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if is_call && !allows_call(name) {
            forbidden.insert(name.to_owned());
        }
        let family = arguments.split(',').next().unwrap();
        if name == "socket" && !allows_family(family) {
            forbidden.insert(family.to_owned());
        }
    }
    forbidden
}

/// Returns a command prefix that traces a program into a file with its unit's name. Signals still reach the program
/// itself.
fn traced(unit: &str) -> String {
    format!("strace -D -f --output={unit}")
}

/// Reloads and stops a program as its unit does, and waits for the end of its trace.
async fn stop(site: &Site, unit: &str, mut program: Process) {
    let pid = format!("{} ", program.pid().unwrap().as_raw_nonzero());
    program.signal(Signal::HUP);
    let ending = async {
        let status = program.terminate().await;
        assert!(status.success(), "{}", program.log_tail());
        let is_last = |line: &str| line.starts_with(&pid) && line.contains("+++ exited");
        while !site.read(unit).lines().any(is_last) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    within(PATIENCE, unit, ending).await;
}

/// Runs a cluster with TLS through a start, work, a fence, a reload and a stop.
async fn run_programs(site: &Site) {
    site.issue(&authority(), &["server", "node"]);
    let (ours, theirs) = (cert_flags("server"), cert_flags("node"));
    let rules = "[[access]]\nname = \"*\"\nlockspaces = [\"*\"]\nadmin = true";
    let settings = format!("servers = [\"server\"]\nfence-command = \"sh -c :\"\n{rules}");
    site.write("unit.toml", &settings);
    let units = [
        "dlm-server",
        "glockwork-fence-agent",
        "fs-node@",
        "glockwork-mount@",
    ];
    let [of_server, of_agent, of_node, of_mount] = units.map(traced);
    let mut server = site.start(&format!(
        "{of_server} {SERVER} {ours} --config unit.toml --data data --http-listen 127.0.0.1:0 \
         --session-lease-ms 60000 --server-lease-ms 3000"
    ));
    let at = format!(
        "--endpoints {}",
        word_after(&mut server, "serving on ").await
    );
    let mut agent = site.start(&format!("{of_agent} {AGENT} {ours} {at}"));
    let fences = word_after(&mut agent, "listens on ").await;
    let call = format!("dlm {ours} fence call {fences} 1 node");
    site.fails(&call, "none.sock").await;

    let dlm = format!("dlm {theirs} {at}");
    site.write("job", "echo holds it; sleep 600");
    let mut victim = site.start(&format!("{dlm} lock job -- sh job"));
    word_after(&mut victim, "holds ").await;
    site.succeeds(&format!("{dlm} evict 1")).await;
    word_after(&mut server, "fencing: ").await;

    site.succeeds("fs-node mkfs -q -j 3 -J 8 -r 32 -t site:data volume 128m")
        .await;
    let mut node = site.start(&format!(
        "{of_node} fs-node run {theirs} {at} --volume volume --name node --http-listen 127.0.0.1:0"
    ));
    word_after(&mut node, "accepts commands at ").await;
    site.succeeds(&format!("{dlm} workload --seconds 1")).await;
    site.succeeds(&format!("{dlm} graph")).await;

    fs::create_dir(site.path("mnt")).unwrap();
    let mut mount = site.start(&format!(
        "unshare -m {of_mount} fs-node mount --foreground {theirs} {at} --name mount volume mnt"
    ));
    word_after(&mut mount, "is mounted").await;

    for (unit, program) in units.into_iter().zip([server, agent, node, mount]).rev() {
        stop(site, unit, program).await;
    }
}

#[tokio::test]
async fn every_unit_allows_the_calls_of_its_program() {
    let can_run = has_program("systemd", "systemd-analyze syscall-filter @default")
        && has_program("fuse", "test -w /dev/fuse && unshare -m true")
        && has_strace()
        && has_userfaultfd();
    if !can_run {
        return;
    }
    let site = Site::new();
    run_programs(&site).await;
    let mut checked = 0;
    for entry in fs::read_dir(Path::new(UNITS)).unwrap() {
        let path = entry.unwrap().path();
        let unit = fs::read_to_string(&path).unwrap_or_default();
        if unit.contains("\nSystemCallFilter=") || unit.contains("\nRestrictAddressFamilies=") {
            let name = path.file_stem().unwrap().to_str().unwrap();
            assert!(site.path(name).exists(), "no traced run covers {name}");
            let found = forbidden(&unit, &site.read(name));
            assert!(found.is_empty(), "the unit {name} forbids {found:?}");
            checked += 1;
        }
    }
    assert!(checked >= 4);
    let strict = "SystemCallFilter=@system-service\nSystemCallFilter=~@resources\nRestrictAddressFamilies=AF_UNIX";
    let found = forbidden(strict, &site.read("dlm-server"));
    assert!(found.contains("setpriority") && found.contains("AF_INET"));
}

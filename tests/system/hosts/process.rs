//! Tests the settings that a filesystem node's process inherits: the limit on open files, and environment variables.

use std::fs::{self, File};
use std::process::Command;
use std::{env, iter};

use fs_node::Policy::Ordered;
use fs_node::Share;
use glockwork_testing::programs::program;
use tests::cluster::{has_userfaultfd, map, read_at, stop, write_at};

use super::{INSIDE, assert_exit, new_cluster, start_node};

fn under_ulimit(limit: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh"]);
    shell
}

#[test]
fn the_soft_limit_is_raised() {
    let Some(cluster) = new_cluster() else { return };
    let mut command = under_ulimit("-n 900 && ulimit -Sn 100");
    command.arg(program("fs-node"));
    command.args(["run", "--endpoints", cluster.endpoint(), "--volume"]);
    let node = start_node(command.arg(cluster.volume()));
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.id())).expect("limits");
    let files = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"));
    assert_eq!(
        files.and_then(|line| line.split_whitespace().next()),
        Some("900")
    );
}

#[test]
fn empty_variables_count_as_unset() {
    let Some(cluster) = new_cluster() else { return };
    let names = [
        "TLS_CA",
        "LOCKSPACE",
        "NODE_NAME",
        "NODE_LISTEN",
        "FENCED",
        "QUOTA",
    ];
    let empty = names.map(|name| (format!("GLOCKWORK_{name}"), ""));
    start_node(
        cluster
            .command("run --volume", &cluster.volume())
            .envs(empty),
    );
}

#[test]
fn no_file_fails_for_a_low_hard_limit() {
    if env::var_os(INSIDE).is_some() {
        use_more_files_than_the_limit();
    } else if has_userfaultfd() {
        let mut again = under_ulimit("-n 80");
        again.arg(env::current_exe().expect("this program"));
        again.env("GLOCKWORK_PROGRAMS", program("fs-node").with_file_name(""));
        let test = "hosts::process::no_file_fails_for_a_low_hard_limit";
        again.args(["--exact", test, "--nocapture"]);
        let log = assert_exit(again.env(INSIDE, "1"), 0);
        assert_eq!(
            log.matches("open files are running out").count(),
            1,
            "{log}"
        );
    }
}

fn use_more_files_than_the_limit() {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let cluster = new_cluster().expect("userfaultfd");
    let nodes = ["one", "other"].map(|name| cluster.node(name, Ordered));
    let [one, other] = nodes.each_ref().map(|node| node.task("task"));
    let mapped_file = |number: u64| {
        let file = one
            .create_file(one.root(), number.to_string())
            .expect("a file");
        write_at(&one, file, 4096, &mut number.to_ne_bytes());
        let mapping = map(&nodes[0], file, 8192, Share::Shared);
        assert_eq!([0, 4096].map(|at| mapping.load_u64(at)), [0, number]);
        mapping.store_u64(0, !number);
        (number, file, mapping)
    };
    // First the program around the node takes every descriptor.
    let all: Vec<File> = iter::from_fn(|| File::open("/dev/null").ok()).collect();
    let mut files: Vec<_> = (0..2).map(mapped_file).collect();
    drop(all);
    files.extend((2..80).map(mapped_file));
    File::open("/dev/null").expect("the cache leaves descriptors to others");
    for (number, file, mapping) in files {
        let mut word = [0; 8];
        read_at(&other, file, 0, &mut word);
        assert_eq!(u64::from_ne_bytes(word), !number);
        write_at(&other, file, 8, &mut word);
        assert_eq!(mapping.load_u64(8), !number);
    }
    drop((one, other));
    stop(nodes);
}

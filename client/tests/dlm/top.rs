//! Tests of `dlm top`, the live view of the cluster's locks: a single frame (`--once`), and the interactive screen on a
//! pseudo-terminal.

use std::fs;

use dlm_locks::State;
use glockwork_testing::output::{assert_contains, failed};
use rustix::termios::{LocalModes, tcgetattr};

use super::fixture::{run, succeeds, wait_for_output};
use super::node::{Node, during_deadlock};
use super::terminal::Terminal;
use crate::serve;

#[tokio::test]
async fn a_frame_shows_the_deadlock_the_waiters_and_the_caches() {
    let (_server, endpoint) = serve().await;
    let a = Node::join(&endpoint, "node1").await;
    let b = Node::join(&endpoint, "node2").await;
    let held = (a.hold(1, State::Df).await, b.hold(2, State::Df).await);
    let frame = wait_for_output(&endpoint, &["top", "--once"], "DEADLOCK of 2 tasks:");
    let text = during_deadlock(&a, &b, frame).await;
    drop((held, b, a));
    assert!(
        text.starts_with("dlm top  1 server (leader 1), 2 sessions, 4 locks, 2 waiting"),
        "{text}"
    );
    assert!(text.contains("Longest waiters (2)"), "{text}");
    assert_eq!(
        text.matches("node1/dio 0 waits for PR (SH) of volume inode 0x2 ")
            .count(),
        1,
        "{text}"
    );
    let node = text
        .lines()
        .find(|line| line.starts_with("node2 "))
        .expect(&text);
    let words: Vec<&str> = node.split_whitespace().collect();
    assert_eq!(words[..2], ["node2", "2"], "{node}");

    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("top.svg");
    let name = file.to_str().expect("text");
    let arguments = [
        "top", "--once", "--format", "svg", "--size", "80x24", "--output", name,
    ];
    assert_eq!(succeeds(&endpoint, &arguments).await, "");
    let svg = fs::read_to_string(&file).expect("the picture exists");
    assert!(svg.starts_with("<svg ") && svg.contains("dlm top"), "{svg}");
}

#[tokio::test]
async fn without_a_terminal_top_prints_one_line_and_exits_with_2() {
    let (server, endpoint) = serve().await;
    let output = run(&endpoint, &["top"]).await;
    assert_contains(&failed(&output, 2), &["dlm watch --json"]);
    server.stop().await;
    let output = run(&endpoint, &["top", "--once"]).await;
    assert_eq!(output.status.code(), Some(1));
}

/// Returns whether the terminal is in canonical mode with echo, as a shell passes it to a program.
fn is_canonical(terminal: &fs::File) -> bool {
    let modes = tcgetattr(terminal).expect("a terminal").local_modes;
    modes.contains(LocalModes::ICANON | LocalModes::ECHO)
}

#[tokio::test]
async fn top_restores_the_terminal_on_exit() {
    let (_server, endpoint) = serve().await;
    for (end, code) in [("q", 0), ("\u{1b}", 0), ("\u{3}", 0), ("kill", 143)] {
        let script = "stty rows 30 columns 100; exec $dlm top";
        let mut terminal = Terminal::run(&endpoint, script);
        terminal.wait_for("dlm top").await;
        terminal.wait_for("Hottest resources").await;
        assert!(!is_canonical(terminal.keys()));
        match end {
            "kill" => terminal.terminate(),
            keys => terminal.type_keys(keys),
        }
        // The program leaves the alternate screen and shows the cursor.
        terminal.wait_for("\u{1b}[?1049l").await;
        terminal.wait_for("\u{1b}[?25h").await;
        let keys = terminal.keys().try_clone().expect("a terminal");
        assert_eq!(terminal.exit_code().await, Some(code), "{end:?}");
        assert!(is_canonical(&keys), "{end:?}");
    }
}

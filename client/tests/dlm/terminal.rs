//! A pseudo-terminal for tests, and tests of which process receives the input when `dlm lock` runs on one.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{ffi::OsStr, process::Stdio};

use glockwork_testing::child;
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tokio::process::{Child, Command};

use super::fixture::pid_of;
use crate::{eventually, serve};

/// A pseudo-terminal, and a program that runs on it as a session leader, like a login shell.
pub(crate) struct Terminal {
    keys: Arc<File>,
    screen: Arc<Mutex<String>>,
    child: Child,
}

impl Terminal {
    /// Runs a shell script, in which `$dlm` is the path of the program.
    pub(crate) fn run(endpoint: &str, script: &str) -> Self {
        let master: OwnedFd =
            openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap();
        let slave = || {
            let path = OsStr::from_bytes(name.as_bytes());
            let opened = File::options().read(true).write(true).open(path);
            Stdio::from(opened.unwrap())
        };
        let child = Command::new("env")
            .args(["--default-signal", "setsid", "--ctty", "sh", "-c", script])
            .env("dlm", env!("CARGO_BIN_EXE_dlm"))
            .env("GLOCKWORK_ENDPOINTS", endpoint)
            .stdin(slave())
            .stdout(slave())
            .stderr(slave())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        // A thread blocked in a read would keep the terminal from being closed.
        rustix::io::ioctl_fionbio(&master, true).unwrap();
        let keys = Arc::new(File::from(master));
        let screen = Arc::new(Mutex::new(String::new()));
        let (reading, shown) = (Arc::downgrade(&keys), Arc::clone(&screen));
        std::thread::spawn(move || {
            let mut bytes = [0; 1024];
            while let Some(mut master) = reading.upgrade() {
                match master.read(&mut bytes) {
                    Ok(count @ 1..) => {
                        let text = String::from_utf8_lossy(&bytes[..count]);
                        // The harness shows it if the test fails.
                        print!("{text}");
                        shown.lock().unwrap().push_str(&text);
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        std::thread::sleep(Duration::from_millis(5))
                    }
                    // No process has the terminal open any more.
                    _ => return,
                }
            }
        });
        Self {
            keys,
            screen,
            child,
        }
    }

    pub(crate) fn type_keys(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    fn screen(&self) -> String {
        self.screen.lock().unwrap().clone()
    }

    /// Returns the master side of the terminal.
    pub(crate) fn keys(&self) -> &File {
        &self.keys
    }

    /// Sends TERM to the program.
    pub(crate) fn terminate(&self) {
        child::signal(&self.child, Signal::TERM);
    }

    /// Closes the terminal, and waits for the program to end.
    pub(crate) async fn hang_up(mut self) {
        drop(self.keys);
        self.child.wait().await.unwrap();
    }

    /// Waits for `text`, clears the screen up to the end of it, and returns the output before it.
    pub(crate) async fn read_until(&self, text: &str) -> String {
        self.wait_for(text).await;
        let mut screen = self.screen.lock().unwrap();
        let all = std::mem::take(&mut *screen);
        let (before, after) = all.split_once(text).unwrap();
        screen.push_str(after);
        before.to_owned()
    }

    pub(crate) async fn wait_for(&self, text: &str) {
        eventually(text, || self.screen().contains(text)).await;
    }

    pub(crate) async fn exit_code(mut self) -> Option<i32> {
        self.child.wait().await.unwrap().code()
    }
}

#[tokio::test]
async fn a_command_that_reads_the_terminal_gets_it_and_gives_it_back() {
    let (_server, endpoint) = serve().await;
    let script =
        "$dlm lock job -- sh -c 'read line; echo first $line'; read line; echo second $line";
    let mut terminal = Terminal::run(&endpoint, script);
    terminal.type_keys("one\n");
    terminal.wait_for("first one").await;
    terminal.type_keys("two\n");
    terminal.wait_for("second two").await;
    assert_eq!(terminal.exit_code().await, Some(0));
}

#[tokio::test]
async fn interrupt_reaches_the_command_once() {
    let (_server, endpoint) = serve().await;
    // A command that has not read from the terminal, and one that has.
    for asks in ["", "read line; "] {
        let directory = tempfile::tempdir().unwrap();
        let end = directory.path().join("end");
        let script = format!(
            "exec $dlm lock job -- sh -c '{asks} trap \"echo caught\" INT; echo ready; \
             until [ -e {} ]; do sleep 0.1; done; echo over'",
            end.display()
        );
        let mut terminal = Terminal::run(&endpoint, &script);
        terminal.type_keys("go\n");
        terminal.wait_for("ready").await;
        terminal.type_keys("\u{3}");
        terminal.wait_for("caught").await;
        File::create(&end).unwrap();
        terminal.wait_for("over").await;
        assert_eq!(terminal.screen().matches("caught").count(), 1);
        assert_eq!(terminal.exit_code().await, Some(0));
    }
}

#[tokio::test]
async fn ctrl_z_does_not_suspend_a_command_that_no_shell_could_resume() {
    let (_server, endpoint) = serve().await;
    let script = "exec $dlm lock job -- sh -c 'echo ready; read line; exit $line'";
    let mut terminal = Terminal::run(&endpoint, script);
    terminal.wait_for("ready").await;
    terminal.type_keys("\u{1a}7\n");
    assert_eq!(terminal.exit_code().await, Some(7));
}

#[tokio::test]
async fn command_has_the_same_limits_and_signal_mask_as_without_dlm() {
    let (_server, endpoint) = serve().await;
    let script = r#"ulimit -Sn 200
        show() { "$@" grep -hE 'SigBlk|open files' /proc/self/status /proc/self/limits; }
        for start in env setsid 'env --ignore-signal=CHLD' 'setsid env --ignore-signal=CHLD'; do
            shown=$(show $start $dlm lock job --) && [ "$shown" = "$(show)" ] || exit 1
        done; echo same"#;
    Terminal::run(&endpoint, script).wait_for("same").await;
}

#[tokio::test]
async fn dlm_watch_raises_its_limit_on_open_files() {
    let (_server, endpoint) = serve().await;
    let terminal = Terminal::run(
        &endpoint,
        "ulimit -n 300; ulimit -Sn 200; echo ready; exec $dlm watch",
    );
    terminal.wait_for("ready").await;
    let limits = format!("/proc/{}/limits", pid_of(&terminal.child));
    let is_raised = || {
        std::fs::read_to_string(&limits)
            .unwrap()
            .matches(" 300 ")
            .count()
            == 2
    };
    eventually("the limit is raised", is_raised).await;
}

//! Tests that a command gets each signal once, however deeply the `dlm lock` commands around it are nested. Many
//! services take a second SIGTERM as the order to skip their clean-up.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::fixture::{Held, children, is_alive};
use super::terminal::Terminal;
use crate::{eventually, serve};

const DLM: &str = env!("CARGO_BIN_EXE_dlm");

/// Logs its signals, and ends only by KILL. It is ready once its start time is a clock tick in the past.
const SERVICE: &str = r#"cd "$(dirname "$0")"; exec 2>/dev/null
    signals='HUP INT QUIT USR1 USR2 ALRM TERM'
    trap '' $signals; sleep 0.03; sleep 100 &
    for signal in $signals; do trap "echo $signal >>log" $signal; done
    echo $$ >pid; echo ready
    while wait $!; [ $? -gt 128 ]; do :; done"#;

const FORWARDED: [(Signal, &str); 7] = [
    (Signal::HUP, "HUP"),
    (Signal::INT, "INT"),
    (Signal::QUIT, "QUIT"),
    (Signal::USR1, "USR1"),
    (Signal::USR2, "USR2"),
    (Signal::ALARM, "ALRM"),
    (Signal::TERM, "TERM"),
];

struct Service(TempDir);

impl Service {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("service"), SERVICE).unwrap();
        Self(directory)
    }

    /// Returns a command line that runs the service under this many `dlm lock` commands.
    fn under_locks(&self, name: &str, depth: usize) -> String {
        let locks = String::from_iter((0..depth).map(|it| format!("{DLM} lock {name}.{it} -- ")));
        format!("{locks}sh {}/service", self.0.path().display())
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.path().join(file)).unwrap_or_default()
    }

    /// Waits until the service has been killed, and returns the signals that it got.
    async fn signals(&self) -> String {
        let pid = Pid::from_raw(self.read("pid").trim().parse().unwrap()).unwrap();
        eventually("the service is killed", || !is_alive(pid)).await;
        self.read("log")
    }
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    /// The user sends each signal in turn, and then kills the outermost `dlm lock`.
    Signals,
    /// The outermost lock is lost.
    OuterLoss,
    /// All locks are lost together, as in an outage of the servers.
    TotalLoss,
    /// The user's TERM also kills a shell between the outermost `dlm lock` and the rest.
    TermThroughShell,
}

async fn assert_each_signal_arrives_once(endpoint: String, ending: Ending, depth: usize) {
    let (service, name) = (Service::new(), format!("{ending:?}{depth}"));
    let inner = service.under_locks(&name, depth - 1);
    let script = match ending {
        Ending::TermThroughShell => format!("{inner}; exit"),
        _ => format!("exec {inner}"),
    };
    let held = Held::run(&endpoint, &["lock", &name, "--"], &script).await;
    let mut expected = "TERM\n".to_owned();
    match ending {
        Ending::Signals => {
            expected.clear();
            for (signal, name) in FORWARDED {
                held.signal(signal);
                expected += &format!("{name}\n");
                eventually(name, || service.read("log").contains(name)).await;
            }
            held.signal(Signal::KILL);
        }
        Ending::OuterLoss => held.signal(Signal::KILL),
        Ending::TotalLoss => {
            // Each `dlm lock` is the parent of its watchdog, and the grandparent of its command.
            let next = |&dlm: &Pid| children(children(dlm)[0]).first().copied();
            let locks = std::iter::successors(Some(held.pid()), next).take(depth);
            for dlm in Vec::from_iter(locks) {
                kill_process(dlm, Signal::KILL).unwrap();
            }
        }
        Ending::TermThroughShell => held.signal(Signal::TERM),
    }
    assert_eq!(service.signals().await, expected, "{name}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_locks_deliver_each_signal_once() {
    let (_server, endpoint) = serve().await;
    let mut cases = JoinSet::new();
    for ending in [
        Ending::Signals,
        Ending::OuterLoss,
        Ending::TotalLoss,
        Ending::TermThroughShell,
    ] {
        for depth in 1..=3 {
            cases.spawn(assert_each_signal_arrives_once(
                endpoint.clone(),
                ending,
                depth,
            ));
        }
    }
    cases.join_all().await;
}

#[tokio::test]
async fn nested_locks_on_a_terminal_terminate_their_command_once() {
    let ((_server, endpoint), service) = (serve().await, Service::new());
    let inner = service.under_locks("inner", 2);
    let script = format!("exec $dlm lock outer -- sh -c '{inner} & read line; kill -9 $$'");
    let mut terminal = Terminal::run(&endpoint, &script);
    terminal.wait_for("ready").await;
    terminal.type_keys("end\n");
    assert_eq!(service.signals().await, "TERM\n");
}

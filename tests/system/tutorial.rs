//! Runs the commands of docs/tutorial.md in order in one shell, and compares their output with the output that the page
//! shows. The README's things to try are among those commands.
//!
//! Numbers and column widths may differ, and `…` stands for omitted lines. Everything else must match, in order.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use glockwork_testing::needs::{has_docker, has_installed};
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use tempfile::TempDir;
use tests::cluster::has_userfaultfd;

/// The timeout for a command, which may build an image, start containers or run a scenario.
const COMMAND_MAX: Duration = Duration::from_secs(300);
/// The marker that follows each command's output.
const END: &str = "=== end of the command ===";

fn tutorial() -> Vec<Step> {
    steps(&fs::read_to_string(repository("docs/tutorial.md")).expect("the tutorial"))
}

#[test]
fn the_tutorial_is_true() {
    if has_docker() && has_userfaultfd() {
        Shell::start(Host::WithPrograms).follow(tutorial());
    }
}

#[test]
fn the_readme_names_only_cluster_commands_of_the_tutorial() {
    let readme = fs::read_to_string(repository("README.md")).expect("the README");
    let steps = tutorial();
    let mut found = 0;
    for code in readme.split(['`', '\n']) {
        let command = code.trim_start_matches("$ ");
        if command.starts_with("deploy/cluster") {
            let is_run = steps.iter().any(|step| step.command.contains(command));
            assert!(is_run, "the tutorial does not run {command}");
            found += 1;
        }
    }
    assert!(found >= 4, "only {found} commands in the README");
}

#[test]
fn the_tutorial_needs_only_docker() {
    const COMPOSE_UP: &str = "if docker compose version; then docker compose up -d; else docker-compose up -d; fi && \
        until [ \"$(docker ps -q -f label=io.glockwork.cluster=$GLOCKWORK_CLUSTER -f health=healthy | wc -l)\" = 8 ]
        do sleep 1; done";
    if !has_docker() {
        return;
    }
    let mut shell = Shell::start(Host::OnlyDocker);
    assert_eq!(
        shell
            .run("command -v dlm fs-node dlm-server || true")
            .concat(),
        ""
    );
    let mut steps = tutorial();
    assert_eq!(steps.remove(0).command, "deploy/cluster up");
    let down = steps.split_off(steps.len() - 1);
    assert_eq!(down[0].command, "deploy/cluster down");
    shell.run(COMPOSE_UP);
    shell.follow(steps);
    shell.run("deploy/cluster workload --seconds 1 --out $CARGO_TARGET_DIR/runs");
    shell.run(
        "deploy/cluster workload report $CARGO_TARGET_DIR/runs/* && rm -r $CARGO_TARGET_DIR/runs",
    );
    // `down` has to remove this command's container too.
    shell.run("deploy/cluster dlm watch >/dev/null 2>&1 &");
    shell.follow(down);
    let left = "docker volume ls -q -f name=$GLOCKWORK_CLUSTER; \
        docker ps -aq -f label=io.glockwork.cluster=$GLOCKWORK_CLUSTER";
    assert_eq!(shell.run(left).concat(), "");
}

#[test]
fn the_tutorial_cluster_lists_the_requests_of_a_paused_mount() {
    if !has_docker() || !has_userfaultfd() {
        return;
    }
    let mut shell = Shell::start(Host::OnlyDocker);
    shell.run("deploy/cluster up --no-workloads");
    let idle = shell.run("deploy/cluster exec node1 fs-node requests .");
    assert_eq!(idle.concat(), "No requests are pending.");
    shell.run("deploy/cluster partition all");
    shell.run(
        "while deploy/cluster exec node1 sh -c 'date >log; sync log'; do :; done >/dev/null 2>&1 &",
    );
    shell.run("until deploy/cluster requests node1 | grep \"the mount's pause\"; do sleep 1; done");
    shell.run("deploy/cluster exec node1 fs-node requests --json /mnt | grep pause && deploy/cluster heal");
}

/// What the host has beside Docker and the image.
#[derive(PartialEq)]
enum Host {
    WithPrograms,
    OnlyDocker,
}

/// A command, and the output that the tutorial shows for it.
#[derive(Debug, Default, PartialEq)]
struct Step {
    command: String,
    says: Vec<String>,
}

/// Extracts the commands from the tutorial's console blocks.
fn steps(text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut inside = false;
    for line in text.lines() {
        match (inside, line.strip_prefix("$ ")) {
            (_, None) if line == "```console" => inside = true,
            (true, None) if line == "```" => inside = false,
            (true, Some(command)) => steps.push(Step {
                command: command.to_owned(),
                says: Vec::new(),
            }),
            (true, None) => steps
                .last_mut()
                .expect("a command")
                .says
                .push(line.to_owned()),
            (false, _) => {}
        }
    }
    steps
}

/// Checks that the output has the wanted lines in order, with other lines only at an ellipsis. The error is the first
/// mismatch.
fn contains(said: &[String], wanted: &[String]) -> Result<(), String> {
    let mut rest = said
        .iter()
        .map(|line| plain(line))
        .filter(|line| !line.is_empty());
    let mut anything = false;
    for line in wanted.iter().filter(|line| !line.trim().is_empty()) {
        if line.trim() == "…" {
            anything = true;
            continue;
        }
        let wanted = plain(line);
        let found = if anything {
            rest.any(|line| line == wanted)
        } else {
            rest.next().is_some_and(|line| line == wanted)
        };
        if !found {
            return Err(line.clone());
        }
        anything = false;
    }
    match rest.next() {
        Some(line) if !anything => Err(format!("nothing more, where it says: {line}")),
        _ => Ok(()),
    }
}

/// Normalizes the parts of a line that differ between runs: numbers, a table's `-` for no number, time units and
/// spacing.
fn plain(line: &str) -> String {
    let mut plain = String::new();
    for word in line.split_whitespace() {
        if !plain.is_empty() {
            plain.push(' ');
        }
        if word == "-" || word.starts_with("0x") {
            plain.push('#');
        } else if ["us", "ms", "min"].contains(&word) {
            plain.push('s');
        } else if word.starts_with("----") {
            plain.push_str("----");
        } else {
            push_without_numbers(&mut plain, word);
        }
    }
    plain
}

fn push_without_numbers(to: &mut String, word: &str) {
    let mut number = false;
    let digit = |c: char| c.is_ascii_digit();
    for (at, c) in word.char_indices() {
        let next = word[at + c.len_utf8()..].chars().next();
        let inside = number && (c == '.' || c == '-') && next.is_some_and(digit);
        if digit(c) || inside {
            if !number {
                to.push('#');
            }
            number = true;
        } else {
            number = false;
            to.push(c);
        }
    }
}

/// A shell that runs the commands in sequence, with its own cluster.
struct Shell {
    child: Child,
    input: ChildStdin,
    output: Receiver<String>,
    name: String,
    /// Stands in for Cargo's target directory, so that the script finds no build there.
    _target: TempDir,
}

impl Shell {
    fn start(host: Host) -> Self {
        let programs = program("dlm");
        let programs = programs.parent().expect("a directory").to_owned();
        let name = format!("glockwork-tutorial-{}", std::process::id());
        let number = std::process::id();
        let (a, b) = (100 + number / 256 % 100, number % 256);
        let path = std::env::var_os("PATH").expect("a path");
        let others =
            std::env::split_paths(&path).filter(|directory| !directory.join("dlm").exists());
        let ours = (host == Host::WithPrograms).then(|| programs.clone());
        let path = std::env::join_paths(ours.into_iter().chain(others)).expect("a path");
        let target = tempfile::tempdir().expect("a directory");
        let mut command = Command::new("bash");
        command
            .current_dir(repository(""))
            .env_remove("GLOCKWORK_ENDPOINTS")
            .env("GLOCKWORK_CLUSTER", &name)
            .env("GLOCKWORK_IMAGE", &name)
            .env("GLOCKWORK_NET", format!("10.{a}.{b}"))
            .env("GLOCKWORK_PUBLISH", format!("127.{a}.{b}"))
            .env("PATH", path)
            .env("CARGO_TARGET_DIR", target.path())
            .env_remove("GLOCKWORK_DLM")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit());
        let mut child = command.spawn().expect("bash");
        let input = child.stdin.take().expect("stdin is piped");
        let lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        let (sender, output) = channel();
        let mut lines = lines.map_while(Result::ok);
        thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        let mut shell = Self {
            child,
            input,
            output,
            name,
            _target: target,
        };
        // Make the image that `up` would build, from the programs that are already compiled.
        shell.run(&format!(
            "deploy/image --from {} {}",
            programs.display(),
            shell.name
        ));
        shell
    }

    fn follow(&mut self, steps: Vec<Step>) {
        for step in steps {
            if step.command.starts_with("grpcurl") && !has_installed("grpcurl", "grpcurl") {
                continue;
            }
            let said = self.run(&step.command.replace("127.71.70", "$GLOCKWORK_PUBLISH"));
            if let Err(missing) = contains(&said, &step.says) {
                panic!(
                    "$ {}\ndoes not say:\n{missing}\nit says:\n{}",
                    step.command,
                    said.join("\n")
                );
            }
        }
    }

    /// Runs a command, and returns its standard output and standard error.
    fn run(&mut self, command: &str) -> Vec<String> {
        eprintln!("$ {command}");
        writeln!(
            self.input,
            "{{ {command}\n}} </dev/null 2>&1; echo; echo '{END}' $?"
        )
        .expect("a shell");
        let mut said = Vec::new();
        loop {
            let line = self.output.recv_timeout(COMMAND_MAX);
            let line = line.unwrap_or_else(|_| panic!("{command} does not end, after {said:?}"));
            if let Some(code) = line.strip_prefix(END) {
                assert_eq!(code.trim(), "0", "{command}: {}", said.join("\n"));
                return said;
            }
            eprintln!("{line}");
            said.push(line.replace(&self.name, "glockwork"));
        }
    }
}

/// Removes the cluster, even if the test has failed.
impl Drop for Shell {
    fn drop(&mut self) {
        let end = format!("deploy/cluster down; docker rmi --force {}", self.name);
        // A shell that is still busy exits when its input is closed.
        let _ = writeln!(self.input, "{{ {end}\n}} >/dev/null 2>&1; exit");
        let _ = self.input.flush();
        let _ = self.child.wait();
    }
}

#[test]
fn comparison_ignores_only_the_parts_that_vary() {
    assert_eq!(plain("node1  1494   37.5 12-34  -"), "node# # # # #");
    assert_eq!(plain("----------- "), "----");
    assert_eq!(plain("inode 0x1f0a"), "inode #");
    assert_eq!(plain("652 ms"), plain("1.6 s"));
    assert_eq!(plain("it is 5s, at 10.0.0.1:7170."), "it is #s, at #:#.");
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let said = lines("one 1\n\ntwo 2\nthree 3\nfour");
    assert!(contains(&said, &lines("one 7\ntwo 0\n…\nfour")).is_ok());
    assert!(contains(&said, &lines("one 7\n…")).is_ok());
    assert!(contains(&said, &lines("one 7\nthree 3\nfour")).is_err());
    assert!(contains(&said, &lines("one 7\ntwo 2\nthree 3")).is_err());
    let steps = steps("text\n```console\n$ a\nsaid\n$ b\n```\n$ no\n");
    assert_eq!(steps.len(), 2);
    assert_eq!((steps[0].command.as_str(), steps[0].says.len()), ("a", 1));
}

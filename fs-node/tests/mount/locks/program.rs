//! A helper for the tests of file locks: a child process that makes a lock call for each *order*, a line on its input,
//! and prints the result. It is this test binary, started again.
//!
//! | order | call |
//! |---|---|
//! | `open NAME`, `close NAME` | `f` and `f.2` are two opens of the file `f` |
//! | `set`, `wait`, `ofd`, `get` with `NAME KIND START LENGTH` | fcntl(2); the kind is `r`, `w` or `u` |
//! | `flock`, `flock-wait` with `NAME KIND` | flock(2) |
//! | any of these calls with the suffix `-apart`, as in `set-apart` | the same call, as a wait |
//! | `signal` | interrupts the last wait; each wait has its own thread |

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Lines, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::thread::JoinHandleExt;
use std::process::{self, Child, ChildStderr, Stdio};
use std::thread::{self, JoinHandle};
use std::{env, mem, ptr};

use crate::stage::{Mounted, Stage, open_or_create};

const VARIABLE: &str = "GLOCKWORK_LOCKING_PROGRAM";

/// The test that calls [`serve_if_asked`].
const ENTRY: &str = "locks::programs_on_two_mounts_lock_as_on_one_machine";

const KINDS: [(&str, i32, i32); 3] = [
    ("r", libc::F_RDLCK, libc::LOCK_SH),
    ("w", libc::F_WRLCK, libc::LOCK_EX),
    ("u", libc::F_UNLCK, libc::LOCK_UN),
];

/// Dropping it kills the process and waits for its end.
pub(super) struct Program {
    child: Child,
    lines: Lines<BufReader<ChildStderr>>,
    answers: HashMap<String, String>,
}

impl Program {
    /// Starts with the file `f` open.
    pub(super) fn on(stage: &Stage, mount: &Mounted) -> Self {
        let mut command = stage.command(env::current_exe().expect("a path"));
        command.args(["--exact", ENTRY]).env(VARIABLE, "1");
        command.current_dir(&mount.dir).stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        let mut program = Self {
            lines: BufReader::new(child.stderr.take().expect("a pipe")).lines(),
            child,
            answers: HashMap::new(),
        };
        program.does("open f");
        program
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends orders, separated by commas.
    pub(super) fn begins(&mut self, orders: &str) {
        let input = self.child.stdin.as_mut().expect("a pipe");
        let lines = orders.replace(", ", "\n") + "\n";
        input
            .write_all(lines.as_bytes())
            .expect("the program reads its input");
    }

    /// Waits for the errno or 0, or for the lock that `get` found.
    pub(super) fn answer(&mut self, order: &str) -> String {
        loop {
            if let Some(answer) = self.answers.remove(order) {
                return answer;
            }
            let line = self
                .lines
                .next()
                .expect("the program is running")
                .expect("a line");
            let (order, answer) = line.split_once('=').expect(&line);
            self.answers.insert(order.into(), answer.into());
        }
    }

    #[track_caller]
    pub(super) fn ends(&mut self, order: &str, answer: impl ToString) {
        assert_eq!(self.answer(order), answer.to_string(), "{order}");
    }

    #[track_caller]
    pub(super) fn gets(&mut self, order: &str, answer: impl ToString) {
        self.begins(order);
        self.ends(order, answer);
    }

    #[track_caller]
    pub(super) fn does(&mut self, orders: &str) {
        self.begins(orders);
        for order in orders.split(", ") {
            self.ends(order, 0);
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        if !thread::panicking() {
            self.child.wait().expect("a child");
        }
    }
}

/// Serves orders and exits if this process is a [`Program`].
pub(super) fn serve_if_asked() {
    if env::var_os(VARIABLE).is_none() {
        return;
    }
    let mut files = HashMap::new();
    let mut last_wait = None;
    for order in io::stdin().lines().map_while(Result::ok) {
        let mut words = order.split(' ');
        let [verb, name] = [(); 2].map(|()| words.next().unwrap_or_default());
        match verb {
            "open" => {
                files.insert(name.to_owned(), open_or_create(&name[..1]).expect("a file"));
            }
            "close" => drop(files.remove(name)),
            "signal" => interrupt(last_wait.as_ref().expect("a wait")),
            _ => {
                let fd = files[name].as_raw_fd();
                let waits = verb.ends_with("wait") || verb.ends_with("-apart");
                let call = move || say(&order, &lock(fd, &order));
                match waits {
                    true => last_wait = Some(thread::spawn(call)),
                    false => call(),
                }
                continue;
            }
        }
        say(&order, "0");
    }
    process::exit(0);
}

fn say(order: &str, answer: &str) {
    // The test harness would capture `eprintln!`.
    let line = format!("{order}={answer}\n");
    io::stderr().write_all(line.as_bytes()).expect("a reader");
}

fn lock(fd: RawFd, order: &str) -> String {
    let words: Vec<&str> = order.split(' ').collect();
    let verb = words[0].trim_end_matches("-apart");
    let number = |at: usize| words.get(at).map_or(0, |word| word.parse().expect(word));
    let &(_, kind, how) = KINDS.iter().find(|kind| kind.0 == words[2]).expect(order);
    let mut lock = libc::flock {
        l_type: kind as i16,
        l_whence: 0,
        l_start: number(3),
        l_len: number(4),
        l_pid: 0,
    };
    // SAFETY: the calls touch no memory but `lock`.
    let result = unsafe {
        match verb {
            "flock" => libc::flock(fd, how | libc::LOCK_NB),
            "flock-wait" => libc::flock(fd, how),
            "set" => libc::fcntl(fd, libc::F_SETLK, &raw mut lock),
            "wait" => libc::fcntl(fd, libc::F_SETLKW, &raw mut lock),
            "ofd" => libc::fcntl(fd, libc::F_OFD_SETLK, &raw mut lock),
            "get" => libc::fcntl(fd, libc::F_GETLK, &raw mut lock),
            verb => panic!("{verb} is no order"),
        }
    };
    let errno = io::Error::last_os_error().raw_os_error();
    match KINDS[..2]
        .iter()
        .find(|kind| kind.1 == i32::from(lock.l_type))
    {
        _ if result != 0 => errno.expect("an errno").to_string(),
        Some((kind, ..)) if verb == "get" => {
            format!("{kind} {} {} by {}", lock.l_start, lock.l_len, lock.l_pid)
        }
        _ => "0".into(),
    }
}

fn interrupt(thread: &JoinHandle<()>) {
    extern "C" fn nothing(_: i32) {}
    // SAFETY: zeros are a valid action, the handler does nothing, and the handle keeps the thread's id valid.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = nothing as *const () as usize;
        libc::sigaction(libc::SIGUSR1, &raw const action, ptr::null_mut());
        libc::pthread_kill(thread.as_pthread_t(), libc::SIGUSR1);
    }
}

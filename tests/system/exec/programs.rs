//! Tests that `fs-node exec` does a program no harm, and says truly what it has done for it.

use std::fs;

use glockwork_proto::wire::waits_client::WaitsClient;
use glockwork_proto::wire::{CycleKind, Mode, Obstacle, WaitsRequest};
use glockwork_testing::needs::has_installed;
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use rustix::process::{Pid, Signal, kill_process};
use tests::process::{self, Servers, until};
use tokio::process::Command;

use super::{finish, on_volume, run, start};

pub(super) async fn check_hooks(servers: &Servers, mode: &str) -> String {
    let library = program("libglockwork_preload.so").display().to_string();
    run(
        servers,
        &["python3", "-c", include_str!("hooks.py"), mode, &library],
        0,
    )
    .await
}

pub(super) async fn compile_endings(servers: &Servers) {
    let mut cc = Command::new("cc");
    cc.args(["-pthread", "-o", "endings"])
        .arg(repository("tests/system/exec/endings.c"));
    process::run(cc.current_dir(servers.dir())).await;
}

#[tokio::test]
async fn every_hook_treats_other_files_as_its_original_does() {
    on_volume("python3", async |servers| {
        drop(check_hooks(servers, "compare").await)
    })
    .await;
}

#[tokio::test]
async fn every_function_of_a_hooked_family_has_a_hook() {
    on_volume("python3", async |servers| {
        drop(check_hooks(servers, "families").await)
    })
    .await;
}

#[tokio::test]
async fn one_line_names_each_call_that_is_refused() {
    on_volume("python3", async |servers| {
        let said = check_hooks(servers, "refusals").await;
        let refused = Vec::from_iter(said.lines().filter_map(|it| it.strip_prefix("refused ")));
        assert!(refused.contains(&"opendir"), "{said}");
        for name in refused {
            // Programs try these calls, and use another way if the filesystem lacks them.
            let is_optional = name.ends_with("xattr") || name == "copy_file_range";
            assert_eq!(
                said.matches(&format!("fs-node: {name}: ")).count(),
                usize::from(!is_optional),
                "{name}: {said}"
            );
        }
        for script in [
            "wc </glockwork/x",
            "bash -c 'echo >/glockwork/x'",
            "cat /glockwork/../x",
        ] {
            let said = run(servers, &["sh", "-c", script], 1).await;
            assert!(said.contains("is not supported"), "{script}: {said}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_node_leaves_however_its_program_ends() {
    on_volume("cc", async |servers| {
        compile_endings(servers).await;
        let mut log = String::new();
        for (code, ways) in [
            (0, "last-thread pthread_exit daemon"),
            (3, "failed-exec"),
            (
                7,
                "quick_exit _Exit execl execlp closefrom close-all handler",
            ),
            (71, "execle fexecve execveat"),
            (130, "reraise"),
            (141, "pipe"),
            (142, "alarm alarm-in-sleep alarm-in-read"),
            (142, "alarm-in-malloc alarm-in-malloc alarm-in-malloc"),
        ] {
            for way in ways.split(' ') {
                println!("{way}");
                let said = run(servers, &["./endings", way], code).await;
                assert!(
                    said.starts_with("fs-node: ordered: 0 ") && said.lines().count() == 1,
                    "{said}"
                );
                log += &format!("{way}\n");
            }
        }
        let said = run(servers, &["cat", "/glockwork/log"], 0).await;
        assert!(said.starts_with(&log), "{said}");
        assert!(!servers.dir().join("ran-on").exists());
    })
    .await;
}

/// The node would close such a number a second time, when the program may have its own file there.
#[tokio::test]
async fn a_node_that_leaves_connects_under_no_number_that_its_program_closes() {
    on_volume("strace", async |servers| {
        compile_endings(servers).await;
        let line = "strace -fz -o calls -e trace=socket ./endings closefrom";
        run(servers, &Vec::from_iter(line.split(' ')), 7).await;
        let calls = fs::read_to_string(servers.dir().join("calls")).unwrap();
        let lowest = calls
            .lines()
            .filter(|call| call.contains("AF_INET"))
            .filter_map(|call| call.rsplit_once("= ")?.1.parse::<u32>().ok())
            .min();
        assert!(lowest > Some(64), "{calls}");
    })
    .await;
}

/// Checks what `dlm graph` and grpcurl say of a deadlock on the file `stuck`.
async fn check_commands(servers: &Servers, stuck: &str) {
    for (path, says) in [
        (stuck, "DEADLOCK of 2"),
        ("/glockwork/z", "no file is known"),
        ("/glockwork/log", "filters hide: 1"),
    ] {
        let mut dlm = servers.dlm_command();
        let said = dlm.args(["graph", "--resource", path]).output().await;
        let said = String::from_utf8(said.unwrap().stdout).unwrap();
        assert!(
            said.contains(says) && !said.contains("no deadlock"),
            "{said}"
        );
    }
    if has_installed("grpcurl", "grpcurl") {
        let mut grpcurl = Command::new("grpcurl");
        grpcurl.args([
            "-plaintext",
            &servers.endpoints(),
            "glockwork.v1.Waits/List",
        ]);
        let said = String::from_utf8(grpcurl.output().await.unwrap().stdout).unwrap();
        println!("{said}");
        assert!(said.contains(stuck) && said.lines().count() <= 60);
    }
}

#[tokio::test]
async fn a_deadlock_is_listed_with_its_processes_and_paths_and_lets_a_signal_handler_run() {
    on_volume("cc", async |servers| {
        compile_endings(servers).await;
        let (x, y) = ("/glockwork/x", "/glockwork/y");
        for path in [x, y] {
            run(servers, &["fallocate", "-l", "1m", path], 0).await;
        }
        let stuck = [[x, y], [y, x]].map(|[own, other]| {
            start(
                servers,
                &["--policy", "block"],
                &["./endings", "deadlock", own, other],
            )
        });
        let channel =
            tonic::transport::Channel::from_shared(format!("http://{}", servers.endpoints()));
        let client = WaitsClient::new(channel.unwrap().connect_lazy());
        let list = async |filter: fn(&mut WaitsRequest)| {
            let mut request = WaitsRequest::default();
            filter(&mut request);
            client
                .clone()
                .list(request)
                .await
                .map(tonic::Response::into_inner)
        };
        until("a deadlock", async || {
            list(|_| {})
                .await
                .unwrap()
                .cycles
                .iter()
                .any(|it| it.kind() == CycleKind::Deadlock)
        })
        .await;

        let hiding: [fn(&mut WaitsRequest); 4] = [
            |it| it.path = "/glockwork/log".into(),
            |it| it.resource = "rgrp *".into(),
            |it| it.session = "nobody".into(),
            |it| it.waited_us_min = u64::MAX,
        ];
        for filter in hiding {
            let reply = list(filter).await.unwrap();
            assert_eq!((reply.cycles.len(), reply.other_cycles), (0, 1));
        }
        let unknown = list(|it| it.path = "/glockwork/z".into()).await;
        assert_eq!(unknown.unwrap_err().code(), tonic::Code::NotFound);
        check_commands(servers, x).await;

        let reply = list(|it| it.path = "*/x".into()).await.unwrap();
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        for wait in &reply.cycles[0].waits {
            let [waiter, blocker] = [&wait.waiter, &wait.blocker].map(|it| it.as_ref().unwrap());
            assert_eq!(
                (waiter.mode(), blocker.mode(), wait.obstacle()),
                (Mode::Pr, Mode::Cw, Obstacle::Held)
            );
            assert_eq!((&*waiter.host, &*waiter.task), (host.trim(), "endings"));
            let command = fs::read_to_string(format!("/proc/{}/cmdline", waiter.process)).unwrap();
            assert_eq!(command.split('\0').nth(3), Some(&*waiter.path));
            kill_process(Pid::from_raw(waiter.process as i32).unwrap(), Signal::USR1).unwrap();
        }
        for node in stuck {
            let said = finish(node, 7).await;
            assert!(!said.contains("without leaving"), "{said}");
        }
    })
    .await;
}

/// Reads a local file into a mapping, through descriptors that got `O_DIRECT` in each way, while the other node looks.
const PINNED: &str = "
import fcntl, mmap, os, sys
size, count = 1 << 18, 30
data = b''.join(bytes([k + 1]) * size for k in range(count))
file = os.open('/glockwork/x', os.O_RDWR)
if sys.argv[1] == 'look':
    with open('new', 'wb') as source: source.write(data)
    os.rename('new', 'source')
    while not os.path.exists('copied'): os.pread(file, 1, len(data))
    sys.exit(os.pread(file, len(data), 0) != data)
while not os.path.exists('source'): os.sched_yield()
sources = [os.open('source', os.O_DIRECT), os.open('source', 0)]
mapping = memoryview(mmap.mmap(file, len(data)))
fcntl.fcntl(sources[1], fcntl.F_SETFL, os.O_DIRECT)
sources.append(os.open('source', os.O_DIRECT))
pins = [fcntl.fcntl(it, fcntl.F_GETFL) & os.O_DIRECT for it in sources]
for k in range(count): assert os.preadv(sources[k % 3], [mapping[k * size:][:size]], k * size) == size
open('copied', 'w')
assert not any(pins), 'AIO and io_uring would pin'";

#[tokio::test]
async fn a_direct_read_of_a_local_file_into_a_mapping_is_not_lost() {
    on_volume("python3", async |servers| {
        run(servers, &["fallocate", "-l", "8m", "/glockwork/x"], 0).await;
        let other = start(servers, &[], &["python3", "-c", PINNED, "look"]);
        let said = run(servers, &["python3", "-c", PINNED, "copy"], 0).await;
        finish(other, 0).await;
        assert_eq!(said.matches("O_DIRECT is disabled").count(), 1, "{said}");
    })
    .await;
}

#[tokio::test]
async fn the_summary_counts_each_route_and_advises_preallocation() {
    const ROUTES: &str = "
import mmap, os
x, y = (os.open('/glockwork/' + it, os.O_RDWR | os.O_CREAT | os.O_DIRECT) for it in 'xy')
for it in x, y: os.ftruncate(it, 1 << 20)
for source, pages in (y, 4), (y, 2), (x, 1):
    for page in range(pages): os.pwrite(x, mmap.mmap(source, 4096), page * 4096)";
    on_volume("python3", async |servers| {
        let said = run(servers, &["python3", "-c", ROUTES], 0).await;
        for part in [
            "2 direct, 1 bounced, 0 fallback, 4 buffered",
            " 3 direct I/Os",
            "preallocate",
        ] {
            assert!(said.contains(part), "{said}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_glock_that_a_cycle_has_waited_for_is_there_at_its_retry() {
    const CROSSWISE: &str = "
import mmap, os, sys, time
own, other, run = sys.argv[1:]
target, buffer = os.open('/glockwork/' + own, os.O_RDWR | os.O_DIRECT), mmap.mmap(os.open('/glockwork/' + other, os.O_RDWR), 65536)
open(run + own, 'w')
while not os.path.exists(run + other): time.sleep(.001)
end = time.time() + 4
while time.time() < end: os.pwrite(target, buffer, 0)";
    on_volume("python3", async |servers| {
        run(
            servers,
            &[
                "sh",
                "-c",
                "fallocate -l 1m /glockwork/x; fallocate -l 1m /glockwork/y",
            ],
            0,
        )
        .await;
        for policy in ["try-cycle", "ordered"] {
            let flags = ["--policy", policy, "--hold-ms", "100"];
            for node in [["x", "y"], ["y", "x"]].map(|[own, other]| {
                start(
                    servers,
                    &flags,
                    &["python3", "-c", CROSSWISE, own, other, policy],
                )
            }) {
                let said = finish(node, 0).await;
                assert!(
                    (0..=4).any(|most| said.contains(&format!("at most {most} in one"))),
                    "{said}"
                );
            }
        }
    })
    .await;
}

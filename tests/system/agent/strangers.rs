//! Tests what containers and unprivileged users can do through the sockets of `dlm agent`, the daemon that holds locks
//! for a host's programs. Its `dlm` socket serves libdlm. On a `hold` socket, an open gRPC stream holds one lock;
//! `containers/hold` is the one that is mounted into containers.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, thread};

use dlm_socket::Kind;
use glockwork_proto::wire::agent_client::AgentClient;
use glockwork_proto::wire::{HoldReply, HoldRequest, hold_request};
use glockwork_testing::needs::has_program;
use glockwork_testing::output::text;
use glockwork_testing::programs::program;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use rustix::process::{Resource, Rlimit, Uid, prlimit};
use tests::process::{PATIENCE, output, run, until, within};
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

use super::stage::{LONG_LEASE_MS, Stage, try_lock, unlock};

async fn client(directory: &Path) -> AgentClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("unix://{}/hold", directory.display()));
    AgentClient::new(endpoint.unwrap().connect().await.unwrap())
}

/// Takes the lock "volume", or reclaims it with the `ticket` of an earlier grant. The returned stream holds the lock.
async fn hold(
    directory: &Path,
    lockspace: &str,
    ticket: &[u8],
) -> Result<(HoldReply, Streaming<HoldReply>), Code> {
    let request = HoldRequest {
        lockspace: lockspace.into(),
        name: "volume".into(),
        mode: hold_request::Mode::Ex.into(),
        limit_ms: Some(0),
        ticket: ticket.to_vec().into(),
        ..HoldRequest::default()
    };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let holding = async {
        let mut replies = client(directory).await.hold(requests).await?.into_inner();
        let first = replies.message().await?.expect("a reply");
        assert!(first.granted);
        Ok::<_, tonic::Status>((first, replies))
    };
    let held = within(PATIENCE, "the agent answers", holding).await;
    held.map_err(|status| status.code())
}

#[tokio::test]
async fn a_containers_root_may_only_use_the_hold_stream() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let (mut one, two) = (
        stage.agent("one", &["--allow", "*=open"]).await,
        stage.agent("two", &["--unfenced", "cache"]).await,
    );
    let [here, there] = [&one, &two].map(|agent| agent.directory.join("containers"));
    let names = fs::read_dir(&here).unwrap();
    let names = Vec::from_iter(names.map(|it| it.unwrap().file_name()));
    assert_eq!(names, ["hold"]);
    let _created = [(&one, "disk"), (&one, "open"), (&two, "cache")]
        .map(|(agent, name)| agent.open(Kind::Create, name).unwrap());
    for (directory, lockspace) in [
        (&here, "disk"),
        (&there, "disk"),
        (&there, "cache"),
        (&here, "lvm_later"),
    ] {
        let refused = hold(directory, lockspace, &[]).await.err();
        assert_eq!(refused, Some(Code::PermissionDenied), "{lockspace}");
    }
    hold(&here, "open", &[]).await.unwrap();
    hold(&one.directory, "disk", &[]).await.unwrap();

    let (granted, mut replies) = hold(&here, "jobs", &[]).await.unwrap();
    let mounted = fs::metadata(&here).unwrap().ino();
    assert!(one.process.terminate().await.success());
    let broken = loop {
        if let Err(status) = replies.message().await.map(Option::unwrap) {
            break status;
        }
    };
    assert_ne!(broken.code(), Code::Aborted, "a restart is no loss");
    one.start_again().await;
    assert_eq!(fs::metadata(&here).unwrap().ino(), mounted);
    let (again, _replies) = hold(&here, "jobs", &granted.ticket).await.unwrap();
    assert_eq!(again.token, granted.token);
    let refused = hold(&there, "jobs", &[]).await.err();
    assert_eq!(refused, Some(Code::AlreadyExists));
}

#[tokio::test]
async fn an_unprivileged_container_cannot_release_a_lockspace_through_the_agents_directory() {
    let contain = "-pf setpriv --bounding-set=-all --inh-caps=-all";
    if !has_program("root", &format!("unshare {contain} true")) {
        return;
    }
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let (one, two) = (stage.agent("one", &[]).await, stage.agent("two", &[]).await);
    let [here, there] = [&one, &two].map(|it| it.open(Kind::Create, "lvm_data").unwrap());
    try_lock(&here, "volume").unwrap();
    let leave = |flags: &str| {
        let mut command = stage.program(&one, "unshare");
        command.args(flags.split(' '));
        command.arg(program("dlm"));
        command.args(["agent", "leave", "--force", "lvm_data"]);
        command
    };
    let said = text(&output(&mut leave(contain)).await);
    assert!(said.contains("may not release"), "{said}");
    assert_eq!(try_lock(&there, "volume"), Err(Errno::AGAIN));
    // lvmlockd may run in a privileged container.
    run(&mut leave("-pf")).await;
}

#[tokio::test]
async fn a_container_cannot_use_up_the_agents_lockspaces_or_streams() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let agent = stage.agent("one", &[]).await;
    let directory = agent.directory.join("containers");
    let mut streams = Vec::new();
    while let Ok((_, stream)) = hold(&directory, &format!("jobs{}", streams.len()), &[]).await {
        streams.push(stream);
    }
    assert_eq!(streams.len(), 16);
    agent.open(Kind::Create, "lvm_data").unwrap();
    let mut client = client(&directory).await;
    let refusal = loop {
        match client.hold(tokio_stream::pending()).await {
            Ok(silent) => streams.push(silent.into_inner()),
            Err(status) => break status,
        }
        assert!(streams.len() <= 2048);
    };
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    hold(&agent.directory, "machine", &[]).await.unwrap();
}

/// Connects as `user`, and sends nothing.
fn connections(path: &Path, kind: SocketType, user: u32, count: usize) -> Vec<OwnedFd> {
    let address = SocketAddrUnix::new(path).unwrap();
    let connecting = thread::spawn(move || {
        rustix::thread::set_thread_uid(Uid::from_raw(user)).unwrap();
        let connect = |_| {
            let socket = net::socket_with(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None);
            let socket = socket.unwrap();
            net::connect(&socket, &address).unwrap();
            socket
        };
        Vec::from_iter((0..count).map(connect))
    });
    connecting.join().unwrap()
}

#[tokio::test]
async fn idle_connections_block_neither_the_agent_nor_root() {
    if !has_program("root", "test $(id -u) = 0") {
        return;
    }
    let mut stage = Stage::new(3, LONG_LEASE_MS).await;
    let agent = stage.agent("one", &[]).await;
    let limit = Rlimit {
        current: Some(128),
        maximum: Some(128),
    };
    prlimit(agent.process.pid(), Resource::Nofile, limit).unwrap();
    let handle = agent.open(Kind::Create, "disk").unwrap();
    try_lock(&handle, "kept").unwrap();
    let (directory, mut held) = (&agent.directory, Vec::new());
    for (name, kind) in [
        ("hold", SocketType::STREAM),
        ("containers/hold", SocketType::STREAM),
        ("dlm", SocketType::SEQPACKET),
    ] {
        let path = directory.join(name);
        let mut silent = connections(&path, kind, 54321, 130);
        agent.until_it_says("user 54321 has 8 connections", 1).await;
        // The agent accepts in order, so it has seen all of them when it answers.
        let lockspace = name.replace('/', "-");
        let other_user = hold(&directory.join("containers"), &lockspace, &[]).await;
        held.push(other_user.unwrap());
        for user in 54322..54342 {
            silent.extend(connections(&path, kind, user, 8));
        }
        stage.crash_server(1).await;
        until("the agent has its server again", async || {
            try_lock(&handle, name).is_ok_and(|lock| unlock(&handle, lock).is_ok())
        })
        .await;
        held.push(
            hold(directory, &format!("roots-{lockspace}"), &[])
                .await
                .unwrap(),
        );
        agent.open(Kind::Create, "other").unwrap();
        drop(silent);
        let open = format!("/proc/{}/fd", agent.process.pid().unwrap().as_raw_pid());
        until("the agent has closed the idle connections", async || {
            fs::read_dir(&open).unwrap().count() < 48
        })
        .await;
    }
    // Not even root's own idle connections block its status request.
    let _silent = connections(&directory.join("hold"), SocketType::STREAM, 0, 130);
    stage.crash_server(1).await;
    run(stage.dlm("agent status").env("GLOCKWORK_AGENT", directory)).await;
    assert!(!agent.process.log().contains("lost"));
}

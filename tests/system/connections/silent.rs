//! Tests that a flood of idle connections from one user or host blocks no port of a lock server, a filesystem node or a
//! fence agent. Each program must refuse the excess, and go on serving others.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread;

use glockwork_testing::needs::has_program;
use glockwork_testing::wait::until;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};
use rustix::process::Uid;
use rustix::thread::set_thread_uid;
use tests::cluster::has_userfaultfd;
use tests::process::{PATIENCE, Process};

use super::site::{AGENT, SERVER, Site, word_after};

/// Each program's limit on open files is below the number of silent connections.
const LIMITED: &str = "prlimit --nofile=256";
/// The number of idle connections in one flood.
const CROWD: usize = 300;

/// The HTTP/2 preface, and empty settings.
const GRPC: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The same preface, with the setting by which a caller claims to be another lock server.
const AS_SERVER: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\xf7\x17\0\0\0\x01";
/// The preface of the plain link, the clients' alternative to gRPC.
const LINK: &[u8] = b"PRI * GLOCKWORK-LINK/1\r\n";

/// A request, and a part of its answer. For gRPC that is the acknowledgement of our settings.
type Exchange = (&'static [u8], &'static [u8]);
const GRPC_OPENS: Exchange = (GRPC, b"\0\0\0\x04\x01\0\0\0\0");
const LINK_OPENS: Exchange = (LINK, LINK);
const HTTP_ANSWERS: Exchange = (b"GET /metrics HTTP/1.0\r\n\r\n", b" 200 ");

/// Connects as a user, once from each address, and sends `words`.
fn dial(user: u32, from: Vec<IpAddr>, to: &str, words: &'static [u8]) -> Vec<TcpStream> {
    let to: SocketAddr = to.parse().unwrap();
    let dialing = thread::spawn(move || {
        set_thread_uid(Uid::from_raw(user)).unwrap();
        let open = |ip| {
            let (family, kind) = (AddressFamily::INET, SocketType::STREAM);
            let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None).unwrap();
            bind(&socket, &SocketAddr::new(ip, 0)).unwrap();
            connect(&socket, &to).unwrap();
            let mut socket = TcpStream::from(socket);
            // The program may have closed it already.
            let _ = socket.write_all(words);
            socket
        };
        from.into_iter().map(open).collect()
    });
    dialing.join().unwrap()
}

fn receives(mut socket: &TcpStream, words: &[u8]) -> bool {
    let (mut received, mut more) = (Vec::<u8>::new(), [0; 1024]);
    while let Ok(bytes @ 1..) = socket.read(&mut more) {
        received.extend(&more[..bytes]);
        if received.windows(words.len()).any(|part| part == words) {
            return true;
        }
    }
    false
}

/// Fills a port with connections, and checks that the excess is refused while other clients still get in.
fn check(program: &Process, at: &str, opening: &'static [u8], (request, answer): Exchange) {
    let ours = IpAddr::from([127, 0, 0, 1]);
    let many = (1..=CROWD).map(|n| IpAddr::from([127, 72, (n / 200) as u8, (n % 200) as u8]));
    // Root's connections are counted by source address, like those of a remote host.
    let crowds = [
        (
            65534,
            many.collect(),
            "too many connections from user 65534",
        ),
        (
            0,
            vec![IpAddr::from([127, 72, 9, 9]); CROWD],
            "too many connections from 127.72.9.9",
        ),
    ];
    for (user, from, refusal) in crowds {
        let files = || {
            let pid = program.pid().unwrap().as_raw_nonzero();
            std::fs::read_dir(format!("/proc/{pid}/fd"))
                .unwrap()
                .count()
        };
        let before = files();
        let crowd = dial(user, from, at, opening);
        until(refusal, || {
            crowd.iter().any(|socket| {
                socket.set_nonblocking(true).unwrap();
                receives(socket, refusal.as_bytes())
            })
        });
        for other in [1234, 0] {
            let socket = &dial(other, vec![ours], at, request)[0];
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            assert!(receives(socket, answer), "{other}: {}", program.log_tail());
        }
        assert!(!program.log().contains("Too many open files"));
        drop(crowd);
        until("the crowd has gone", || files() <= before + 2);
    }
}

/// One test for all ports, because the tests of a process share its limit on open files.
#[tokio::test]
async fn no_user_or_host_shuts_others_out_of_a_port() {
    if !has_program("root", "test $(id -u) = 0") || !has_userfaultfd() {
        return;
    }
    let (site, http) = (Site::new(), "--http-listen 127.0.0.1:0");
    let mut server = site.start(&format!(
        "{LIMITED} {SERVER} {http} --session-lease-ms 60000"
    ));
    let page = word_after(&mut server, "the page is at http://").await;
    let locks = word_after(&mut server, "serving on ").await;
    let mut agent = site.start(&format!("{LIMITED} {AGENT}"));
    let fences = word_after(&mut agent, "listens on ").await;
    site.succeeds("fs-node mkfs -q -j 1 -J 8 -r 32 -t site:data volume 64m")
        .await;
    let mut node = site.start(&format!(
        "{LIMITED} fs-node run --endpoints {locks} --volume volume --name node {http}"
    ));
    let orders = word_after(&mut node, "accepts commands at ").await;
    let metrics = word_after(&mut node, "metrics are at http://").await;

    for opening in [b"", GRPC, AS_SERVER] {
        check(&server, &locks, opening, GRPC_OPENS);
    }
    check(&server, &locks, LINK, LINK_OPENS);
    for opening in [b"", GRPC] {
        check(&node, &orders, opening, GRPC_OPENS);
        check(&agent, &fences, opening, GRPC_OPENS);
    }
    check(&server, &page, b"", HTTP_ANSWERS);
    check(&node, &metrics, b"", HTTP_ANSWERS);
}

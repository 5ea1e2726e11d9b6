//! Tests a lock server that reaches its limit of open files. A `Site` is the temporary directory in which programs run.

use std::fs;

use glockwork_testing::net::get;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::site::{SERVER, Site, free, member, word_after};

#[tokio::test]
async fn a_server_raises_its_limit_and_says_if_it_still_runs_out() {
    let site = Site::new();
    let limited = format!("prlimit --nofile=100:900 {SERVER}");
    let (at, mut server) = site.server(&limited).await;
    let pid = server.pid().unwrap().as_raw_nonzero();
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let line = limits.lines().find(|line| line.contains("open files"));
    assert_eq!(line.unwrap().matches("900").count(), 2, "{limits}");

    site.succeeds(&format!("prlimit --pid {pid} --nofile=4:900"))
        .await;
    let _waiting = TcpStream::connect(&at).await.unwrap();
    word_after(&mut server, "Too many open files").await;
    site.succeeds(&format!("prlimit --pid {pid} --nofile=900"))
        .await;
    site.succeeds(&format!("dlm health {at}")).await;
}

#[tokio::test]
async fn a_server_at_its_file_limit_refuses_clients_and_reserves_descriptors_for_disk_and_peers() {
    let (site, all) = (Site::new(), free::<2>("127.0.71.2"));
    let mut full = site.start(&format!(
        "prlimit --nofile=96 {} --http-listen 127.0.0.1:0",
        member(1, &all)
    ));
    let http = word_after(&mut full, "the page is at http://").await;
    let mut crowd = Vec::new();
    for _ in 0..100 {
        let mut socket = TcpStream::connect(&all[0]).await.unwrap();
        socket
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
            .await
            .unwrap();
        crowd.push(socket);
    }
    word_after(&mut full, "a limit of 96 open files").await;
    crowd[99].read_u8().await.unwrap();
    let health = format!("dlm health {}", all[0]);
    site.fails(&health, "it is full").await;

    // Founding a cluster takes connections in both directions, and new files on the disk.
    let _second = site.start(&member(2, &all));
    word_after(&mut full, "serving on").await;
    let answer = get(&http, "/metrics").unwrap();
    assert!(answer.contains(" 200 "), "{answer}");
    drop(crowd);
    site.succeeds(&health).await;
}

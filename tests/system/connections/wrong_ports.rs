//! Tests that both `dlm` and the lock server name the cause if a connection fails because of a wrong port or
//! certificate.

use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::site::{SERVER, Site, authority, tls, word_after};

/// Tries a command for each way in which `dlm` connects.
async fn every_command_says(site: &Site, options: &str, at: &str, cause: &str) {
    for command in [
        "status",
        "lock a -- true",
        &format!("health {at}"),
        &format!("fence call {at} 1 a"),
    ] {
        site.fails(&format!("dlm {options} --endpoints {at} {command}"), cause)
            .await;
    }
}

#[tokio::test]
async fn both_sides_report_why_a_certificate_is_refused() {
    let (site, ours) = (Site::new(), authority());
    site.issue(&ours, &["server"]);
    site.issue_until(&ours, "old", 2020);
    site.issue(&authority(), &["foreign", "distrustful"]);
    site.write("foreign.ca", &ours.pem());
    let (at, mut server) = site.tls_server().await;
    for (options, cause, logged) in [
        ("", "it speaks TLS", "speaks gRPC in plain text"),
        (
            "--tls-ca server.ca",
            "requires a client certificate",
            "has no certificate",
        ),
        (
            &tls("old"),
            "our certificate, which has expired",
            "caller's certificate has expired",
        ),
        (
            &tls("foreign"),
            "which comes from an unknown",
            "caller's certificate comes from an unknown",
        ),
        (
            &tls("distrustful"),
            "its certificate comes from an unknown",
            "our certificate comes from an unknown",
        ),
    ] {
        every_command_says(&site, options, &at, cause).await;
        word_after(&mut server, logged).await;
    }
    word_after(&mut server, "a connection from 127.0.0.1:").await;
}

#[tokio::test]
async fn both_sides_say_that_the_port_is_wrong() {
    let site = Site::new();
    site.issue(&authority(), &["client"]);
    let with_page = format!("{SERVER} --http-listen 127.0.0.1:0");
    let (at, mut server) = site.server(&with_page).await;
    let http = word_after(&mut server, "the page is at http://").await;
    let ssh = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ssh_at = ssh.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = ssh.accept().await {
            let _ = socket.write_all(b"SSH-2.0-Test\r\n").await;
        }
    });
    every_command_says(&site, &tls("client"), &at, "it speaks plain text").await;
    for options in ["", &tls("client")] {
        every_command_says(&site, options, &http, "an HTTP port").await;
        every_command_says(&site, options, &ssh_at, "an ssh port").await;
    }
    word_after(
        &mut server,
        "speaks TLS, and this port takes gRPC in plain text",
    )
    .await;
    word_after(&mut server, "speaks TLS, and this is the HTTP port").await;

    let begun = Instant::now();
    for _ in 0..100 {
        let (mut browser, mut answer) = (TcpStream::connect(&at).await.unwrap(), String::new());
        browser.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        browser.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("this port takes gRPC"), "{answer}");
    }
    let lines = server.log().matches("speaks plain HTTP").count() as u64;
    assert!(
        (1..=1 + begun.elapsed().as_secs() / 10).contains(&lines),
        "{}",
        server.log()
    );
}

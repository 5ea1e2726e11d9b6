//! Tests that running programs load renewed TLS certificates, by themselves or on SIGHUP. The programs are lock
//! servers, filesystem nodes, clients and the *agent* (`dlm fence agent`), which fences containers. A `Site` is a
//! temporary directory with certificates, in which the programs run.

use dlm_admin::health;
use dlm_locks::Servers;
use rustix::process::Signal;
use tests::cluster::has_userfaultfd;
use tests::process::PATIENCE;

use super::site::{AGENT, SERVER, Site, authority, cert_flags, free, member, tls, word_after};

const NODE: &str = "fs-node run --volume volume";

#[tokio::test]
async fn a_server_an_agent_and_a_client_take_renewed_files_by_themselves() {
    let site = Site::new();
    site.issue(&authority(), &["server", "agent", "client", "former"]);
    let (at, mut server) = site.tls_server().await;
    let mut agent = site.start(&format!("{AGENT} --endpoints {at} {}", tls("agent")));
    let agent_at = word_after(&mut agent, "listens on ").await;
    let client = Servers::parse(&at).unwrap();
    let client = client.with_tls(site.read_tls("client"));
    health::check(&client, "", PATIENCE).await.unwrap();

    site.issue(&authority(), &["server", "agent", "client"]);
    word_after(&mut server, "reloaded the certificates").await;
    word_after(&mut agent, "reloaded the certificates").await;
    // On a busy machine, the first connection may still use the old files.
    let _ = health::check(&client, "", PATIENCE).await;
    health::check(&client, "", PATIENCE).await.unwrap();
    site.fails(
        &format!("dlm {} fence call {agent_at} 1 a", cert_flags("server")),
        "none.sock",
    )
    .await;
    site.write("former.ca", &site.read("client.ca"));
    site.fails(
        &format!("dlm {} health {at}", tls("former")),
        "refuses our certificate",
    )
    .await;
}

#[tokio::test]
async fn a_server_dials_its_peers_with_renewed_files() {
    let (site, all) = (Site::new(), free::<2>("127.0.71.1"));
    site.issue(&authority(), &["server"]);
    let mut first = site.start(&format!("{} {}", member(1, &all), tls("server")));
    word_after(&mut first, "INFO").await;
    site.write("server.ca", &authority().pem());
    first.signal(Signal::HUP);
    word_after(&mut first, "the other servers would refuse").await;
    site.issue(&authority(), &["server"]);
    let mut second = site.start(&format!("{} {}", member(2, &all), tls("server")));
    word_after(&mut first, "serving on").await;
    word_after(&mut second, "serving on").await;
}

#[tokio::test]
async fn files_that_cannot_be_used_leave_the_old_ones_in_use() {
    let (site, authority) = (Site::new(), authority());
    site.issue(&authority, &["server", "client"]);
    site.issue_until(&authority, "expired", 2020);
    let (at, mut server) = site.tls_server().await;
    for (file, text, cause) in [
        (
            "server.pem",
            &site.read("client.pem")[..100],
            "has no -----END",
        ),
        (
            "server.pem",
            &site.read("expired.pem"),
            "cannot be used with",
        ),
        ("server.key", &site.read("expired.key"), "and not now"),
        ("server.ca", "", "server.ca: the file has no CERTIFICATE"),
    ] {
        site.write(file, text);
        server.signal(Signal::HUP);
        word_after(&mut server, cause).await;
        site.succeeds(&format!("dlm {} health {at}", tls("client")))
            .await;
    }
    assert!(!server.log().contains("reloaded"), "{}", server.log());
}

#[tokio::test]
async fn a_node_takes_renewed_files_and_keeps_its_session() {
    if !has_userfaultfd() {
        return;
    }
    let site = Site::new();
    site.issue(&authority(), &["server", "node"]);
    let (at, _server) = site.tls_server().await;
    let run = format!("{NODE} --endpoints {at} {}", tls("node"));
    let (at, mut node) = site.node(&run).await;
    site.issue(&authority(), &["server", "node", "client"]);
    node.signal(Signal::HUP);
    word_after(&mut node, "reloaded the certificates").await;
    site.succeeds(&format!("dlm {} health {at}", tls("client")))
        .await;
    assert!(node.terminate().await.success(), "{}", node.log());
}

#[tokio::test]
async fn sighup_does_not_end_a_service_that_has_no_tls() {
    let site = Site::new();
    let (mut server, mut agent) = (site.start(SERVER), site.start(AGENT));
    let at = word_after(&mut server, "serving on ").await;
    word_after(&mut agent, "listens on").await;
    let mut all = vec![agent, server];
    if has_userfaultfd() {
        all.insert(0, site.node(&format!("{NODE} --endpoints {at}")).await.1);
    }
    for process in &mut all {
        process.signal(Signal::HUP);
        word_after(process, "SIGHUP").await;
        assert!(process.terminate().await.success(), "{}", process.log());
    }
}

#[tokio::test]
async fn files_with_a_byte_order_mark_are_read() {
    let site = Site::new();
    site.issue(&authority(), &["server", "client"]);
    for name in ["server", "client"] {
        for file in ["pem", "key", "ca"].map(|end| format!("{name}.{end}")) {
            site.write(
                &file,
                &format!("\u{feff}{}", site.read(&file).replace('\n', "\r\n")),
            );
        }
    }
    let (at, _server) = site.tls_server().await;
    site.succeeds(&format!(
        "dlm {} --endpoints {at} lock a -- true",
        tls("client")
    ))
    .await;
}

#[tokio::test]
async fn client_conf_is_enough_to_reach_the_servers_and_a_node_on_loopback() {
    let site = Site::new();
    site.issue(&authority(), &["server", "node"]);
    let (at, _server) = site.tls_server().await;
    let files =
        "GLOCKWORK_TLS_CA=node.ca\r\nGLOCKWORK_TLS_CERT=node.pem\r\nGLOCKWORK_TLS_KEY=node.key";
    site.write(
        "client.conf",
        &format!("GLOCKWORK_ENDPOINTS={at}\r\n{files}"),
    );
    let with_file = |line: &str| format!("env GLOCKWORK_CONFIG=client.conf {line}");
    let run = async |line: &str| site.run(&with_file(line)).await;
    run("dlm status").await.unwrap();
    let overridden = run("dlm status --endpoints 127.0.0.1:1").await.unwrap_err();
    assert!(overridden.contains("127.0.0.1:1"), "{overridden}");

    if has_userfaultfd() {
        // The certificate does not name this address.
        let line = with_file(&format!("{NODE} --listen 127.0.0.9:0"));
        let _node = site.node(&line).await;
        run("dlm node glocks node").await.unwrap();
    }
    site.write("client.conf", "endpoints: a");
    let said = run("dlm status").await.unwrap_err();
    assert!(said.contains("client.conf:1: write NAME=VALUE"), "{said}");
}

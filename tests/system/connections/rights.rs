//! Tests the example of access rules in docs/access.md with real programs: which session names a certificate may use
//! and have fenced, limits, and how a client sees a denial. A `Site` is a temporary directory with certificates and
//! rules. The *agent* is `dlm fence agent`, which fences containers through Docker.

use dlm_admin::inspect;
use dlm_locks::{Client, CommandRefusal, ConnectError, ConnectOptions, LockError, Mode, Servers};
use tests::cluster::has_userfaultfd;
use tests::process::{PATIENCE, until, within};
use tokio::task::JoinSet;

use super::site::{AGENT, Site, authority, cert_flags, free, member, tls, word_after};

pub(crate) const MANUAL: &str = include_str!("../../../docs/access.md");

/// Creates the example's certificates, and a configuration file with `settings` followed by the example's rules.
fn example(settings: &str) -> Site {
    let site = Site::new();
    let rules = &MANUAL[MANUAL.find("\n[[access]]").unwrap()..];
    site.write(
        "rules.toml",
        &format!("{settings}{}", rules.split_once("```").unwrap().0),
    );
    let authority = authority();
    site.issue(&authority, &["server"]);
    for name in [
        "fence1", "node1", "rack", "backup", "monitor", "tester", "operator",
    ] {
        site.issue(&authority, &[&format!("{name}.example")]);
    }
    site
}

fn flags(at: &str, who: &str) -> String {
    format!("--endpoints {at} {}", cert_flags(&format!("{who}.example")))
}

fn servers(site: &Site, at: &str, who: &str) -> Servers {
    let tls = site.read_tls(&format!("{who}.example"));
    Servers::parse(at).unwrap().with_tls(tls)
}

async fn join(servers: Servers, name: &str) -> Result<Client, ConnectError> {
    let name = name.into();
    Client::connect(ConnectOptions { servers, name }).await
}

#[tokio::test]
async fn the_fence_command_runs_only_for_a_certificates_own_names() {
    let site = example("fence-command = 'sh fence'");
    site.write("fence", "echo $2 >> fenced");
    let (at, _server) = site.tls_server().await;
    for (who, name, fenced) in [
        ("node1", "node2", "node1.example~node2\n"),
        ("node1", "node1", "node1\n"),
        ("rack", "blade2", "blade2\n"),
    ] {
        site.write("fenced", "");
        let client = join(servers(&site, &at, who), name).await.unwrap();
        client.lockspace("vol1").await.unwrap();
        inspect::evict(&servers(&site, &at, "operator"), client.id().0)
            .await
            .unwrap();
        until("a fence", async || !site.read("fenced").is_empty()).await;
        assert_eq!(site.read("fenced"), fenced);
    }
    let denied = join(servers(&site, &at, "node1"), "blade1").await;
    let denial = denied.err().unwrap().to_string();
    assert!(denial.contains("sessions = [\"blade1\"]"), "{denial}");
}

#[tokio::test]
async fn nodes_need_the_right_to_their_name_and_callers_the_right_to_control_them() {
    if !has_userfaultfd() {
        return;
    }
    let site = example("fence-command = 'true'");
    let (at, _server) = site.tls_server().await;
    site.succeeds("fs-node mkfs -q -j 3 -J 8 -t site:vol1 volume 96m")
        .await;
    site.succeeds(&format!("fs-node quotacheck volume {}", flags(&at, "rack")))
        .await;
    let run = |who, name| {
        format!(
            "fs-node run --volume volume --name {name} {}",
            flags(&at, who)
        )
    };
    site.fails(&run("node1", "node2"), "sessions = [\"node2\"]")
        .await;
    site.fails(&run("backup", "backup"), "lockspaces = [\"vol1\"]")
        .await;
    site.fails(&run("fence1", "fence1"), "may not have a session")
        .await;
    let mut nodes = Vec::new();
    for (who, name) in [("node1", "node1"), ("rack", "blade1"), ("rack", "blade2")] {
        let mut node = site.start(&run(who, name));
        word_after(&mut node, "accepts commands at ").await;
        nodes.push(node);
    }
    let withdraw = |who| format!("dlm {} node withdraw blade2", flags(&at, who));
    site.fails(&withdraw("rack"), "orders = ").await;
    site.run(&withdraw("tester")).await.unwrap();
    assert_eq!(nodes[2].wait().await.code(), Some(1));
}

#[tokio::test]
async fn a_denied_lockspace_leaves_the_session_alive() {
    let site = example("");
    let (at, _server) = site.tls_server().await;
    let client = join(servers(&site, &at, "backup"), "any name")
        .await
        .unwrap();
    let denied = within(PATIENCE, "a denial", client.lockspace("vol1"))
        .await
        .err();
    assert_eq!(
        denied,
        Some(LockError::LockspaceRefused(CommandRefusal::NotYours))
    );
    assert!(MANUAL.contains(&format!("\ndlm: {}\n", client.denial().unwrap())));
    let jobs = client.lockspace("jobs").await.unwrap();
    drop(jobs.lock("a", Mode::Ex).await.unwrap());
}

#[tokio::test]
async fn only_admins_read_why_a_fence_failed() {
    let site = example("fence-command = 'sh fence'");
    site.write("fence", "echo secret >&2; exit 1");
    let (at, _server) = site.tls_server().await;
    let client = join(servers(&site, &at, "node1"), "node1").await.unwrap();
    client.lockspace("vol1").await.unwrap();
    inspect::evict(&servers(&site, &at, "operator"), client.id().0)
        .await
        .unwrap();
    let reads = async |who| {
        let status = inspect::cluster(&servers(&site, &at, who)).await.unwrap();
        format!("{status:?}").contains("secret")
    };
    until("a failure", async || reads("operator").await).await;
    assert!(!reads("monitor").await && !reads("node1").await);
}

#[tokio::test]
async fn the_fence_agent_obeys_a_standalone_server_and_refuses_calls_if_it_cannot_check_rights() {
    let site = example("");
    let (at, _server) = site.tls_server().await;
    let call = async |endpoint: &str, cause| {
        let mut agent = site.start(&format!("{AGENT} {}", flags(endpoint, "fence1")));
        let at = word_after(&mut agent, "listens on ").await;
        site.fails(
            &format!("dlm {} fence call {at} 7 a", cert_flags("server")),
            cause,
        )
        .await;
        (at, agent)
    };
    // The call is allowed, and fails only at the missing Docker socket.
    let (no_server, _agent) = call(&at, "none.sock").await;
    call(&no_server, "no lock server replied to the access check").await;
    let [nobody] = free("127.0.71.1");
    let (_, mut agent) = call(&nobody, "GLOCKWORK_ENDPOINTS").await;
    word_after(&mut agent, "GLOCKWORK_ENDPOINTS").await;
}

#[tokio::test]
async fn the_session_limit_holds_for_concurrent_joins_and_under_a_new_leader() {
    let site = example("servers = ['server']\nsession-lease-ms = 30000");
    let all = free::<3>("127.0.71.1");
    let mut processes =
        [1, 2, 3].map(|id| site.start(&format!("{} {}", member(id, &all), tls("server"))));
    for process in &mut processes {
        word_after(process, "serving on").await;
    }
    let backup = servers(&site, &all.join(","), "backup");
    let rush: JoinSet<_> = (0..12).map(|_| join(backup.clone(), "job")).collect();
    let mut clients: Vec<_> = rush.join_all().await.into_iter().flatten().collect();
    assert_eq!(clients.len(), 4);

    let leader = inspect::cluster(&backup).await.unwrap().leader.unwrap_or(1);
    processes[usize::try_from(leader).unwrap() - 1].kill().await;
    let is_denied = async || {
        let error = join(backup.clone(), "job")
            .await
            .err()
            .expect("a fifth session");
        error.to_string().contains("sessions-max")
    };
    until("a denial", is_denied).await;
    join(servers(&site, &all.join(","), "node1"), "node1")
        .await
        .unwrap();
    clients.pop().unwrap().close().await;
    until("room", async || join(backup.clone(), "job").await.is_ok()).await;
}

#[tokio::test]
async fn value_blocks_need_the_right_to_lock_or_admin() {
    let site = example("");
    let (at, _server) = site.tls_server().await;
    let client = join(servers(&site, &at, "node1"), "node1").await.unwrap();
    let volume = client.lockspace("vol1").await.unwrap();
    let mut held = volume.lock_with_value("a", Mode::Ex).await.unwrap();
    held.convert_storing(Mode::Pr, b"secret").await.unwrap();
    for (who, has_value) in [
        ("rack", Some(true)),
        ("operator", Some(true)),
        ("monitor", Some(false)),
        ("tester", Some(false)),
        ("backup", None),
    ] {
        let mut listed = inspect::locks(&servers(&site, &at, who), None)
            .await
            .unwrap();
        let resource = listed.next_whole().await.unwrap();
        assert_eq!(resource.map(|one| one.value.is_some()), has_value, "{who}");
    }
}

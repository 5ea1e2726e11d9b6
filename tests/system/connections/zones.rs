//! Tests a cluster on IPv6 link-local addresses. It spans two network namespaces whose interfaces differ in name and
//! number, so an address's zone (`%left`) is valid on one side only.

use glockwork_testing::needs::has_netns;
use tests::cluster::has_userfaultfd;

use super::site::{Site, authority, cert_flags, member, tls, word_after};

#[tokio::test]
async fn a_cluster_runs_on_link_local_addresses() {
    if !has_netns() {
        return;
    }
    let site = Site::new();
    site.issue(&authority(), &["server", "client"]);
    site.write("stay", "ip link set lo up; echo process $$; exec sleep 600");
    let mut hosts = [(); 2].map(|()| site.start("unshare -n sh stay"));
    let pids = [
        word_after(&mut hosts[0], "process ").await,
        word_after(&mut hosts[1], "process ").await,
    ];
    let [left, right] = pids.each_ref().map(|pid| format!("nsenter -n -t {pid}"));
    let cable = "ip link add name left index 7 type veth peer name right index 9 netns";
    site.run(&format!("{left} {cable} {}", pids[1]))
        .await
        .unwrap();
    let mut servers = Vec::new();
    for (id, on, zone) in [(1, &left, "left"), (2, &right, "right")] {
        site.succeeds(&format!(
            "{on} ip address add fe80::{id}/64 dev {zone} nodad"
        ))
        .await;
        site.succeeds(&format!("{on} ip link set dev {zone} up"))
            .await;
        let all = [1, 2].map(|id| format!("[fe80::{id}%{zone}]:7170"));
        let more = format!(
            "--advertise {} --http-listen [fe80::{id}%{zone}]:7180",
            all[id - 1]
        );
        servers.push(site.start(&format!(
            "{on} {} {more} {}",
            member(id, &all),
            tls("server")
        )));
    }
    for server in &mut servers {
        word_after(server, "serving on").await;
    }
    // The client learns the other server's address from the cluster, with a zone that does not exist here.
    let client = tls("client");
    let dlm = format!("{right} dlm {client} --endpoints [fe80::2%right]:7170");
    for name in 0..8 {
        site.succeeds(&format!("{dlm} lock {name} -- true")).await;
    }
    let mut agent = site.start(&format!(
        "{left} dlm {client} --endpoints [fe80::1%left]:7170 fence agent --listen [fe80::1%left]:7179 --engine none.sock"
    ));
    word_after(&mut agent, "listens on").await;
    site.fails(
        &format!(
            "{right} dlm {} fence call [fe80::1%right]:7179 1 a",
            cert_flags("server")
        ),
        "none.sock",
    )
    .await;
    if !has_userfaultfd() {
        return;
    }
    let run = format!(
        "{left} fs-node run {client} --volume volume --endpoints [fe80::1%left]:7170 --listen [fe80::1%left]:0"
    );
    let _node = site.node(&run).await;
    site.succeeds(&format!("{dlm} node glocks node")).await;
}

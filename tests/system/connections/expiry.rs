//! Tests that lock servers, filesystem nodes and clients warn before their TLS certificate expires, and that the
//! metrics have its expiry time. A `Site` is a temporary directory with certificates, in which the programs run.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use glockwork_testing::certificates::{authority_with, named};
use glockwork_testing::needs::has_installed;
use glockwork_testing::net::get;
use glockwork_testing::output::assert_contains;
use tests::cluster::has_userfaultfd;

use super::site::{SERVER, Site, authority, cert_flags, tls, word_after};

fn in_days(days: u64) -> SystemTime {
    SystemTime::now() + Duration::from_secs(days * 24 * 3600 + 3600)
}

async fn status(site: &Site, at: &str) -> String {
    let line = format!("dlm status --endpoints {at} {}", cert_flags("client"));
    site.succeeds(&line).await;
    site.printed(&line).await
}

/// Checks that the metrics at `at` give `until` as the certificate's expiry, and that promtool accepts them all.
async fn check_metrics(site: &Site, at: &str, until: SystemTime) {
    let text = get(at, "/metrics").unwrap();
    let sample = text.lines().find_map(|line| {
        let (name, value) = line.split_once(' ')?;
        name.ends_with("_certificate_expiry_timestamp_seconds")
            .then(|| value.parse::<f64>().unwrap())
    });
    let seconds = until.duration_since(UNIX_EPOCH).unwrap().as_secs();
    assert_eq!(sample, Some(seconds as f64), "{text}");
    if has_installed("prometheus", "promtool") && has_installed("prometheus", "curl") {
        let fetch = format!("curl -sf --noproxy '*' -H 'Accept: text/plain' http://{at}/metrics");
        site.write(
            "check",
            &format!("{fetch} >text && promtool check metrics <text"),
        );
        site.run("sh check").await.unwrap();
    }
}

#[tokio::test]
async fn a_server_a_node_and_a_client_warn_until_their_certificates_are_renewed() {
    let (site, by, soon) = (Site::new(), authority(), in_days(9));
    for name in ["server", "node", "client"] {
        site.issue_for(&by, name, soon);
    }
    let warning = |name: &str| format!("the certificate \"CN={name}\" expires in 9 days;");
    let command = format!("{SERVER} --http-listen 127.0.0.1:0 {}", tls("server"));
    let check = site
        .command(&format!("{command} --check"))
        .output()
        .await
        .unwrap();
    assert!(check.status.success());
    assert!(String::from_utf8_lossy(&check.stderr).contains(&warning("server")));

    let (at, mut server) = site.server(&command).await;
    word_after(&mut server, &warning("server")).await;
    let said = status(&site, &at).await;
    for (whose, name) in [("server 1", "server"), ("this client", "client")] {
        assert_contains(&said, &[&format!("{whose}: {}", warning(name))]);
    }
    let page = word_after(&mut server, "metrics are at http://").await;
    check_metrics(&site, &page, soon).await;
    if has_userfaultfd() {
        let options = format!("--endpoints {at} --http-listen 127.0.0.1:0 {}", tls("node"));
        let run = format!("fs-node run --volume volume {options}");
        let (_, mut node) = site.node(&run).await;
        word_after(&mut node, &warning("node")).await;
        check_metrics(
            &site,
            &word_after(&mut node, "metrics are at http://").await,
            soon,
        )
        .await;
        let said = status(&site, &at).await;
        assert!(said.lines().all(|line| line.len() <= 80), "{said}");
    }

    let later = in_days(30);
    for name in ["server", "client"] {
        site.issue_for(&by, name, later);
    }
    word_after(&mut server, "reloaded the certificates").await;
    check_metrics(&site, &page, later).await;
    assert!(!status(&site, &at).await.contains("certificate"));
    assert_eq!(server.log().matches("expires in").count(), 1);
}

#[tokio::test]
async fn expiry_warning_ignores_unrelated_authorities() {
    let [own, other] = [("own", 5), ("other", 3)].map(|(name, days)| {
        let mut params = named(name, &[]);
        params.not_after = in_days(days).into();
        authority_with(params)
    });
    let site = Site::new();
    site.issue(&own, &["client"]);
    site.write("client.ca", &(other.pem() + &own.pem()));
    assert_eq!(
        site.read_tls("client").expiry_warning().unwrap(),
        "the authority's certificate \"CN=own\" expires in 5 days; renew it"
    );
}

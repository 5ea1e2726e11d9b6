//! Tests that lock listings show only the lockspaces that the caller's certificate may see, even if the lock server
//! collects the data from other servers. A `Site` is a temporary directory with certificates and access rules.

use super::site::{Site, authority, free, member, tls, word_after};

const RULES: &str = r#"servers = ["server*"]
[[access]]
name = "all"
lockspaces = ["*"]
[[access]]
name = "some"
lockspaces = ["open"]
"#;

#[tokio::test]
async fn no_server_shows_the_resources_of_a_lockspace_that_the_caller_may_not_see() {
    let (site, all) = (Site::new(), free::<3>("127.0.71.1"));
    site.write("rules.toml", RULES);
    site.issue(&authority(), &["server", "all", "some"]);
    let mut servers =
        [1, 2, 3].map(|id| site.start(&format!("{} {}", member(id, &all), tls("server"))));
    for server in &mut servers {
        word_after(server, "serving on ").await;
    }
    let dlm = |who: &str, at: &str, what: &str| format!("dlm --endpoints {at} {} {what}", tls(who));
    let lock = |what: &str| dlm("all", &all[0], &format!("lock --lockspace {what}"));
    let mut watches = all
        .each_ref()
        .map(|at| site.start(&dlm("some", at, "watch")));
    let mut pass = async |name: &str| {
        for watch in &mut watches {
            while !watch.log().contains(name) {
                assert!(watch.ended().is_none(), "{}", watch.log());
                site.succeeds(&lock(&format!("open {name} -- true"))).await;
            }
        }
    };
    pass("before").await;
    site.write("hold", "echo held; exec sleep 100");
    let mut holders = ["closed secret", "open public"]
        .map(|what| site.start(&lock(&format!("{what} -- sh hold"))));
    for holder in &mut holders {
        word_after(holder, "held").await;
    }
    for at in &all {
        for what in ["locks", "graph --json", "dump --json"] {
            for (who, sees) in [("all", true), ("some", false)] {
                let said = loop {
                    let output = site.command(&dlm(who, at, what)).output().await.unwrap();
                    assert!(output.status.success(), "{output:?}");
                    // Slots may still be on their way to their servers.
                    if output.stderr.is_empty() {
                        break String::from_utf8(output.stdout).unwrap();
                    }
                };
                assert_eq!(
                    (said.contains("public"), said.contains("secret")),
                    (true, sees),
                    "{said}"
                );
            }
        }
        site.run(&dlm("some", at, "history closed secret"))
            .await
            .unwrap_err();
    }
    pass("afterwards").await;
    assert!(watches.iter().all(|watch| !watch.log().contains("secret")));
}

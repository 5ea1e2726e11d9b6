//! Tests `dlm health` against lock servers that are not ready, and that a server exits if its own thread stalls. A
//! `Site` is the temporary directory in which the programs run.

use std::io::{self, BufRead, BufReader, Write};
use std::thread;

use glockwork_testing::child::signal;
use rustix::process::Signal;
use tests::process::PATIENCE;
use tokio::time::{Duration, sleep, timeout};

use super::site::{SERVER, Site, free, member, word_after};

#[tokio::test]
async fn a_server_is_not_healthy_until_it_has_found_its_cluster() {
    let (site, all) = (Site::new(), free::<2>("127.0.71.3"));
    let mut first = site.start(&member(1, &all));
    word_after(&mut first, "INFO").await;
    let health = format!("dlm health {}", all[0]);
    site.fails(&health, "not ready").await;
    site.fails(
        &format!("{health} --service glockwork.v1.Link"),
        "not ready",
    )
    .await;
    let _second = site.start(&member(2, &all));
    site.succeeds(&health).await;
}

#[tokio::test]
async fn without_an_address_all_endpoints_are_checked() {
    let (site, [up, down]) = (Site::new(), free("127.0.71.33"));
    let _server = site.start(&format!("dlm-server --listen {up}"));
    site.succeeds(&format!("dlm health --endpoints {up}")).await;
    for list in [format!("{up},{down}"), format!("{down},{up}")] {
        site.fails(&format!("dlm health --endpoints {list}"), &down)
            .await;
    }
}

#[tokio::test]
async fn a_server_exits_if_its_thread_blocks_but_not_after_an_equally_long_sigstop() {
    let (site, [at]) = (Site::new(), free("127.0.71.4"));
    let (stopped_at, mut stopped) = site.server(SERVER).await;
    stopped.stop();

    let (unread, mut log) = io::pipe().unwrap();
    let mut stalling = site.command(&format!("dlm-server --listen {at}"));
    let mut stalling = stalling.stderr(log.try_clone().unwrap()).spawn().unwrap();
    site.succeeds(&format!("dlm health {at}")).await;
    let mut lines = BufReader::new(&unread).lines();
    assert!(lines.any(|line| line.unwrap().contains("serving on")));
    // Once the pipe is full, the next line of the log blocks the server's thread. SIGHUP causes one.
    thread::spawn(move || while log.write_all(&[b'\n'; 4096]).is_ok() {});
    let ends = async {
        while stalling.try_wait().unwrap().is_none() {
            signal(&stalling, Signal::HUP);
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, ends).await.unwrap();
    assert_eq!(stalling.wait().await.unwrap().code(), Some(1));

    stopped.resume();
    site.succeeds(&format!("dlm health {stopped_at}")).await;
    assert!(stopped.terminate().await.success(), "{}", stopped.log());
}

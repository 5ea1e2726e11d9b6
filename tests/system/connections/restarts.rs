//! Tests which lockspaces a lock server without `--data` keeps closed after a restart. Such a server forgets its locks,
//! so it must grant none that a former holder may still use to write to shared storage.

use std::fs;

use dlm_locks::{Client, ClusterOptions, Guard, Mode};
use glockwork_testing::needs::has_program;
use glockwork_testing::servers::Leases;
use tests::cluster::connect;
use tests::process::Process;

use super::site::{Site, free, word_after};

/// Lockspace options, as `(fenced, replayed)`. A dead holder's locks stay until its machine is fenced.
const FENCED: (bool, bool) = (true, false);
/// The options of a filesystem's lockspace. A dead holder's locks stay until another node has replayed its journal.
const VOLUME: (bool, bool) = (false, true);

/// A restarted server waits for a lease, in real time.
const LEASES: Leases = Leases::Of(3000);

async fn start(site: &Site, at: &str, more: &str) -> Process {
    let state = site.path("state").display().to_string();
    let line = format!("STATE_DIRECTORY={state} dlm-server --listen {at} {more}");
    site.server(&line).await.1
}

fn options((fenced, replayed): (bool, bool)) -> ClusterOptions {
    ClusterOptions {
        fenced,
        replayed,
        ..ClusterOptions::default()
    }
}

async fn hold(at: &str, name: &str, kind: (bool, bool)) -> (Client, Guard) {
    let client = connect(at, name).await;
    let lockspace = client.lockspace_with(name, options(kind)).await.unwrap();
    let guard = lockspace.lock("disk", Mode::Ex).await.unwrap();
    (client, guard)
}

fn try_lock(at: &str, lockspace: &str) -> String {
    format!("dlm --endpoints {at} lock --try --lockspace {lockspace} disk -- true")
}

#[tokio::test]
async fn a_fenced_lockspace_stays_closed_through_restarts_until_the_confirmation() {
    let (site, [at]) = (Site::with(LEASES), free("127.0.71.11"));
    let mut server = start(&site, &at, "").await;
    let _held = (
        hold(&at, "lvm", FENCED).await,
        hold(&at, "jobs", (false, false)).await,
    );
    let (left, guard) = hold(&at, "left", FENCED).await;
    drop(guard);
    left.close().await;
    for _ in 0..2 {
        server.kill().await;
        server = start(&site, &at, "").await;
        site.succeeds(&try_lock(&at, "jobs")).await;
        site.succeeds(&try_lock(&at, "left")).await;
        site.run(&try_lock(&at, "lvm")).await.unwrap_err();
    }
    site.succeeds(&format!("dlm --endpoints {at} fence confirm lvm"))
        .await;
    site.succeeds(&try_lock(&at, "lvm")).await;
    server.kill().await;
    let _server = start(&site, &at, "").await;
    site.succeeds(&try_lock(&at, "lvm")).await;
}

#[tokio::test]
async fn a_restarted_server_fences_the_former_nodes_of_a_volume_and_has_them_replayed() {
    let (site, [at]) = (Site::with(LEASES), free("127.0.71.12"));
    site.write("fence", "echo $1 $2 >> asked; test -e off");
    site.write("fence.toml", "fence-command = \"sh fence\"");
    let mut server = start(&site, &at, "--config fence.toml").await;
    let _first = connect(&at, "first").await;
    let (former, _guard) = hold(&at, "volume", VOLUME).await;
    server.kill().await;
    let mut server = start(&site, &at, "--config fence.toml").await;
    word_after(&mut server, "failed (1 so ").await;
    let asked = format!("{} volume\n", former.id().0);
    assert!(site.read("asked").starts_with(&asked));

    let next = connect(&at, "next").await;
    let volume = next.lockspace_with("volume", options(VOLUME)).await;
    let volume = volume.unwrap();
    assert!(volume.try_lock("disk", Mode::Ex).await.is_err());
    site.write("off", "");
    assert_eq!(volume.replay_wanted().await.unwrap().dead, former.id());
    volume.replayed(former.id()).await.unwrap();
    drop(volume.lock("disk", Mode::Ex).await.unwrap());
}

#[tokio::test]
async fn a_server_does_not_start_if_its_list_of_sessions_is_damaged() {
    let (site, [at]) = (Site::with(LEASES), free("127.0.71.13"));
    let mut server = start(&site, &at, "").await;
    let _held = hold(&at, "lvm", FENCED).await;
    server.kill().await;
    let files = fs::read_dir(site.path("state/last-run")).unwrap();
    let mut paths = files.map(|entry| entry.unwrap().path());
    let list = paths.find(|path| path.to_string_lossy().contains("/guarded-"));
    fs::write(list.unwrap(), [0; 8]).unwrap();
    let again = format!(
        "STATE_DIRECTORY={} dlm-server --log error --listen {at}",
        site.path("state").display()
    );
    site.fails(&again, "it is damaged").await;
}

#[tokio::test]
async fn a_server_without_a_persistent_state_directory_refuses_fenced_lockspaces() {
    if !has_program("mount", "unshare -m mount -t tmpfs none /var/tmp") {
        return;
    }
    let site = Site::new();
    site.write(
        "homeless",
        "unset HOME XDG_STATE_HOME STATE_DIRECTORY; exec 3< $1
        mount -t tmpfs -o ro none /var/tmp; mount -t tmpfs none /tmp
        exec /proc/self/fd/3 --listen 127.0.0.1:0",
    );
    let (at, mut server) = site.server("unshare -m sh -e homeless dlm-server").await;
    let client = connect(&at, "lvm").await;
    let refused = client.lockspace_with("lvm", options(FENCED)).await;
    assert!(refused.is_err());
    word_after(&mut server, "refuses fenced lockspaces").await;
    site.succeeds(&try_lock(&at, "jobs")).await;
}

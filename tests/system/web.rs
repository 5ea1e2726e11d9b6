//! Tests the lock server's web page in a real browser: its contents, that it updates without a reload, and that it
//! loads nothing from other origins.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use dlm_locks::{Client, Lockspace, Mode};
use dlm_server::embedded::{Server, Settings};
use glockwork_testing::child::Process;
use glockwork_testing::net::{self, free_address};
use glockwork_testing::output::assert_contains;
use glockwork_testing::server_settings;
use glockwork_testing::servers::{Leases, server};
use glockwork_testing::wait::until;
use rustix::process::Signal;
use tests::browser::Browser;
use tests::cluster::connect;
use tests::process::{PATIENCE, Servers, within};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const ANY: ([u8; 4], u16) = ([127, 0, 0, 1], 0);

/// A script that counts the red lines in the wait-for graph, which mark a deadlock.
const RED_LINES: &str =
    r##"document.querySelectorAll('#graph svg path[stroke="#b01c1c"]').length"##;

/// A server with a page, and two sessions on it.
struct Stage {
    runtime: Runtime,
    server: Option<Server>,
    lockspaces: Vec<Lockspace>,
    _clients: Vec<Client>,
}

impl Stage {
    fn new(names: [&str; 2]) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let settings = Settings {
            http_listen: Some(SocketAddr::from(ANY)),
            ..server_settings!()
        };
        let server = runtime.block_on(Server::start_with(&settings));
        let server = server.expect("a lock server");
        let endpoint = server.addr().to_string();
        let (mut clients, mut lockspaces) = (Vec::new(), Vec::new());
        for name in names {
            runtime.block_on(async {
                let client = connect(&endpoint, name).await;
                lockspaces.push(client.lockspace("jobs").await.expect("a lockspace"));
                clients.push(client);
            });
        }
        Self {
            runtime,
            server: Some(server),
            lockspaces,
            _clients: clients,
        }
    }

    fn origin(&self) -> String {
        let server = self.server.as_ref().expect("the server runs");
        format!("http://{}/", server.http_addr().expect("a page"))
    }

    /// Each session holds one of these and waits for the other's.
    fn deadlock(&self, resources: [&'static str; 2]) -> Vec<JoinHandle<()>> {
        let held: Vec<_> = self
            .lockspaces
            .iter()
            .zip(resources)
            .map(|(lockspace, resource)| {
                let lock = lockspace.lock(resource, Mode::Ex);
                self.runtime.block_on(lock).expect("the lock is free")
            })
            .collect();
        let wanted = resources.into_iter().rev();
        let waits = self.lockspaces.iter().zip(held).zip(wanted);
        waits
            .map(|((lockspace, held), wanted)| {
                let lockspace = lockspace.clone();
                self.runtime.spawn(async move {
                    let _held = held;
                    let _both = lockspace.lock(wanted, Mode::Ex).await;
                    std::future::pending().await
                })
            })
            .collect()
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if let Some(server) = self.server.take() {
            self.runtime.block_on(server.stop());
        }
    }
}

#[test]
fn deadlock_is_shown_in_red_until_it_ends() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    // This name would run a script if the page did not escape it.
    let stage = Stage::new(["<img src=x onerror=alert(1)>", "node2"]);
    let origin = stage.origin();
    browser.navigate(&origin);
    browser.until("document.getElementById('live')?.textContent === 'live'");
    browser.until("document.getElementById('graph').textContent.includes('No deadlock')");
    assert_eq!(browser.value(RED_LINES), 0);
    browser.value("window.loadedOnce = true");

    let waits = stage.deadlock(["left", "right"]);
    browser.until("document.getElementById('graph').textContent.includes('Deadlock of 2 tasks')");
    assert_eq!(browser.value(RED_LINES), 4, "two waits of two lines each");
    browser.until("document.getElementById('status').textContent.includes('<img src=x')");
    assert_eq!(
        browser.value("document.images.length"),
        0,
        "the name is shown as text"
    );

    let is_clipped = "[...document.querySelectorAll('.wide')].some((it) => it.scrollHeight > it.clientHeight + 1)";
    assert_eq!(browser.value(is_clipped), false);
    let top = |part| format!("document.getElementById('{part}').getBoundingClientRect().top");
    assert_eq!(
        browser.value(&format!("{} < {}", top("graph"), top("status"))),
        true
    );

    browser.until("document.getElementById('recent').textContent.includes('jobs \"left\"')");
    browser.value("document.querySelector('#graph a.history').click()");
    browser.until("document.getElementById('history').textContent.includes('wants EX')");
    let shown = browser.value("document.getElementById('history').textContent");
    let shown = shown.as_str().expect("a text");
    assert_contains(shown, &["jobs \"left\"", "granted"]);
    assert_eq!(browser.value("document.activeElement.id"), "history");

    waits[0].abort();
    browser.until("document.getElementById('graph').textContent.includes('No deadlock')");
    assert_eq!(browser.value(RED_LINES), 0);
    assert_eq!(
        browser.value("window.loadedOnce"),
        true,
        "the page was not reloaded"
    );

    let requests = browser.requests();
    let outside = requests.iter().filter(|url| !url.starts_with(&origin));
    assert_eq!(outside.count(), 0, "{requests:?}");
    for file in ["", "page.css", "page.js", "events"] {
        let url = format!("{origin}{file}");
        assert!(requests.contains(&&url[..]), "{url} in {requests:?}");
    }
    assert!(
        browser.console_events().is_empty(),
        "{:?}",
        browser.console_events()
    );
}

#[test]
fn page_works_without_scripts_and_reports_a_lost_server() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let mut stage = Stage::new(["node1", "node2"]);
    let waits = stage.deadlock(["left", "right"]);
    browser.navigate(&stage.origin());
    browser.until("document.getElementById('graph')?.textContent.includes('Deadlock of 2 tasks')");

    // Without scripts the page never updates, so the deadlock must exist before it loads.
    let off = serde_json::json!({ "value": true });
    browser.call("Emulation.setScriptExecutionDisabled", &off);
    browser.navigate(&stage.origin());
    browser.until("!['live', undefined].includes(document.getElementById('live')?.textContent)");
    browser.until("document.getElementById('graph')?.textContent.includes('Deadlock of 2 tasks')");
    browser.until("document.getElementById('status').textContent.includes('node2')");

    let on = serde_json::json!({ "value": false });
    browser.call("Emulation.setScriptExecutionDisabled", &on);
    browser.navigate(&stage.origin());
    browser.until("document.getElementById('live')?.textContent === 'live'");
    for wait in waits {
        wait.abort();
    }
    let server = stage.server.take().expect("the server runs");
    stage.runtime.block_on(server.stop());
    browser.until("document.getElementById('live').className === 'lost'");
}

#[test]
fn page_is_not_live_while_its_server_is_frozen() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let (page, state) = (free_address().to_string(), tempfile::tempdir().unwrap());
    let mut command = server(Leases::LONG, Command::new);
    command.args(["--listen", "127.0.0.1:0", "--http-listen", &page]);
    let server = Process::start(command.env("XDG_STATE_HOME", state.path()));
    until("the page is served", || TcpStream::connect(&page).is_ok());
    browser.navigate(&format!("http://{page}/"));
    let is_live = "document.getElementById('live')?.textContent === 'live'";
    browser.until(is_live);
    server.signal(Signal::STOP);
    browser.until("document.getElementById('live').className === 'lost'");
    server.signal(Signal::CONT);
    browser.until(is_live);
}

#[tokio::test]
async fn page_names_an_isolated_server_and_a_failed_session_and_hides_idle_locks() {
    within(PATIENCE * 2, "the test", check_failures()).await;
}

async fn check_failures() {
    let servers = Servers::new(3, &["--allow-faults", "--http-listen", "127.0.0.1:0"]).await;
    let mut held = Vec::new();
    for (name, mode) in [
        ("bystander", Mode::Nl),
        ("holder", Mode::Ex),
        ("waiter", Mode::Ex),
    ] {
        let client = connect(&servers.endpoints(), name).await;
        let lockspace = client.lockspace("jobs").await.unwrap();
        held.push(tokio::spawn(async move {
            let _held = (lockspace.lock("r", mode).await, client);
            std::future::pending::<()>().await;
        }));
        while !servers.get(1, "/graph.json").await.contains(name) {}
    }
    let page = servers.get(1, "/").await;
    let contended = page
        .split("Contended resources")
        .nth(1)
        .and_then(|it| it.split("</table>").next());
    assert!(
        contended.is_some_and(|it| it.contains("waiter") && !it.contains("bystander")),
        "{page}"
    );

    servers.bury("holder").await;
    while !servers
        .get(2, "/")
        .await
        .contains("locks released; it has not joined again")
    {}
    for link in ["1,2", "1,3"] {
        servers.fault(2, &["partition", link], true).await;
    }
    let page = servers.get(1, "/").await;
    assert_contains(&page, &["server 1 cannot reach a majority"]);
    assert!(
        !servers
            .get(2, "/")
            .await
            .contains("cannot reach a majority")
    );
}

#[test]
fn no_http_path_reveals_a_fencing_token() {
    let stage = Stage::new(["node1", "node2"]);
    let held = stage
        .runtime
        .block_on(stage.lockspaces[0].lock("r", Mode::Ex));
    let token = held
        .as_ref()
        .expect("the lock is free")
        .token()
        .0
        .to_string();
    let at = stage.server.as_ref().and_then(|server| server.http_addr());
    let at = at.expect("a page").to_string();
    let get = |path| net::get(&at, path).unwrap();
    let history = "/history?lockspace=jobs&name=r";
    assert!(get(history).contains("granted"));
    for path in [
        "/",
        history,
        "/graph.json",
        "/graph.svg",
        "/status.json",
        "/metrics",
    ] {
        let reply = get(path);
        assert!(!reply.contains(&token), "{path}: {reply}");
    }
}

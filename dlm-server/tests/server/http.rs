//! Tests of the lock server's HTTP port: the status page, the JSON and metrics endpoints, refused requests and
//! server-sent events.

use std::net::SocketAddr;

use dlm_core::{Mode, Status};
use dlm_server::embedded::{Server, Settings};
use glockwork_testing::net::free_addresses;
use glockwork_testing::output::assert_contains;
use glockwork_testing::{metrics, server_settings};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::raw::{ANY_PORT, PATIENCE, Raw, Received, deadlock};

pub(crate) async fn serve_with_page() -> (Server, SocketAddr) {
    let settings = Settings {
        http_listen: Some(ANY_PORT),
        ..server_settings!()
    };
    let server = Server::start_with(&settings).await.unwrap();
    let at = server.http_addr().expect("an HTTP port");
    (server, at)
}

/// Sends a raw HTTP request and returns the whole response.
async fn raw_request(at: SocketAddr, request: &str) -> String {
    let asking = async {
        let mut stream = TcpStream::connect(at).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await?;
        Ok::<_, std::io::Error>(reply)
    };
    timeout(PATIENCE, asking).await.expect("in time").unwrap()
}

pub(crate) async fn get(at: SocketAddr, path: &str) -> String {
    raw_request(at, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await
}

fn body(reply: &str) -> &str {
    reply.split_once("\r\n\r\n").expect("a head and a body").1
}

/// Creates two sessions that wait for each other. These test clients do not tell the server which tasks hold locks.
async fn deadlocked(server: &Server) -> [Raw; 2] {
    let mut a = Raw::join(server, "<b>a</b>").await;
    let mut b = Raw::join(server, "b").await;
    deadlock(&mut a, &mut b).await;
    [a, b]
}

#[tokio::test]
async fn each_route_serves_its_content_with_security_headers() {
    let (server, at) = serve_with_page().await;
    for (path, kind, has) in [
        ("/", "text/html", "</html>"),
        ("/page.css", "text/css", "prefers-color-scheme: dark"),
        ("/page.js", "text/javascript", "EventSource"),
        ("/icon.svg", "image/svg+xml", "</svg>"),
        ("/graph.svg", "image/svg+xml", "no deadlock, nobody waits"),
        (
            "/graph.json?lockspace=",
            "application/json",
            "\"cycles\": []",
        ),
        ("/status.json", "application/json", "\"leader\": 1"),
        ("/health", "text/plain", "serving\n"),
        ("/metrics", "openmetrics-text", "# EOF\n"),
    ] {
        let reply = get(at, path).await;
        assert!(reply.starts_with("HTTP/1.1 200 OK"), "{path}: {reply}");
        assert!(
            reply.contains(kind) && body(&reply).contains(has),
            "{reply}"
        );
        for header in [
            "content-security-policy: default-src 'none'; ",
            "x-content-type-options: nosniff",
            "cache-control: no-store",
        ] {
            assert!(reply.contains(header), "{path} lacks {header}: {reply}");
        }
    }
    let head = raw_request(at, "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 200 OK") && body(&head).is_empty());
    server.stop().await;
}

#[tokio::test]
async fn unknown_paths_and_bad_requests_are_refused() {
    let (server, at) = serve_with_page().await;
    for (request, answer, has) in [
        (
            "GET /no HTTP/1.1\r\nHost: a\r\n\r\n",
            "404",
            "the pages are /,",
        ),
        (
            "GET /graph.json?lockspace=none HTTP/1.1\r\nHost: a\r\n\r\n",
            "404",
            "no lockspace \"none\" is open",
        ),
        (
            "GET /graph.svg?lockspace=%ff HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
            "lockspace is not valid UTF-8",
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n",
            "405",
            "only GET and HEAD",
        ),
        ("nonsense\r\n\r\n", "400", ""),
    ] {
        let reply = raw_request(at, request).await;
        let status = format!("HTTP/1.1 {answer}");
        assert!(reply.starts_with(&status), "{request}: {reply}");
        assert!(body(&reply).contains(has), "{request}: {reply}");
    }
    let long = "a".repeat(1 << 20);
    let request = format!("GET /{long} HTTP/1.1\r\nHost: a\r\n\r\n");
    let mut stream = TcpStream::connect(at).await.unwrap();
    // The server may refuse the request before it is fully sent.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut reply = Vec::new();
    let _ = timeout(PATIENCE, stream.read_to_end(&mut reply)).await;
    assert!(!reply.starts_with(b"HTTP/1.1 200"));
    server.stop().await;
}

#[tokio::test]
async fn the_metrics_port_serves_no_page() {
    let settings = Settings {
        metrics_listen: Some(free_addresses(1)[0]),
        ..server_settings!()
    };
    let at = settings.metrics_listen.expect("given");
    let server = Server::start_with(&settings).await.unwrap();
    assert_eq!(server.http_addr(), None);
    let text = get(at, "/metrics").await;
    assert_contains(&text, &["\nglockwork_slots{phase=\"serving\"} "]);
    for path in ["/", "/graph.json", "/events", "/health"] {
        let reply = get(at, path).await;
        assert!(reply.starts_with("HTTP/1.1 404"), "{path}: {reply}");
    }
    server.stop().await;
}

#[tokio::test]
async fn the_history_page_shows_a_resources_events() {
    let (server, at) = serve_with_page().await;
    let sessions = deadlocked(&server).await;
    let page = get(at, "/").await;
    let link = "href=\"history?lockspace=test&amp;name=left\"";
    assert!(body(&page).contains(link), "{page}");
    let path = "/history?lockspace=test&name=left";
    let whole = get(at, path).await;
    assert!(body(&whole).contains("</html>"), "{whole}");
    let part = get(at, &format!("{path}&part")).await;
    let part = body(&part);
    assert!(
        !part.contains("</html>") && whole.contains("history at server"),
        "{part}"
    );
    assert_contains(part, &["granted", "waits", "callback"]);
    let none = get(at, "/history?lockspace=none&name=left&part").await;
    assert!(body(&none).contains("no lockspace"), "{none}");
    let long = format!("/history?name={}", "a".repeat(65));
    let long = get(at, &long).await;
    assert!(long.starts_with("HTTP/1.1 400"), "{long}");
    drop(sessions);
    server.stop().await;
}

/// A scrape and the table in `docs/monitoring.md` list the same server metrics.
#[tokio::test]
async fn all_metrics_are_documented_and_no_others_are() {
    let (server, at) = serve_with_page().await;
    let served = metrics::served(&get(at, "/metrics").await);
    let of_server =
        |name: &str| name.starts_with("glockwork_") && !name.starts_with("glockwork_node_");
    let mut documented = metrics::documented();
    documented.retain(|name| of_server(name) || name.starts_with("process_"));
    assert_eq!(served, documented);
    for name in &served {
        let is_plain = name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        let has_unit = ["_ms", "_us", "_millis", "_minutes"];
        assert!(
            is_plain && !has_unit.iter().any(|unit| name.ends_with(unit)),
            "{name}"
        );
    }
    server.stop().await;
}

#[tokio::test]
async fn waits_denials_and_callbacks_are_counted() {
    let (server, at) = serve_with_page().await;
    let mut a = Raw::join(&server, "a").await;
    let mut b = Raw::join(&server, "b").await;
    a.hold(1, "r", Mode::Ex).await;
    b.request(1, "r", Mode::Ex).await;
    b.queued(1).await;
    assert_eq!(a.received().await, Received::Blocking(1, Mode::Ex));
    a.release(1).await;
    b.granted(1, Mode::Ex).await;
    assert!(!a.could_get("r", Mode::Pr).await);
    let text = get(at, "/metrics").await;
    for line in [
        "glockwork_grant_wait_seconds_count 1",
        "glockwork_blocking_callbacks_total 1",
        "glockwork_denials_total{reason=\"try\"} 1",
    ] {
        assert!(text.contains(&format!("\n{line}\n")), "{line}: {text}");
    }
    server.stop().await;
}

#[tokio::test]
async fn a_deadlock_is_shown_with_names_escaped() {
    let (server, at) = serve_with_page().await;
    let sessions = deadlocked(&server).await;
    let page = get(at, "/").await;
    let page = body(&page);
    assert!(page.contains("Deadlock of 2 tasks"), "{page}");
    assert!(page.contains("stroke=\"#b01c1c\""), "{page}");
    assert!(page.contains("&lt;b&gt;a&lt;/b&gt;") && !page.contains("<b>a</b>"));
    let graph = get(at, "/graph.json").await;
    let graph: Value = serde_json::from_str(body(&graph)).unwrap();
    assert_eq!(graph["cycles"].as_array().unwrap().len(), 1, "{graph}");
    drop(sessions);
    server.stop().await;
}

/// A subscriber to `/events`.
struct Listener(Lines<BufReader<TcpStream>>);

impl Listener {
    async fn new(at: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(at).await.unwrap();
        let request = b"GET /events HTTP/1.1\r\nHost: a\r\n\r\n";
        stream.write_all(request).await.unwrap();
        Self(BufReader::new(stream).lines())
    }

    /// Reads until a line contains `has`. The chunk-length lines in between do no harm.
    async fn until(&mut self, has: &str) -> String {
        let reading = async {
            loop {
                let line = self.0.next_line().await.unwrap();
                let line = line.unwrap_or_else(|| panic!("no line has {has}"));
                if line.contains(has) {
                    return line;
                }
            }
        };
        timeout(PATIENCE, reading).await.expect("the line in time")
    }
}

#[tokio::test]
async fn listeners_receive_changes() {
    let (server, at) = serve_with_page().await;
    let mut listener = Listener::new(at).await;
    listener.until("text/event-stream").await;
    listener.until("event: status").await;
    listener.until("No deadlock; 0 waits").await;
    let [mut a, mut b] = deadlocked(&server).await;
    listener.until("Deadlock of 2 tasks").await;
    let mut late = Listener::new(at).await;
    late.until("Deadlock of 2 tasks").await;
    b.unlock(1).await;
    while a.received().await != Received::Done(2, Status::Granted, Some(Mode::Ex)) {}
    listener.until("No deadlock; 1 wait").await;
    server.stop().await;
}

#[tokio::test]
async fn a_newly_opened_page_shows_the_last_50_lock_events() {
    let (server, at) = serve_with_page().await;
    let mut session = Raw::join(&server, "a").await;
    for lock in 1..=500 {
        session.hold(lock, &format!("r{lock}"), Mode::Ex).await;
    }
    // Nothing waits, so only an event can name a resource.
    let page = get(at, "/").await;
    let shown = (1..=500).filter(|lock| page.contains(&format!("name=r{lock}\"")));
    assert!(shown.eq(451..=500), "{page}");
    Listener::new(at).await.until("name=r500").await;
    server.stop().await;
}

#[tokio::test]
async fn a_listener_over_the_limit_is_refused() {
    let (server, at) = serve_with_page().await;
    let mut listeners = Vec::new();
    for _ in 0..32 {
        let mut listener = Listener::new(at).await;
        listener.until("HTTP/1.1 200").await;
        listeners.push(listener);
    }
    let refused = get(at, "/events").await;
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
    assert!(refused.contains("32 pages are open already"), "{refused}");
    let text = get(at, "/metrics").await;
    assert!(text.contains("\nglockwork_http_listeners 32\n"), "{text}");
    server.stop().await;
    // The event streams end with the server.
    let mut rest = String::new();
    let mut last = listeners.pop().expect("a listener").0.into_inner();
    let reading = timeout(PATIENCE, last.read_to_string(&mut rest));
    reading.await.expect("the stream ends").ok();
}

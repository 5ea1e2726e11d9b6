//! The HTTP routes of the lock server's status page and metrics, their handlers, and the headers of every response.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use dlm_core::visible;
use glockwork_net::metrics::negotiate;
use glockwork_net::user::UntrustedUser;
use glockwork_proto::convert;
use glockwork_views::events::History;
use glockwork_views::graph::{Object, json, svg};
use glockwork_views::names::names_in;
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, HeaderName,
    HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::Service;

use super::data::PageError;
use super::live::{Connection, LISTENERS_MAX};
use super::tables::paragraph;
use super::{Site, Whole, history, page};
use crate::error::LookError;
use crate::inspect::Look;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml; charset=utf-8";
const JSON: &str = "application/json";
const EVENT_STREAM: &str = "text/event-stream";

/// The security headers. The page loads from this server only, so a script injected through a lock's or session's name
/// would not run. No other site may frame the page or read what it loads.
const HEADERS: [(HeaderName, &str); 6] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    (CACHE_CONTROL, "no-store"),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
];

/// The paths that an untrusted local user may read. Prometheus and health checks run as users of their own.
const PUBLIC_PATHS: [&str; 2] = ["/metrics", "/health"];

type SiteState<L> = State<Arc<Whole<L>>>;
type Reply = Result<Response, PageError>;

pub(super) fn router<L: Look>(site: Site<L>) -> Router {
    let file = |kind, text: &'static str| get(move || ready(content(kind, text)));
    let not_found = |hint: &'static str| move || ready(line(StatusCode::NOT_FOUND, hint));
    let paths = "the pages are /, /history, /graph.svg, /graph.json, /status.json, /events, /health and /metrics";
    let pages = match &site {
        Site::Metrics(_) => Router::new().fallback(not_found("the metrics are at /metrics")),
        Site::Whole(whole) => Router::new()
            .route("/", get(index::<L>))
            .route("/history", get(resource_history::<L>))
            .route("/page.css", file(CSS, include_str!("page.css")))
            .route("/page.js", file(SCRIPT, include_str!("page.js")))
            .route("/icon.svg", file(SVG, include_str!("icon.svg")))
            .route("/graph.svg", get(graph_svg::<L>))
            .route("/graph.json", get(graph_json::<L>))
            .route("/status.json", get(status::<L>))
            .route("/health", get(health::<L>))
            .route("/events", get(events::<L>))
            .fallback(not_found(paths))
            .with_state(Arc::clone(whole)),
    };
    let metrics = move |headers: HeaderMap| {
        let accept = headers.get(ACCEPT).map(HeaderValue::as_bytes);
        let (kind, text) = negotiate(accept, site.metrics().text());
        ready(content(kind, text))
    };
    pages.route("/metrics", get(metrics))
}

/// Routes a request and adds [`HEADERS`]. Refuses other methods than GET and HEAD on every path, known or not.
pub(super) async fn respond(
    mut router: Router,
    request: Request<Incoming>,
    untrusted_user: Option<UntrustedUser>,
) -> Result<Response, Infallible> {
    let is_public = PUBLIC_PATHS.contains(&request.uri().path());
    let mut response = if let Some(user) = untrusted_user.filter(|_| !is_public) {
        let text = format!(
            "{user} may read only /metrics and /health; connect as root or as the lock server's user"
        );
        line(StatusCode::FORBIDDEN, &text)
    } else if matches!(*request.method(), Method::GET | Method::HEAD) {
        router.call(request).await?
    } else {
        let refusal = line(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD");
        ([(ALLOW, "GET, HEAD")], refusal).into_response()
    };
    let headers = HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    Ok(response)
}

async fn index<L: Look>(site: SiteState<L>) -> Response {
    content(HTML, page::whole(&site.data, "").await)
}

async fn resource_history<L: Look>(site: SiteState<L>, uri: Uri) -> Reply {
    let query = Query::of(&uri);
    let (lockspace, text) = (query.text("lockspace")?, query.bytes("name"));
    let name = convert::resource_name(&text).map_err(LookError::from)?;
    let mut object = Object { lockspace, name };
    let has_locks = |found: &Result<History, _>| {
        found
            .iter()
            .flat_map(|it| &it.events)
            .any(|it| !it.kind.is_of_slot())
    };
    let exact = site.data.history(&object).await;
    let (is_exact, mut html) = (exact.is_err() || has_locks(&exact), String::new());
    let exact = history::of_resource(&object, exact);
    for name in names_in(&object.lockspace, &text)
        .into_iter()
        .filter(|_| !is_exact)
    {
        object.name = name;
        let found = site.data.history(&object).await;
        if found.is_err() || has_locks(&found) {
            html += &history::of_resource(&object, found);
        }
    }
    if html.is_empty() {
        html = exact;
    }
    if !is_exact && text.starts_with(b"/") {
        html += &paragraph(
            "trouble",
            "this page cannot resolve paths; give the file's inode number, as shown by ls -i",
        );
    }
    if !query.has("part") {
        html = page::whole(&site.data, &html).await;
    }
    Ok(content(HTML, html))
}

async fn graph_svg<L: Look>(site: SiteState<L>, uri: Uri) -> Reply {
    let (graph, _) = site.data.graph(Query::of(&uri).text("lockspace")?).await?;
    Ok(content(SVG, site.data.draw(|| svg::render(&graph)).await))
}

async fn graph_json<L: Look>(site: SiteState<L>, uri: Uri) -> Reply {
    let (graph, left_out) = site.data.graph(Query::of(&uri).text("lockspace")?).await?;
    let text = site.data.draw(|| json::render_part(&graph, left_out)).await;
    Ok(content(JSON, visible(&text).into_owned()))
}

async fn status<L: Look>(site: SiteState<L>) -> Reply {
    let text = serde_json::to_string_pretty(&site.data.status().await?.0);
    let text = text.expect("numbers and strings are always JSON") + "\n";
    Ok(content(JSON, visible(&text).into_owned()))
}

async fn health<L: Look>(site: SiteState<L>) -> Reply {
    if !site.data.health().await? {
        return Err(PageError::NoLease);
    }
    Ok(line(StatusCode::OK, "serving"))
}

async fn events<L: Look>(
    site: SiteState<L>,
    method: Method,
    connection: Extension<Arc<Connection>>,
) -> Response {
    // A HEAD request gets a closed queue, and does not count against the limit on listeners.
    let queue = match method {
        Method::HEAD => Some(tokio::sync::mpsc::channel(1).1),
        _ => site.live.listen(&connection),
    };
    let Some(queue) = queue else {
        let text = format!(
            "{LISTENERS_MAX} pages are open already; close one of them, or use the pages without /events"
        );
        return line(StatusCode::SERVICE_UNAVAILABLE, &text);
    };
    let stream = ReceiverStream::new(queue).map(Ok::<_, Infallible>);
    content(EVENT_STREAM, Body::from_stream(stream))
}

fn content(kind: &'static str, body: impl Into<Body>) -> Response {
    ([(CONTENT_TYPE, kind)], body.into()).into_response()
}

fn line(status: StatusCode, text: &str) -> Response {
    (status, format!("{}\n", visible(text))).into_response()
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        line(self.status(), &self.to_string())
    }
}

/// A query string. axum's extractor yields only UTF-8, but a resource's name may be any bytes.
struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    fn of(uri: &'a Uri) -> Self {
        Self(uri.query().unwrap_or_default())
    }

    /// Decodes a value, which is empty if the key is absent.
    fn bytes(&self, name: &str) -> Vec<u8> {
        let pairs = self.0.split('&').filter_map(|pair| pair.split_once('='));
        let mut values = pairs.filter(|(key, _)| *key == name);
        let Some((_, value)) = values.next() else {
            return Vec::new();
        };
        // HTML forms encode a space as a plus sign.
        percent_decode_str(&value.replace('+', " ")).collect()
    }

    /// Returns whether the key is present, with or without a value.
    fn has(&self, name: &str) -> bool {
        let mut pairs = self.0.split('&');
        pairs.any(|pair| pair.split('=').next() == Some(name))
    }

    /// Decodes a value that must be UTF-8.
    fn text(&self, name: &'static str) -> Result<String, PageError> {
        String::from_utf8(self.bytes(name)).map_err(|_| PageError::NotText(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded() {
        let query = Query("lockspace=a%20b+c&name=%ff%00&other");
        assert_eq!(query.text("lockspace").unwrap(), "a b c");
        assert_eq!(query.bytes("name"), b"\xff\0");
        assert!(query.text("name").is_err());
        assert_eq!(query.text("other").unwrap(), "");
        assert!(query.has("other") && query.has("name") && !query.has("none"));
        assert_eq!(query.text("none").unwrap(), "");
    }
}

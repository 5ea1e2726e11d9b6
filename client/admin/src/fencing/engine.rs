//! A client for the part of Docker's socket API that finds, kills and starts containers.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dlm_locks::error::innermost;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use prost_types::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::time::timeout;

/// The time limit for each request.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// The size limit for a response. A container's description takes about 10 KB.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Why a request to the container engine failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The connection failed.
    #[error("cannot reach the container engine at {}: {why}; name its socket with --engine", socket.display())]
    Unreachable {
        /// The path of the engine's socket.
        socket: PathBuf,
        /// The transport's error message.
        why: String,
    },
    /// The request timed out.
    #[error("the container engine at {} does not respond", socket.display())]
    Late {
        /// The path of the engine's socket.
        socket: PathBuf,
    },
    /// The engine returned an error.
    #[error("the container engine failed to {what}: {why}")]
    Refused {
        /// The requested action.
        what: &'static str,
        /// The engine's error message.
        why: String,
    },
    /// The response is malformed.
    #[error(
        "cannot decode the container engine's response: {why}; does it use another API version?"
    )]
    Answer {
        /// The decoding error.
        why: String,
    },
}

/// A container engine at a Unix socket. Requests are rare, so each opens its own connection.
#[derive(Clone, Debug)]
pub struct Engine {
    socket: PathBuf,
}

/// A snapshot of a container's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// The id that the engine assigned.
    pub id: String,
    /// The human-readable name.
    pub name: String,
    /// Whether the container has a process, even a paused one.
    pub runs: bool,
    /// When that process started, if the engine reports it.
    pub started: Option<SystemTime>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedContainer {
    id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedContainer {
    id: String,
    name: String,
    state: State,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct State {
    running: bool,
    restarting: bool,
    pid: u64,
    started_at: String,
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

impl Engine {
    /// Creates a client for the engine at `socket`, without connecting.
    #[must_use]
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self {
            socket: socket.into(),
        }
    }

    /// Returns the path of the engine's socket.
    #[must_use]
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Checks that the engine responds.
    ///
    /// # Errors
    /// [`EngineError`], as for all other requests.
    pub async fn ping(&self) -> Result<(), EngineError> {
        let response = self.send(Method::GET, "/_ping").await?;
        response
            .expect("respond to a ping", &[StatusCode::OK])
            .map(drop)
    }

    /// Lists the containers with these labels, running or not.
    pub async fn containers(&self, labels: &[(&str, &str)]) -> Result<Vec<Container>, EngineError> {
        let labels: Vec<String> = labels
            .iter()
            .map(|(key, is)| format!("{key}={is}"))
            .collect();
        let filters = serde_json::json!({ "label": labels }).to_string();
        let filters =
            percent_encoding::utf8_percent_encode(&filters, percent_encoding::NON_ALPHANUMERIC);
        let path = format!("/containers/json?all=true&filters={filters}");
        let response = self.send(Method::GET, &path).await?;
        let listed: Vec<ListedContainer> = response
            .expect("list containers", &[StatusCode::OK])?
            .json()?;
        let mut containers = Vec::new();
        for ListedContainer { id } in listed {
            // A container that was removed meanwhile cannot write.
            containers.extend(self.container(&id).await?);
        }
        Ok(containers)
    }

    /// Inspects a container. Returns `None` if it does not exist.
    pub async fn container(&self, id: &str) -> Result<Option<Container>, EngineError> {
        let response = self
            .send(Method::GET, &format!("/containers/{id}/json"))
            .await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let InspectedContainer { id, name, state }: InspectedContainer = response
            .expect("describe a container", &[StatusCode::OK])?
            .json()?;
        Ok(Some(Container {
            id,
            name: name.trim_start_matches('/').to_owned(),
            // The engine reports a restarting container as running, although it has no process.
            runs: state.pid > 0 || (state.running && !state.restarting),
            started: parse_timestamp(&state.started_at),
        }))
    }

    /// Kills all processes of a container, stopped ones too; its restart policy does not apply then. It may take a
    /// moment until they are gone.
    pub async fn kill(&self, id: &str) -> Result<(), EngineError> {
        let path = format!("/containers/{id}/kill?signal=SIGKILL");
        let response = self.send(Method::POST, &path).await?;
        // A missing or stopped container is no error: the caller checks the state afterwards.
        let accepted = [
            StatusCode::NO_CONTENT,
            StatusCode::NOT_FOUND,
            StatusCode::CONFLICT,
        ];
        response.expect("kill a container", &accepted).map(drop)
    }

    /// Starts a stopped container.
    pub async fn start(&self, id: &str) -> Result<(), EngineError> {
        let response = self
            .send(Method::POST, &format!("/containers/{id}/start"))
            .await?;
        let accepted = [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED];
        response.expect("start a container", &accepted).map(drop)
    }

    async fn send(&self, method: Method, path: &str) -> Result<EngineResponse, EngineError> {
        let asking = timeout(ANSWER_MAX, self.try_send(method, path));
        let late = || EngineError::Late {
            socket: self.socket.clone(),
        };
        asking.await.map_err(|_| late())?
    }

    async fn try_send(&self, method: Method, path: &str) -> Result<EngineResponse, EngineError> {
        let unreachable = |why: String| EngineError::Unreachable {
            socket: self.socket.clone(),
            why,
        };
        let socket = UnixStream::connect(&self.socket).await;
        let socket = socket.map_err(|error| unreachable(error.to_string()))?;
        let connected = http1::handshake(TokioIo::new(socket)).await;
        let (mut sender, connection) = connected.map_err(|error| unreachable(innermost(&error)))?;
        // The task ends when the sender is dropped.
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path);
        let request = request.header(HOST, "engine").body(Empty::<Bytes>::new());
        let request = request.map_err(|error| unreachable(error.to_string()))?;
        let reply = sender.send_request(request).await;
        let reply = reply.map_err(|error| unreachable(innermost(&error)))?;
        let status = reply.status();
        let body = Limited::new(reply.into_body(), ANSWER_BYTES_MAX)
            .collect()
            .await;
        let body = body.map_err(|error| EngineError::Answer {
            why: error.to_string(),
        })?;
        let body = body.to_bytes();
        Ok(EngineResponse { status, body })
    }
}

/// A response from the engine.
struct EngineResponse {
    status: StatusCode,
    body: Bytes,
}

impl EngineResponse {
    fn expect(self, what: &'static str, accepted: &[StatusCode]) -> Result<Self, EngineError> {
        if accepted.contains(&self.status) {
            return Ok(self);
        }
        let error_body = serde_json::from_slice(&self.body);
        let why = error_body.map_or_else(
            |_| format!("it returned {}", self.status),
            |ErrorBody { message }| message,
        );
        Err(EngineError::Refused { what, why })
    }

    fn json<T: DeserializeOwned>(&self) -> Result<T, EngineError> {
        serde_json::from_slice(&self.body).map_err(|error| EngineError::Answer {
            why: error.to_string(),
        })
    }
}

/// Parses `2026-12-01T04:09:00.123456789Z`. Returns `None` for malformed text and for the engine's value for "never".
fn parse_timestamp(text: &str) -> Option<SystemTime> {
    let at: Timestamp = text.parse().ok()?;
    let at = SystemTime::try_from(at).ok()?;
    (at > SystemTime::UNIX_EPOCH).then_some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_timestamps_are_parsed() {
        let at = SystemTime::UNIX_EPOCH + Duration::new(1_796_098_140, 123_456_789);
        assert_eq!(parse_timestamp("2026-12-01T04:09:00.123456789Z"), Some(at));
        assert_eq!(
            parse_timestamp("2026-12-01T05:09:00.123456789+01:00"),
            Some(at)
        );
        for none in ["0001-01-01T00:00:00Z", "", "yesterday"] {
            assert_eq!(parse_timestamp(none), None, "{none}");
        }
    }
}

//! Tests of `dlm fence agent` (the fencer, which fences a node by killing its container) and of its client `dlm fence
//! call`, against a mock container engine. Also tests `dlm health`.

use std::time::Duration;

use glockwork_testing::output::{failed, succeeded, text};
use glockwork_testing::wait;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::engine::{Container, FakeEngine, RunState};
use super::fixture::{dlm, run, spawn};
use crate::{eventually, serve};

const HOUR: Duration = Duration::from_secs(3600);
/// The variables that a server passes to its fence command: the cluster's id, the session's age and its remaining
/// lease. These describe a session that is a minute old, and whose lease has expired.
const EXPIRED: [(&str, &str); 3] = [
    ("GLOCKWORK_CLUSTER_ID", "000000000000000000000000000000a1"),
    ("GLOCKWORK_AGE_MS", "60000"),
    ("GLOCKWORK_LEASE_LEFT_MS", "0"),
];

/// A running container fencer and its address.
struct Fencer {
    address: String,
    _child: Child,
}

impl Fencer {
    async fn start(engine: &FakeEngine, options: &[&str]) -> Self {
        let socket = engine.socket();
        let fixed = ["fence", "agent", "--listen", "127.0.0.1:0", "--engine"];
        let arguments = [&fixed[..], &[socket.to_str().unwrap()], options].concat();
        let mut child = spawn("127.0.0.1:1", &arguments);
        let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
        let first = said.next_line().await.unwrap().unwrap();
        let address = first.rsplit(' ').next().unwrap().to_owned();
        assert!(address.starts_with("127.0.0.1:"), "{first}");
        tokio::spawn(async move { while let Ok(Some(_)) = said.next_line().await {} });
        Self {
            address,
            _child: child,
        }
    }

    fn call(&self, session: &str, name: &str, environment: &[(&str, &str)]) -> Command {
        let arguments = ["fence", "call", &self.address, session, name];
        let mut command = dlm("127.0.0.1:1", &arguments);
        command.envs(environment.iter().copied());
        command
    }

    /// Runs `dlm fence call`, asserts that it succeeds, and returns its output.
    async fn fences(&self, session: &str, name: &str, environment: &[(&str, &str)]) -> String {
        let mut call = self.call(session, name, environment);
        succeeded(&call.output().await.unwrap())
    }

    /// Runs `dlm fence call`, asserts that it fails, and returns its one-line error.
    async fn refuses(&self, session: &str, name: &str, environment: &[(&str, &str)]) -> String {
        let mut call = self.call(session, name, environment);
        failed(&call.output().await.unwrap(), 1)
    }
}

#[tokio::test]
async fn a_node_is_killed_once_and_started_again() {
    let engine = FakeEngine::start([Container::up("node1", HOUR), Container::up("node2", HOUR)]);
    let fencer = Fencer::start(&engine, &[]).await;
    let said = fencer.fences("7", "node1", &EXPIRED).await;
    assert_eq!(said, "node1 is fenced: one-node1 was killed.\n");
    eventually("node1 is started again", || engine.of("node1").starts == 1).await;
    // Another leader runs the command again, and an older session's fence comes late.
    for session in ["7", "6"] {
        let said = fencer.fences(session, "node1", &EXPIRED).await;
        assert_eq!(said, "node1 is fenced: it was fenced earlier.\n");
    }
    assert_eq!((engine.of("node1").kills, engine.of("node2").kills), (1, 0));
    // A later session of the node needs its own fence, and so does a session of another cluster.
    let young = [EXPIRED[0], ("GLOCKWORK_AGE_MS", "0"), EXPIRED[2]];
    let said = fencer.fences("8", "node1", &young).await;
    assert_eq!(said, "node1 is fenced: one-node1 was killed.\n");
    let others = [("GLOCKWORK_CLUSTER_ID", "ffffffffffffffffffffffffffffffff")];
    fencer.fences("1", "node2", &others).await;
    assert_eq!((engine.of("node1").kills, engine.of("node2").kills), (2, 1));
}

#[tokio::test]
async fn container_that_started_after_the_session_joined_is_not_killed() {
    let engine = FakeEngine::start([Container::up("node1", Duration::from_secs(30))]);
    let fencer = Fencer::start(&engine, &[]).await;
    let said = fencer.fences("7", "node1", &EXPIRED).await;
    assert_eq!(
        said,
        "node1 is fenced: one-node1 was started after the session had joined.\n"
    );
    assert_eq!(engine.kills_and_starts("node1"), (0, 0));
    // If the session's age is unknown, the fencer assumes that the session runs in the container.
    fencer.fences("7", "node1", &[]).await;
    assert_eq!(engine.of("node1").kills, 1);
}

#[tokio::test]
async fn fencer_does_not_restart_a_container_that_was_down_or_if_the_action_is_off() {
    for state in [RunState::Down, RunState::Restarting] {
        let down = Container {
            state,
            ..Container::up("node1", HOUR)
        };
        let engine = FakeEngine::start([down]);
        let fencer = Fencer::start(&engine, &[]).await;
        let said = fencer.fences("7", "node1", &EXPIRED).await;
        assert_eq!(said, "node1 is fenced: one-node1 is not running.\n");
        assert_eq!(engine.kills_and_starts("node1"), (0, 0));
    }
    let engine = FakeEngine::start([Container::up("node1", HOUR)]);
    let fencer = Fencer::start(&engine, &["--action", "off"]).await;
    fencer.fences("7", "node1", &EXPIRED).await;
    // The fencer handles calls one at a time, so the first one has finished when this one returns.
    fencer.fences("7", "node1", &EXPIRED).await;
    assert_eq!(engine.kills_and_starts("node1"), (1, 0));
}

#[tokio::test]
async fn without_a_container_the_fencer_waits_for_lease_expiry_or_refuses() {
    let elsewhere = Container {
        cluster: "two",
        ..Container::up("node1", HOUR)
    };
    let engine = FakeEngine::start([elsewhere]);
    let fencer = Fencer::start(&engine, &["--cluster", "one"]).await;
    let left = [("GLOCKWORK_LEASE_LEFT_MS", "300")];
    let before = std::time::Instant::now();
    let said = fencer.fences("7", "node1", &left).await;
    assert_eq!(
        said,
        "node1 is fenced: it has no container, and its lease has expired.\n"
    );
    assert!(before.elapsed() >= Duration::from_millis(300));
    let writer = [EXPIRED[0], ("GLOCKWORK_MAY_WRITE", "yes")];
    let said = fencer.refuses("7", "node1", &writer).await;
    assert!(said.contains("dlm fence confirm"), "{said}");
    let reader = [EXPIRED[0], ("GLOCKWORK_MAY_WRITE", "no")];
    fencer.fences("7", "node1", &reader).await;
    let strict = Fencer::start(&engine, &["--cluster", "one", "--others", "refuse"]).await;
    let said = strict.refuses("7", "node1", &EXPIRED).await;
    assert!(said.contains("io.glockwork.node=node1"), "{said}");
    assert_eq!(engine.of("node1").kills, 0);
}

#[tokio::test]
async fn failed_fence_gives_the_cause_and_an_abandoned_fence_completes() {
    let broken = Container {
        kill_fails: true,
        ..Container::up("node1", HOUR)
    };
    let slow = Container {
        kill_takes: Duration::from_secs(1),
        ..Container::up("node2", HOUR)
    };
    let engine = FakeEngine::start([broken, slow]);
    let fencer = Fencer::start(&engine, &[]).await;
    let said = fencer.refuses("7", "node1", &EXPIRED).await;
    assert!(said.contains("the host is on fire"), "{said}");
    let mut hasty = fencer.call("8", "node2", &EXPIRED);
    let output = hasty.args(["--timeout", "200ms"]).output().await.unwrap();
    assert_eq!(output.status.code(), Some(1));
    eventually("node2 is started again", || engine.of("node2").starts == 1).await;
    engine.stop();
    let said = fencer.refuses("9", "node2", &EXPIRED).await;
    assert!(said.contains("engine.sock"), "{said}");
    let gone = ["fence", "call", "127.0.0.1:1", "7", "node1"];
    let said = run("127.0.0.1:1", &gone).await;
    assert_eq!(said.status.code(), Some(1));
}

#[tokio::test]
async fn fencer_is_healthy_only_while_its_engine_answers() {
    let engine = FakeEngine::start([]);
    let fencer = Fencer::start(&engine, &[]).await;
    assert_eq!(
        services(&fencer.address).await,
        ["glockwork.v1.Fence", "grpc.health.v1.Health"]
    );
    let ask = async || {
        run("127.0.0.1:1", &["health", &fencer.address])
            .await
            .status
            .code()
    };
    for (code, stops_engine) in [(0, true), (1, false)] {
        wait::eventually("the health changes", async || ask().await == Some(code)).await;
        if stops_engine {
            engine.stop();
        }
    }
    let open = ["fence", "agent", "--listen", "0.0.0.0:0"];
    let output = run("127.0.0.1:1", &open).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("--insecure"));
}

/// Returns the services that gRPC reflection lists, without reflection itself.
async fn services(address: &str) -> Vec<String> {
    let there = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut client = ServerReflectionClient::new(there.connect().await.unwrap());
    let question = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let asked = client
        .server_reflection_info(tokio_stream::once(question))
        .await;
    let reply = asked
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap()
        .unwrap();
    let Some(MessageResponse::ListServicesResponse(list)) = reply.message_response else {
        panic!("{reply:?}");
    };
    let names = list.service.into_iter().map(|service| service.name);
    let mut names: Vec<String> = names.filter(|name| !name.contains("reflection")).collect();
    names.sort();
    names
}

#[tokio::test]
async fn health_shows_whether_a_server_is_serving() {
    let (server, endpoint) = serve().await;
    let ask = async |service: &str| {
        let output = run("127.0.0.1:1", &["health", &endpoint, "--service", service]).await;
        (output.status.code(), text(&output))
    };
    assert_eq!(ask("").await, (Some(0), format!("{endpoint} serves.\n")));
    assert_eq!(ask("glockwork.v1.Link").await.0, Some(0));
    let (code, said) = ask("glockwork.v1.Nothing").await;
    assert!(
        code == Some(1) && said.contains("glockwork.v1.Nothing"),
        "{said}"
    );
    server.stop().await;
    let (code, said) = ask("").await;
    assert!(code == Some(1) && said.contains(&endpoint), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
}

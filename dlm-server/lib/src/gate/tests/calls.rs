//! Tests of the lock server's network fault injection over real gRPC connections: calls through *gates* (the socket
//! wrappers that apply faults), and the service that injects faults and forwards them to the other servers.

use std::sync::Arc;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::Endpoint;
use glockwork_proto::fault_injection::{ActiveFault, Fault, Healing};
use glockwork_proto::wire::fault_client::FaultClient;
use glockwork_proto::wire::fault_server::FaultServer;
use glockwork_proto::{convert, render, wire};
use glockwork_testing::wait::PATIENCE;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::{Channel, Server};

use super::both_ways;
use crate::access::Policy;
use crate::gate::Gates;
use crate::rpc::{FaultService, ServiceContext};
use crate::runtime::Channels;

/// How long to check that nothing arrives. A shorter time could hide a bug, but not cause a false failure.
const SILENCE: Duration = Duration::from_millis(200);

struct Cluster {
    gates: [Gates; 4],
    endpoints: Vec<Endpoint>,
}

impl Cluster {
    /// Starts servers 1 to 3, of which 3 does not allow faults. Server 4 is down.
    async fn start() -> Self {
        let gates = [
            Gates::new(ServerId(1)),
            Gates::new(ServerId(2)),
            Gates::absent(),
            Gates::new(ServerId(4)),
        ];
        let (mut listeners, mut endpoints) = (Vec::new(), Vec::new());
        for _ in 0..4 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            endpoints.push(Endpoint::new(address.to_string()).unwrap());
            listeners.push(listener);
        }
        drop(listeners.pop());
        for (at, listener) in listeners.into_iter().enumerate() {
            let numbered = (1..).map(ServerId).zip(endpoints.iter().cloned());
            let me = ServerId(at as u64 + 1);
            let channels = Channels {
                tls: None,
                gates: gates[at].clone(),
            };
            let context = ServiceContext::new(me, channels, Policy::Everything.into(), None);
            let others = numbered.filter(|(server, _)| *server != me).collect();
            context.others.send_replace(others);
            let service = FaultServer::new(FaultService(Arc::new(context)));
            let incoming = gates[at].incoming(listener, None);
            let router = Server::builder().add_service(service);
            tokio::spawn(router.serve_with_incoming(incoming));
        }
        Self { gates, endpoints }
    }

    async fn operator(&self, of: usize) -> FaultClient<Channel> {
        let at = Channel::from_shared(format!("http://{}", self.endpoints[of])).unwrap();
        FaultClient::new(at.connect().await.unwrap())
    }
}

async fn list(client: &mut FaultClient<Channel>) -> Vec<ActiveFault> {
    let asking = client.list(wire::ListFaultsRequest {});
    let listed = timeout(PATIENCE, asking)
        .await
        .expect("a reply in time")
        .unwrap();
    convert::active_faults(listed.into_inner()).unwrap()
}

#[tokio::test]
async fn a_fault_is_forwarded_and_servers_that_miss_it_are_named() {
    let cluster = Cluster::start().await;
    let mut operator = cluster.operator(0).await;
    let mut cut = both_ways(Fault::Cut, "1", "2");
    cut.here_only = false;
    let said = operator.inject(render::inject_fault(&cut)).await.unwrap();
    let missed = convert::faults_missed(said.into_inner());
    let names: Vec<u64> = missed.iter().map(|missed| missed.server.0).collect();
    assert_eq!(names, [3, 4]);
    assert!(missed[0].why.contains("--allow-faults"), "{missed:?}");
    assert!(missed[1].why.contains("cannot reach it"), "{missed:?}");
    for at in [0, 1] {
        // This works despite the cut, because callers of the fault service are anonymous.
        assert_eq!(list(&mut cluster.operator(at).await).await.len(), 2);
    }
    let said = operator
        .heal(render::heal_faults(&Healing::default()))
        .await;
    let missed = convert::faults_missed(said.unwrap().into_inner());
    assert_eq!(missed.len(), 2);
    for gates in &cluster.gates {
        assert_eq!(gates.list(), []);
    }
}

#[tokio::test]
async fn a_call_blocked_by_a_cut_completes_after_healing() {
    let cluster = Cluster::start().await;
    let gates = &cluster.gates[0];
    let channels = Channels {
        tls: None,
        gates: gates.clone(),
    };
    let connected = channels.connect(ServerId(2), &cluster.endpoints[1]);
    let channel = connected.await.unwrap();
    let mut peer = FaultClient::new(channel);
    assert_eq!(list(&mut peer).await, []);
    gates.inject(both_ways(Fault::Cut, "1", "2")).unwrap();
    let mut call = Box::pin(list(&mut peer));
    assert!(timeout(SILENCE, &mut call).await.is_err());
    gates.heal(Healing::default());
    assert_eq!(call.await, []);
    // A connection that lost bytes ends, and with it the call; the next one gets another connection.
    gates.inject(both_ways(Fault::Drop, "1", "2")).unwrap();
    let mut call = Box::pin(peer.list(wire::ListFaultsRequest {}));
    assert!(timeout(SILENCE, &mut call).await.is_err());
    gates.heal(Healing::default());
    let lost = timeout(PATIENCE, call).await.expect("the call ends");
    assert!(lost.is_err());
    assert_eq!(list(&mut peer).await, []);
}

#[tokio::test]
async fn invalid_or_disallowed_faults_are_refused() {
    let cluster = Cluster::start().await;
    let mut operator = cluster.operator(0).await;
    let mut refused = async |from: &str, to: &str| {
        let mut cut = both_ways(Fault::Cut, from, to);
        cut.here_only = false;
        let asking = operator.inject(render::inject_fault(&cut)).await;
        let status = asking.unwrap_err();
        (status.code(), status.message().to_owned())
    };
    let (code, said) = refused("1", "9").await;
    assert_eq!(code, Code::NotFound);
    assert!(
        said.contains("no server 9") && said.contains("1, 2, 3, 4"),
        "{said}"
    );
    assert_eq!(refused("a", "b").await.0, Code::InvalidArgument);
    assert_eq!(cluster.gates[0].list(), []);
    let mut operator = cluster.operator(2).await;
    let status = operator.list(wire::ListFaultsRequest {}).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("--allow-faults"));
}

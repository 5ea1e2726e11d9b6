//! Tests of cluster inspection over gRPC, with one service for each simulated server.
//!
//! A `World` is a simulated cluster, which advances only when a test runs it. The services run in real time.

#[allow(dead_code, reason = "`dlm-machine`'s tests use the rest")]
#[path = "../../../dlm-machine/src/machine/tests/client.rs"]
mod client;
#[allow(dead_code, reason = "`dlm-machine`'s tests use the rest")]
#[path = "../../../dlm-machine/src/machine/tests/world.rs"]
mod world;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use dlm_core::cluster::{ClusterOptions, Endpoint};
use dlm_core::{LockId, LockspaceOptions, Mode, SessionId, SlotId, Status, Tick};
use glockwork_proto::glocks::{GlocksQuery, GlocksReport};
use glockwork_proto::holders::HoldersReport;
use glockwork_proto::{convert, wire};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::codegen::http::Extensions;
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use wire::inspect_client::InspectClient;
use wire::inspect_server::InspectServer;

use crate::access::{AccessError, Caller, Policy};
use crate::error::LookError;
use crate::inspect::search::break_once;
use crate::inspect::{InspectService, Look, cluster_status, purge};
use crate::machine::{Input, OrderId, Ordered, ServerMachine};
use client::{SPACE, name};
use world::{World, endpoint};

/// Gives a service access to one simulated server's state, in place of a real server's loop.
#[derive(Clone)]
struct SimulatedLook {
    world: Arc<Mutex<World>>,
    server: usize,
    /// Where each server's service listens.
    addrs: Arc<BTreeMap<Endpoint, SocketAddr>>,
}

impl SimulatedLook {
    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().expect("no test has failed")
    }
}

impl Look for SimulatedLook {
    async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&ServerMachine, Tick) -> T + Send + 'static,
    ) -> Result<T, LookError> {
        let world = self.world();
        Ok(look(world.machine(self.server), world.now))
    }

    async fn order(
        &self,
        order: impl FnOnce(OrderId) -> Input + Send + 'static,
    ) -> Result<Ordered, LookError> {
        let mut world = self.world();
        world.input(self.server, order(OrderId(7)));
        Ok(world.ordered.pop().expect("an immediate outcome").1)
    }

    async fn holders(&self, session: SessionId) -> Result<Option<HoldersReport>, LookError> {
        // The second session does not answer.
        Ok((session != SessionId(2)).then(HoldersReport::default))
    }

    async fn glocks(
        &self,
        _: SessionId,
        query: GlocksQuery,
    ) -> Result<Option<GlocksReport>, LookError> {
        // All streams are to the last server.
        Ok((self.server == 2).then_some(GlocksReport {
            query: query.query,
            glocks: Vec::new(),
            more: false,
            caches: Vec::new(),
        }))
    }

    fn caller(&self, extensions: &Extensions) -> Result<Caller, AccessError> {
        Policy::Everything.authorized(extensions)
    }

    fn channel(&self, endpoint: &Endpoint) -> Result<Channel, String> {
        let addr = self.addrs[endpoint];
        let target = tonic::transport::Endpoint::from_shared(format!("http://{addr}"));
        Ok(target.expect("an address").connect_lazy())
    }
}

/// The `Inspect` services of three simulated servers, each on a local port.
struct Services {
    looks: Vec<SimulatedLook>,
    serving: Vec<JoinHandle<()>>,
}

impl Services {
    async fn new(world: World) -> Self {
        let mut listeners = Vec::new();
        let mut addrs = BTreeMap::new();
        for server in 0..3 {
            let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
            let addr = listener.local_addr().expect("an address");
            addrs.insert(endpoint(server), addr);
            listeners.push(listener);
        }
        let (world, addrs) = (Arc::new(Mutex::new(world)), Arc::new(addrs));
        let (mut looks, mut serving) = (Vec::new(), Vec::new());
        for (server, listener) in listeners.into_iter().enumerate() {
            let look = SimulatedLook {
                world: Arc::clone(&world),
                server,
                addrs: Arc::clone(&addrs),
            };
            let service = InspectServer::new(InspectService::new(look.clone()));
            let router = tonic::transport::Server::builder().add_service(service);
            let incoming = TcpIncoming::from(listener);
            serving.push(tokio::spawn(async move {
                // Serve until the test ends.
                let _ = router.serve_with_incoming(incoming).await;
            }));
            looks.push(look);
        }
        Self { looks, serving }
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.looks[0].world()
    }

    async fn client(&self, server: usize) -> InspectClient<Channel> {
        let channel = self.looks[0].channel(&endpoint(server));
        InspectClient::new(channel.expect("a channel"))
    }

    async fn graph(&self, server: usize) -> wire::GraphReply {
        let mut client = self.client(server).await;
        let reply = client.graph(wire::GraphRequest::default()).await;
        reply.expect("a graph").into_inner()
    }

    /// Kills a server and its service.
    fn kill(&mut self, server: usize) {
        self.serving[server].abort();
        self.world().kill(server);
    }
}

fn options() -> ClusterOptions {
    let locks = LockspaceOptions {
        breaks_deadlocks: true,
        ..LockspaceOptions::default()
    };
    ClusterOptions {
        locks,
        ..ClusterOptions::default()
    }
}

/// Returns two resource names whose locks are kept by different servers.
fn two_names(world: &World) -> [String; 2] {
    let of = |text: &String| world.master_of(SlotId::of(SPACE, &name(text)));
    let mut names = (0..).map(|number| format!("r{number}"));
    let first = names.next().expect("a name");
    let second = names.find(|other| of(other) != of(&first));
    [first, second.expect("another server's")]
}

/// Returns a world in which clients 0 and 1 each hold one resource and wait for the other's.
fn deadlocked() -> (World, [String; 2], [dlm_core::OpId; 2]) {
    let mut world = World::with_clients(3, 2, options());
    let names = two_names(&world);
    for (client, own) in names.iter().enumerate() {
        world.hold(client, 1, own, Mode::Ex);
    }
    let waits = [0, 1].map(|client| world.clients[client].lock(2, &names[1 - client], Mode::Ex));
    world.until("the holders get callbacks", |world| {
        (0..2).all(|client| !world.clients[client].blocked.is_empty())
    });
    (world, names, waits)
}

#[tokio::test]
async fn any_server_shows_a_deadlock_that_spans_two_servers() {
    let (world, names, _) = deadlocked();
    let services = Services::new(world).await;
    for server in 0..3 {
        let reply = services.graph(server).await;
        assert_eq!((reply.resources.len(), reply.cycles.len()), (2, 1));
        assert_eq!(reply.silent, ["client1"]);
        assert!(convert::coverage(reply.coverage).unwrap().is_whole());
    }
    let mut client = services.client(1).await;
    let request = wire::LocksRequest::default();
    let mut pages = client.locks(request).await.unwrap().into_inner();
    let (mut listed, mut coverage) = (Vec::new(), None);
    while let Some(page) = pages.message().await.unwrap() {
        assert!(coverage.is_none(), "only the last page has coverage");
        coverage = page.coverage.clone();
        listed.extend(page.resources);
    }
    let listed: Vec<_> = listed
        .iter()
        .map(|one| {
            (
                convert::resource_name(&one.name).unwrap().to_string(),
                one.locks.len(),
                one.server,
            )
        })
        .collect();
    let masters = names.each_ref().map(|text| {
        let slot = SlotId::of(SPACE, &name(text));
        services.world().master_of(slot) as u64 + 1
    });
    let [first, second] = names;
    assert_eq!(listed, [(first, 2, masters[0]), (second, 2, masters[1])]);
    assert!(convert::coverage(coverage).unwrap().is_whole());

    let status = client.status(wire::StatusRequest::default()).await.unwrap();
    let status = status.into_inner();
    assert_eq!((status.locks, status.waiting, status.resources), (4, 2, 2));
    let locks: Vec<_> = status
        .sessions
        .iter()
        .map(|one| (one.locks, one.streams))
        .collect();
    assert_eq!(locks, [(2, 3), (2, 3)]);
    let spaces = client.lockspaces(wire::LockspacesRequest::default()).await;
    let spaces = convert::lockspaces(spaces.unwrap().into_inner()).unwrap();
    assert_eq!((spaces[0].locks, spaces[0].waiting), (4, 2));
    assert_eq!(spaces[0].sessions.len(), 2);
}

#[tokio::test]
async fn the_leader_breaks_the_deadlock_at_the_master_of_the_victims_slot() {
    let (mut world, _, waits) = deadlocked();
    world.run(200_000);
    let leader = world.leader().expect("a leader");
    let services = Services::new(world).await;
    for (server, look) in services.looks.iter().enumerate() {
        let expected = (server == leader).then_some(1);
        assert_eq!(break_once(look).await, Ok(expected));
    }
    let ended = {
        let mut world = services.world();
        world.run(100_000);
        [0, 1].map(|client| world.clients[client].status(waits[client]))
    };
    // The younger of the two is the victim.
    assert_eq!(ended, [None, Some(Status::Deadlock)]);
    assert!(services.graph(0).await.cycles.is_empty());
    assert_eq!(break_once(&services.looks[leader]).await, Ok(Some(0)));
}

#[tokio::test]
async fn a_server_that_is_not_reached_is_named_and_its_slots_are_missing() {
    let (mut world, names, _) = deadlocked();
    // The world stops after this, so the cluster does not notice the kill.
    world.run(1_000);
    let mut services = Services::new(world).await;
    let dead = {
        let world = services.world();
        world.master_of(SlotId::of(SPACE, &name(&names[0])))
    };
    services.kill(dead);
    let asked = (dead + 1) % 3;
    let reply = services.graph(asked).await;
    assert!(reply.cycles.is_empty());
    let coverage = convert::coverage(reply.coverage).unwrap();
    let missing: Vec<u64> = coverage.unreachable.keys().map(|server| server.0).collect();
    assert_eq!(missing, [dead as u64 + 1]);
    assert!((160..=180).contains(&coverage.slots.len()), "{coverage:?}");

    let status = cluster_status(
        &services.looks[asked],
        wire::ClusterStatusRequest::default(),
    );
    let status = status.await.unwrap();
    let reports: Vec<u64> = status.reports.iter().map(|one| one.server).collect();
    assert_eq!(
        reports,
        [asked as u64 + 1],
        "the other servers lack the Cluster service"
    );
    let coverage = convert::coverage(status.coverage).unwrap();
    assert_eq!(coverage.unreachable.len(), 2);
}

#[tokio::test]
async fn a_server_fetches_a_sessions_glocks_through_another_server() {
    let (world, ..) = deadlocked();
    let services = Services::new(world).await;
    let mut client = services.client(0).await;
    let pages = client.glocks(wire::GlocksRequest::default()).await;
    let mut pages = pages.unwrap().into_inner();
    // A session without glocks yields no page.
    assert_eq!(pages.message().await.unwrap(), None);
    let local = wire::GlocksRequest {
        local: true,
        ..wire::GlocksRequest::default()
    };
    let mut pages = client.glocks(local).await.unwrap().into_inner();
    assert!(pages.message().await.unwrap().expect("a page").silent);
    let unknown = wire::GlocksRequest {
        session: 99,
        ..wire::GlocksRequest::default()
    };
    let refused = client.glocks(unknown).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::NotFound);
}

#[tokio::test]
async fn a_purge_reports_unreachable_servers() {
    let (world, ..) = deadlocked();
    let session = world.clients[0].session().expect("a session");
    let held = world.clients[0].locks[&LockId(1)].held;
    assert_eq!(held, Some(Mode::Ex));
    let services = Services::new(world).await;
    let request = wire::PurgeRequest {
        lockspace: "space".into(),
        session: session.0,
        ..wire::PurgeRequest::default()
    };
    // The other servers here have no such service.
    let reply = purge(&services.looks[0], request.clone()).await.unwrap();
    assert_eq!(reply.locks, 0);
    assert_eq!(
        convert::coverage(reply.coverage).unwrap().unreachable.len(),
        2
    );
    let nobody = wire::PurgeRequest {
        session: 99,
        ..request.clone()
    };
    let refused = purge(&services.looks[0], nobody).await;
    assert_eq!(refused, Err(LookError::NoSuchSession(99)));
    let nowhere = wire::PurgeRequest {
        lockspace: "nowhere".into(),
        ..request
    };
    let refused = purge(&services.looks[0], nowhere).await;
    assert_eq!(refused, Err(LookError::NoSuchLockspace("nowhere".into())));
}

#[test]
fn inspection_steps_stay_short_if_one_slot_has_all_locks() {
    use crate::view::{LOOK_COST_MAX, counts, listing::Listing, scan::Scan};

    let mut world = World::with_clients(1, 1, options());
    let names = (0..).map(|number| format!("r{number}"));
    let names =
        names.filter(|text| SlotId::of(SPACE, &name(text)) == SlotId::new(0).expect("a slot"));
    for (lock, text) in (1..).zip(names.take(2 * LOOK_COST_MAX + 512)) {
        let op = world.clients[0].lock(lock, &text, Mode::Ex);
        if lock % 512 == 0 {
            world.until_status(0, op, Status::Granted);
        }
    }
    let machine = world.machine(0);
    let all = machine
        .served()
        .next()
        .expect("a slot")
        .table()
        .detail(None);
    for (lockspaces, expected) in [(vec![SPACE], &all[..]), (Vec::new(), &[])] {
        let (mut listing, mut listed, mut work) = (Listing::of_locks(lockspaces), Vec::new(), 0);
        while !listing.is_done() {
            let step = listing.step(machine);
            assert!(step <= LOOK_COST_MAX);
            work += step;
            listed.extend(listing.take().into_iter().map(|(_, one)| one));
        }
        assert!(listed == expected);
        assert_eq!(
            (work, listing.slots().len()),
            (all.len() + listed.len(), machine.served().count())
        );
    }
    let (mut counted, mut scan) = (counts::Counts::default(), Scan::default());
    assert_eq!(
        [(); 3].map(|()| counted.step(machine, &mut scan)),
        [false, false, true]
    );
    let of_sessions = Vec::from_iter(counted.sessions.values().map(|it| (it.locks, it.waiting)));
    assert_eq!(of_sessions, [(all.len(), 0)]);
    let expected = counts::LockspaceCounts {
        resources: all.len(),
        locks: all.len(),
        ..counts::LockspaceCounts::default()
    };
    assert_eq!(counted.lockspaces, [(SPACE, expected)].into());
}

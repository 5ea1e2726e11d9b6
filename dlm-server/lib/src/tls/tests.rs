//! Tests of TLS over real connections: which callers the server accepts, and what it knows about them.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use rcgen::{CertificateParams, KeyPair};
use tokio::net::TcpListener;
use tonic::transport::{ClientTlsConfig, Server};
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::authority::{Authority, BOTH};
use super::*;
use crate::access::{Caller, Grants, Policy, Rule};
use crate::gate::Gates;

type Seen = Arc<Mutex<Vec<Caller>>>;

/// Serves the health service over TLS, and records each caller.
async fn serve(tls: &Tls) -> (SocketAddr, Seen) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let access = Policy::ByCertificate {
        rules: vec![Rule {
            name: Pattern::new("node*"),
            lockspaces: vec![Pattern::new("vol")],
            admin: false,
            grants: Grants::default(),
        }],
        servers: vec![Pattern::new("localhost")],
    };
    let seen = Seen::default();
    let noted = Arc::clone(&seen);
    let note = move |request: Request<()>| -> Result<Request<()>, Status> {
        let caller = access.authorized(request.extensions())?;
        noted.lock().unwrap().push(caller);
        Ok(request)
    };
    let (_, health) = tonic_health::server::health_reporter();
    let router = Server::builder()
        .layer(tonic::service::InterceptorLayer::new(note))
        .add_service(health);
    let incoming = Gates::absent().incoming(listener, Some(tls.credentials()));
    tokio::spawn(router.serve_with_incoming(incoming));
    (at, seen)
}

async fn check_health(to: tonic::transport::Endpoint) -> Result<(), Status> {
    let mut client = HealthClient::new(to.connect_lazy());
    let asked = client.check(HealthCheckRequest::default());
    asked.await.map(|_| ())
}

/// Sends a health check to the server at `at`, presenting the certificate in `tls`.
async fn check_health_as(tls: &Tls, at: SocketAddr) -> Result<(), Status> {
    check_health(to_server(&endpoint(at), Some(tls)).unwrap()).await
}

fn endpoint(at: SocketAddr) -> Endpoint {
    Endpoint::new(format!("localhost:{}", at.port())).unwrap()
}

#[tokio::test]
async fn a_server_certificate_gives_server_rights() {
    let authority = Authority::new();
    let tls = authority.tls("localhost");
    let (at, seen) = serve(&tls).await;
    check_health_as(&tls, at).await.unwrap();
    let caller = seen.lock().unwrap().remove(0);
    assert_eq!(caller.server(), Ok(()));
    assert!(caller.lockspace("vol").is_err());
}

#[tokio::test]
async fn a_client_gets_the_rights_of_its_certificate() {
    let authority = Authority::new();
    let (at, seen) = serve(&authority.tls("localhost")).await;
    let node = authority.tls("node7");
    check_health_as(&node, at).await.unwrap();
    let caller = seen.lock().unwrap().remove(0);
    assert_eq!(caller.lockspace("vol"), Ok(()));
    assert!(caller.server().is_err());
    let refused = caller.lockspace("other").unwrap_err();
    assert_eq!(Status::from(refused).code(), Code::PermissionDenied);
}

#[tokio::test]
async fn callers_without_a_trusted_certificate_are_refused() {
    let authority = Authority::new();
    let tls = authority.tls("localhost");
    let (at, seen) = serve(&tls).await;
    let endpoint = endpoint(at);
    let dial =
        |config: ClientTlsConfig| to_server(&endpoint, Some(&tls)).unwrap().tls_config(config);

    let (_, authority_only) = tls.for_tonic();
    let without = ClientTlsConfig::new().ca_certificate(authority_only.clone());
    assert!(
        check_health(dial(without).unwrap()).await.is_err(),
        "without a certificate"
    );
    let (foreign, _) = Authority::new().tls("node7").for_tonic();
    let foreign = ClientTlsConfig::new()
        .ca_certificate(authority_only)
        .identity(foreign);
    assert!(
        check_health(dial(foreign).unwrap()).await.is_err(),
        "of another authority"
    );
    assert!(
        check_health(to_server(&endpoint, None).unwrap())
            .await
            .is_err(),
        "in plain text"
    );
    assert_eq!(*seen.lock().unwrap(), []);
}

/// The client sends no request to an impostor at a server's address.
#[tokio::test]
async fn a_client_rejects_a_server_with_the_wrong_name_or_authority() {
    let authority = Authority::new();
    let client = authority.tls("node7");
    for tls in [
        authority.tls("dlm9.example"),
        Authority::new().tls("localhost"),
    ] {
        let (at, seen) = serve(&tls).await;
        assert!(check_health_as(&client, at).await.is_err());
        assert_eq!(*seen.lock().unwrap(), []);
    }
}

fn read(paths: [String; 3]) -> Result<Tls, Vec<TlsError>> {
    let [cert, key, ca] = paths.map(Into::into);
    Tls::read(&TlsFiles { cert, key, ca })
}

#[test]
fn a_certificate_that_clients_or_peers_would_reject_is_refused() {
    let (ours, other) = (Authority::new(), Authority::new());
    let (server, client) = (&BOTH[..1], &BOTH[1..]);
    for (issuer, host, purposes, servers, why) in [
        (&ours, "dlm2", &BOTH[..], Some("dlm*"), None),
        (&ours, "dlm9", &BOTH, Some("dlm*"), Some("a server at dlm2")),
        (&ours, "dlm2", server, Some("dlm*"), Some("of a client")),
        (&other, "dlm2", &BOTH, Some("dlm*"), Some("of a client")),
        (&ours, "dlm2", &BOTH, Some("x"), Some("`servers`")),
        (&ours, "dlm9", &BOTH, None, Some("at dlm2")),
        (&ours, "dlm2", client, None, Some("not for servers")),
        // A lone server dials no other server, and its clients may trust a different authority than it does.
        (&other, "dlm2", server, None, None),
    ] {
        let [cert, key, _] = issuer.issue(host, purposes);
        let servers = servers.map(|name| vec![Pattern::new(name)]);
        let tls = read([cert, key, ours.ca()]).unwrap();
        match (tls.require_fit(Endpoint::lossy("dlm2:1"), servers), why) {
            (Err(said), Some(why)) => assert!(said.contains(why), "{said}"),
            (result, why) => assert_eq!((result, why), (Ok(()), None)),
        }
    }
}

#[test]
fn invalid_certificate_files_are_refused() {
    let authority = Authority::new();
    let good = authority.issue("127.0.0.1", &BOTH);
    let open = "-----BEGIN CERTIFICATE-----\nAAAA\n";
    let damaged = format!("{open}-----END CERTIFICATE-----\n");
    let other_key = KeyPair::generate().unwrap().serialize_pem();
    for (place, text, why) in [
        (0, "text", "no CERTIFICATE"),
        (0, &damaged, "certificate 1 of the file"),
        (0, open, "not PEM"),
        (1, "text", "no PRIVATE KEY"),
        (1, &other_key, "cannot be used with the certificate in"),
        (2, "text", "no CERTIFICATE"),
        (2, &damaged, "certificate 1 of the file"),
    ] {
        let mut paths = good.clone();
        paths[place] = authority.write("wrong.pem", text);
        let error = read(paths).unwrap_err().remove(0);
        assert!(error.path.ends_with("wrong.pem"), "{error}");
        assert!(error.to_string().contains(why), "{error}");
    }
    let mut params = CertificateParams::new(["dlm2".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    params.not_before = rcgen::date_time_ymd(2019, 1, 1);
    let expired = read(authority.issue_with("dlm2", params)).unwrap_err();
    assert!(expired[0].to_string().contains("and not now"));
}

//! Tests of joining and removing hosts with `dlm cluster`. The hosts run in one process, each with a directory and a
//! loopback address; `tests/hosts/run` uses real machines. Every host is its own certificate authority, and keeps a
//! *roster* of all hosts. A *token* is a single-use invitation.

use std::fs;
use std::sync::Arc;

use anyhow::Result;
use glockwork_testing::net::free_address;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::calls::{PORT, Reply, Request, call};
use super::keys::{Authority, RENEWAL_SECONDS, Token, digest, now};
use super::roster::{Host, Membership, Roster};
use super::store::Store;
use super::waiting::retry_until_ok;
use super::{joining, service};

struct Machine {
    name: &'static str,
    address: String,
    store: Store,
    _directory: TempDir,
}

impl Machine {
    fn new(name: &'static str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            name,
            address: free_address().split(':').next().unwrap().to_owned(),
            store: Store(directory.path().join("etc")),
            _directory: directory,
        }
    }

    fn first(name: &'static str) -> Self {
        let machine = Self::new(name);
        let authority = machine.store.create_authority().unwrap();
        let (own, mut roster) = (machine.describe(&authority), Roster::default());
        roster.hosts.insert(authority.id(), own.clone());
        machine.store.begin(Membership::new(own, roster)).unwrap();
        machine
    }

    fn describe(&self, authority: &Authority) -> Host {
        Host {
            name: self.name.into(),
            address: self.address.clone(),
            authority: authority.pem.clone(),
            server: Some(1),
        }
    }

    async fn serve(&self) -> JoinHandle<Result<()>> {
        let socket = TcpListener::bind((&*self.address, PORT)).await.unwrap();
        let store = self.store.clone();
        tokio::spawn(async move { service::serve(&store, socket).await })
    }

    fn invite(&self, name: &str, expires: u64) -> Token {
        let token = Token::generate(&self.address, self.id()).unwrap();
        let secret = digest(token.secret.as_bytes());
        let invited = self
            .store
            .change(|all| all.invite(name, secret, 0, expires));
        invited.unwrap().unwrap();
        token
    }

    async fn join(&self, token: &Token) -> Result<()> {
        joining::present_token(&self.store, token, |own| Ok(self.describe(own)), true).await
    }

    fn id(&self) -> String {
        self.store.authority().unwrap().id()
    }

    fn roster(&self) -> Roster {
        self.store.membership().unwrap().roster
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.store.own_directory().join(name)).unwrap_or_default()
    }

    /// Waits until this host trusts the authority of `other`, or no longer does if `is_trusted` is false.
    async fn comes_to_trust(&self, other: &Self, is_trusted: bool) {
        let pem = other.store.authority().unwrap().pem;
        let checked = retry_until_ok(async || {
            anyhow::ensure!(self.file("authorities.pem").contains(&pem) == is_trusted);
            Ok(())
        });
        checked.await.unwrap();
    }
}

#[tokio::test]
async fn only_the_invited_host_with_a_fresh_token_joins() {
    let (one, foreign) = (Machine::first("one"), Machine::first("foreign"));
    let _services = (one.serve().await, foreign.serve().await);
    let (two, twin, late) = (
        Machine::new("two"),
        Machine::new("two"),
        Machine::new("late"),
    );
    let (good, theirs) = (one.invite("two", u64::MAX), foreign.invite("two", u64::MAX));
    let with = |change: &dyn Fn(&mut Token)| {
        let mut token = good.clone();
        change(&mut token);
        token
    };
    for (machine, token, why) in [
        (&two, with(&|it| it.secret = "0".repeat(32)), "wrong"),
        (&two, with(&|it| it.secret = theirs.secret.clone()), "wrong"),
        (
            &two,
            with(&|it| it.address = foreign.address.clone()),
            "impostor",
        ),
        (&two, with(&|it| it.authority = foreign.id()), "impostor"),
        (&late, good.clone(), "is for the host two"),
        (&late, one.invite("late", now()), "expired"),
    ] {
        let said = machine.join(&token).await.unwrap_err().to_string();
        assert!(said.contains(why), "{said}");
        assert!(machine.store.find().unwrap().is_none());
    }
    assert_eq!(
        (one.roster().hosts.len(), foreign.roster().hosts.len()),
        (1, 1)
    );

    two.join(&good).await.unwrap();
    assert_eq!(two.roster(), one.roster());
    let said = twin.join(&good).await.unwrap_err().to_string();
    assert!(said.contains("has been used"), "{said}");
    // As if the command had been interrupted before it stored the answer.
    fs::remove_file(two.store.own_directory().join("hosts.json")).unwrap();
    two.join(&good).await.unwrap();
    assert_eq!(one.roster().hosts.len(), 2);
}

#[tokio::test]
async fn requests_of_a_non_member_are_refused_and_do_not_block_a_valid_join() {
    let (one, stranger) = (Machine::first("one"), Machine::first("stranger"));
    let _service = one.serve().await;
    let (before, own) = (one.roster(), stranger.store.authority().unwrap());
    let join = |host| Request::Join {
        secret: one.invite("stranger", u64::MAX).secret,
        host,
        can_serve: true,
    };
    let mut hosts = [(); 3].map(|()| stranger.describe(&own));
    hosts[0].authority += &one.store.authority().unwrap().pem;
    hosts[1].authority = Machine::first("other").store.authority().unwrap().pem;
    hosts[2].address = "a\"\nfence-command = \"b".into();
    let plain = [Request::Exchange(stranger.roster()), Request::Unmount];
    for request in plain.into_iter().chain(hosts.into_iter().map(join)) {
        let reply = call(&own, (&one.id(), &one.address), &request).await;
        assert!(
            matches!(reply, Ok(Reply::Refused(_))),
            "{request:?}: {reply:?}"
        );
    }
    let mut silent = Vec::new();
    for _ in 0..20 {
        let mut socket = TcpStream::connect((&*one.address, PORT)).await.unwrap();
        socket.write_all(&[22, 3, 1]).await.unwrap();
        silent.push(socket);
    }
    assert_eq!(one.roster(), before);
    let token = one.invite("two", u64::MAX);
    Machine::new("two").join(&token).await.unwrap();
}

#[tokio::test]
async fn hosts_that_were_down_learn_of_a_join_and_of_a_removal() {
    let (one, two, three) = (
        Machine::first("one"),
        Machine::new("two"),
        Machine::new("three"),
    );
    let first = one.serve().await;
    two.join(&one.invite("two", u64::MAX)).await.unwrap();
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());

    // The first host is lost, and the cluster still admits others.
    let _second = two.serve().await;
    three.join(&two.invite("three", u64::MAX)).await.unwrap();
    let first = one.serve().await;
    one.comes_to_trust(&three, true).await;

    let mut without = two.roster();
    without.remove(&three.id());
    let own = Arc::new(two.store.authority().unwrap());
    let silent = service::exchange(&two.store, &own, &without, &without.hosts).await;
    assert_eq!(silent.unwrap(), [""; 0]);
    for host in [&one, &two] {
        host.comes_to_trust(&three, false).await;
    }
    // The host comes back with its old roster, learns of its removal, and stops serving.
    three.serve().await.await.unwrap().unwrap();
    assert!(!first.is_finished());
    assert_eq!((one.roster(), two.roster()), (without.clone(), without));
}

#[test]
fn a_certificate_is_renewed_early_and_also_after_it_has_expired() {
    let one = Machine::first("one");
    assert!(
        one.store
            .publish(now() - 100 * RENEWAL_SECONDS / 45)
            .unwrap()
    );
    let expiry = || one.store.servers().unwrap().tls().unwrap().expiry_warning();
    assert!(expiry().unwrap().contains("has expired"));
    let key = one.file("host.key");
    assert!(one.store.publish(now()).unwrap());
    assert_eq!((expiry(), one.file("host.key")), (None, key));
    assert!(!one.store.publish(now() + RENEWAL_SECONDS - 3600).unwrap());
    assert!(one.store.publish(now() + RENEWAL_SECONDS + 3600).unwrap());
}

#[test]
fn the_servers_settings_are_valid_and_keep_the_operators_additions() {
    use dlm_server::settings::{Environment, Flags, Settings};

    let one = Machine::first("one");
    let (path, all) = (one.store.server_settings(), one.store.membership().unwrap());
    fs::copy(
        glockwork_testing::repository("deploy/systemd/dlm-server.toml"),
        &path,
    )
    .unwrap();
    assert!(!one.store.has_server_settings().unwrap());
    one.store.publish(now()).unwrap();
    one.store.write_server_settings(1, &all).unwrap();
    let text = format!("log = \"debug\"\n{}", fs::read_to_string(&path).unwrap());
    fs::write(&path, text).unwrap();
    one.store.write_server_settings(1, &all).unwrap();

    let environment = Environment::from([("DLM_SERVER_CONFIG".into(), path.display().to_string())]);
    let loaded = Settings::load(Flags::default(), &environment).unwrap();
    assert_eq!((&*loaded.settings.log, loaded.notes), ("debug", vec![]));
    let host = loaded
        .settings
        .access
        .caller(&loaded.settings.tls.unwrap().names());
    assert!(host.server().is_ok() && host.operator("").is_ok() && host.lockspace("a").is_ok());
    assert!(
        loaded
            .settings
            .access
            .caller(&["one".into()])
            .lockspace("a")
            .is_err()
    );
    assert!(one.store.runs_server().unwrap());
}

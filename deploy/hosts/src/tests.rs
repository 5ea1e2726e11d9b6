//! Tests of joining and removing hosts with `dlm cluster`. The hosts run in one process, each with a directory and a
//! loopback address; `tests/hosts/run` uses real machines. Every host is its own certificate authority, and keeps a
//! *member list* of all hosts. A *token* is a single-use invitation.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use anyhow::Result;
use dlm_admin::inspect;
use dlm_locks::{Client, ConnectOptions, DEFAULT_PORT};
use dlm_server::embedded::Server;
use dlm_server::settings::from_flags;
use glockwork_testing::net::free_address;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::calls::{PORT, Reply, Request, call};
use crate::cluster_lock::retry;
use crate::keys::{Authority, RENEWAL_SECONDS, Token, digest, now};
use crate::member_list::{Host, MemberList, Membership};
use crate::store::Store;
use crate::{Linux, calls, identity, joining, service};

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
            store: Store::new(directory.path(), Arc::new(Linux { program: "test" })),
            _directory: directory,
        }
    }

    fn first(name: &'static str) -> Self {
        let machine = Self::new(name);
        let authority = machine.store.create_authority().unwrap();
        let (own, mut member_list) = (machine.describe(&authority), MemberList::default());
        member_list.hosts.insert(authority.id(), own.clone());
        machine
            .store
            .begin(Membership::new(own, member_list))
            .unwrap();
        service::describe_machine(&machine.store).unwrap();
        machine
    }

    fn describe(&self, authority: &Authority) -> Host {
        Host {
            name: self.name.into(),
            address: self.address.clone(),
            authority: authority.pem.clone(),
            server: Some(1),
            ..Host::default()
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
        joining::present_token(
            &self.store,
            token,
            Host {
                name: self.name.into(),
                address: self.address.clone(),
                ..Host::default()
            },
        )
        .await
    }

    fn id(&self) -> String {
        self.store.authority().unwrap().id()
    }

    fn member_list(&self) -> MemberList {
        self.store.membership().unwrap().member_list
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.store.own_directory().join(name)).unwrap_or_default()
    }

    /// Starts the host's lock server, with the host's own address and directory, and the authorities in the file `ca`.
    async fn start_server(&self, ca: &str) -> Server {
        let (path, all) = (
            self.store.server_settings(),
            self.store.membership().unwrap(),
        );
        self.store.write_server_settings(1, None).unwrap();
        let text = fs::read_to_string(&path).unwrap().replace("\nhttp-", "\n#");
        fs::write(&path, text).unwrap();
        let ca = self.store.own_directory().join(ca);
        let flags = [
            format!("--config={}", path.display()),
            format!("--listen={}", all.own.endpoint(DEFAULT_PORT)),
            format!("--tls-ca={}", ca.display()),
        ];
        let settings = from_flags(&flags).unwrap().settings;
        // The port of a server that has failed closes a moment later.
        retry(&self.store, async || {
            Ok(Server::start_with(&settings).await?)
        })
        .await
        .unwrap()
    }

    /// Waits until the host's commands accept its server.
    async fn accepts(&self, server: Server) {
        let accepted = retry(&self.store, async || {
            anyhow::ensure!(identity::learn(&self.store).await?);
            self.store.publish(now())?;
            Ok(inspect::cluster(&self.store.servers()?).await?)
        });
        accepted.await.unwrap();
        server.stop().await;
    }

    /// Waits until this host trusts the authority of `other`, or no longer does if `is_trusted` is false.
    async fn comes_to_trust(&self, other: &Self, is_trusted: bool) {
        let pem = other.store.authority().unwrap().pem;
        let checked = retry(&self.store, async || {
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
        (
            one.member_list().hosts.len(),
            foreign.member_list().hosts.len()
        ),
        (1, 1)
    );

    two.join(&good).await.unwrap();
    assert_eq!(two.member_list(), one.member_list());
    let said = twin.join(&good).await.unwrap_err().to_string();
    assert!(said.contains("has been used"), "{said}");
    // As if the command had been interrupted before it stored the answer.
    fs::remove_file(two.store.own_directory().join("hosts.json")).unwrap();
    two.join(&good).await.unwrap();
    assert_eq!(one.member_list().hosts.len(), 2);
}

#[tokio::test]
async fn requests_of_a_non_member_are_refused_and_do_not_block_a_valid_join() {
    let (one, stranger) = (Machine::first("one"), Machine::first("stranger"));
    let _service = one.serve().await;
    let (before, own) = (one.member_list(), stranger.store.authority().unwrap());
    let join = |host| Request::Join {
        secret: one.invite("stranger", u64::MAX).secret,
        host: Box::new(host),
        can_serve: false,
    };
    let mut hosts = [(); 3].map(|()| stranger.describe(&own));
    hosts[0].authority += &one.store.authority().unwrap().pem;
    hosts[1].authority = Machine::first("other").store.authority().unwrap().pem;
    hosts[2].address = "a\"\nfence-command = \"b".into();
    let plain = [
        Request::Exchange(stranger.member_list()),
        Request::Unmount,
        Request::Settings,
        Request::Serve {
            number: 1,
            shared: None,
        },
        Request::Remind(own.seal(own.id())),
        Request::Move(calls::Move {
            address: "elsewhere".into(),
            is_at_old_address: false,
            member_list: Some(before.clone()),
        }),
    ];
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
    assert_eq!(one.member_list(), before);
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

    let mut without = two.member_list();
    without.remove(&three.id());
    let silent = calls::exchange(&two.store, &without, &without.hosts).await;
    assert_eq!(silent.unwrap(), [""; 0]);
    for host in [&one, &two] {
        host.comes_to_trust(&three, false).await;
    }
    // The host comes back with its old member list, learns of its removal, and stops serving.
    three.serve().await.await.unwrap().unwrap();
    assert!(!first.is_finished());
    for member_list in [one.member_list(), two.member_list()] {
        assert!(
            member_list.hosts.keys().eq(without.hosts.keys())
                && member_list.removed == without.removed
        );
    }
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
    let one = Machine::first("one");
    let path = one.store.server_settings();
    let packaged = fs::read_to_string(glockwork_testing::repository(
        "deploy/systemd/dlm-server.toml",
    ))
    .unwrap();
    fs::write(
        &path,
        packaged.replace(
            "/var/lib/glockwork",
            one.store.server_data().to_str().unwrap(),
        ),
    )
    .unwrap();
    assert!(!one.store.has_server_settings().unwrap());
    one.store.publish(now()).unwrap();
    one.store.write_server_settings(1, None).unwrap();
    let text = format!("log = \"debug\"\n{}", fs::read_to_string(&path).unwrap());
    fs::write(&path, text).unwrap();
    one.store.write_server_settings(1, None).unwrap();

    let loaded = from_flags(&[format!("--config={}", path.display())]).unwrap();
    assert_eq!((&*loaded.log, loaded.notes), ("debug", vec![]));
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
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn a_host_founds_once_and_then_accepts_only_that_cluster_or_its_forced_successor() {
    let one = Machine::first("one");
    let (data, ca) = (one.store.server_data(), "authorities.pem");
    let refusal = async || {
        let mut server = one.start_server(ca).await;
        let announced = async {
            retry(&one.store, async || {
                Ok(inspect::cluster(&one.store.servers()?).await?)
            })
            .await
        };
        tokio::select! {
            ended = server.ended() => ended.unwrap_err().to_string(),
            status = announced => panic!("the server runs: {status:?}"),
        }
    };
    // The file of an earlier version has neither field.
    let mut stored: serde_json::Value = one.file("hosts.json").parse().unwrap();
    stored.as_object_mut().unwrap().remove("may_found").unwrap();
    stored["roster"]
        .as_object_mut()
        .unwrap()
        .remove("cluster")
        .unwrap();
    fs::write(
        one.store.own_directory().join("hosts.json"),
        stored.to_string(),
    )
    .unwrap();
    one.store.publish(now()).unwrap();
    assert!(refusal().await.contains("wiped"));

    one.store.change(|all| all.may_found = true).unwrap();
    one.store.publish(now()).unwrap();
    fs::write(one.store.own_directory().join("any.pem"), one.file(ca)).unwrap();
    one.accepts(one.start_server(ca).await).await;
    let mut before = one.member_list();
    for _ in 0..2 {
        retry(&one.store, async || {
            Ok(dlm_server::storage::force_single(&data)?)
        })
        .await
        .unwrap();
    }
    one.accepts(one.start_server(ca).await).await;
    assert_ne!(before, one.member_list());
    before.merge(one.member_list());
    assert_eq!(before, one.member_list());

    fs::remove_dir_all(&data).unwrap();
    assert!(refusal().await.contains("wiped"));
    // Like a server of an earlier version, this one sees no id.
    let second = one.start_server("any.pem").await;
    second.announced().await;
    let (servers, name) = (one.store.servers().unwrap(), "test".into());
    assert!(inspect::cluster(&servers).await.is_err());
    assert!(
        Client::connect(ConnectOptions { servers, name })
            .await
            .is_err()
    );
    identity::learn(&one.store).await.unwrap();
    assert_eq!(before, one.member_list());
    second.stop().await;
    let refused = retry(&one.store, async || {
        anyhow::ensure!(refusal().await.contains("and this host is in"));
        Ok(())
    });
    refused.await.unwrap();
}

//! Checks the table of required rights in docs/access.md against real programs. Each kind of certificate tries every
//! gRPC method that reflection finds, and every `dlm` command that the help lists.
//!
//! The right `lock` allows locking in a lockspace, `look` inspecting it, and `orders` controlling its filesystem nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use prost::bytes::{Buf, BufMut};
use prost::{Message, encoding};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorProto};
use tests::cluster::has_userfaultfd;
use tests::process::{PATIENCE, Process};
use tokio::time::timeout;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use tonic::{Code, Request, Status};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::rights::MANUAL;
use super::site::{AGENT, Site, authority, cert_flags, word_after};

const RULES: &str = r#"servers = ["server"]
access = [
    { name = "locker", lockspaces = ["vol1", "bench"] },
    { name = "looker", look = ["vol1"] },
    { name = "tester", orders = ["vol1"] },
    { name = "neighbour", lockspaces = ["vol2"], look = ["vol2"], orders = ["vol2"] },
    { name = "admin", admin = true },
]"#;

/// The names of the certificates. `RULES` gives each its rights, and "stranger" none.
const KINDS: [&str; 7] = [
    "stranger",
    "neighbour",
    "looker",
    "locker",
    "server",
    "admin",
    "tester",
];

/// Returns the kinds of certificate that have a right, and the words by which a denial names it.
fn holders(right: &str, is_about_vol1: bool) -> (&'static [&'static str], &'static str) {
    match right {
        "none" => (&KINDS, ""),
        "look" if is_about_vol1 => (&KINDS[2..], "look = "),
        "look" | "look, anywhere" => (&KINDS[1..], "look = "),
        "join" => (&["neighbour", "locker", "admin"], "lockspaces = "),
        "lock" => (&["locker"], "lockspaces = "),
        "lock, admin or server" => (&["locker", "admin", "server"], "lockspaces = "),
        "orders" => (&["admin", "tester"], "orders = "),
        "admin" => (&["admin"], "admin = true"),
        "admin or server" => (&["admin", "server"], "admin = true"),
        "server" => (&["server"], "`servers`"),
        _ => panic!("there is no right {right:?}"),
    }
}

/// Returns whether a filesystem node serves the method.
fn is_of_node(method: &str) -> bool {
    method.starts_with("Node.") || method.starts_with("Diagnostics.")
}

/// Returns the right for each entry in a column of the table.
fn table(column: usize) -> BTreeMap<String, &'static str> {
    let rows = MANUAL
        .lines()
        .skip_while(|line| !line.starts_with("| permission | gRPC methods |"));
    let mut rights = BTreeMap::new();
    for row in rows.skip(2).take_while(|line| !line.is_empty()) {
        let cells: Vec<_> = row.split('|').skip(1).collect();
        for entry in cells[column].split('`').skip(1).step_by(2) {
            assert_eq!(
                rights.insert(entry.into(), cells[0].trim()),
                None,
                "{entry}"
            );
        }
    }
    rights
}

/// Starts a lock server, a fence agent and, if userfaultfd is available, a filesystem node. Returns each with its
/// address.
async fn programs(site: &Site) -> Vec<(String, Process)> {
    site.write("rules.toml", RULES);
    site.issue(&authority(), &KINDS);
    let (at, server) = site.tls_server().await;
    let mut agent = site.start(&format!(
        "{AGENT} --endpoints {at} {}",
        cert_flags("stranger")
    ));
    let mut all = vec![
        (at.clone(), server),
        (word_after(&mut agent, "listens on ").await, agent),
    ];
    if has_userfaultfd() {
        site.succeeds("fs-node mkfs -q -j 1 -J 8 -t test:vol1 volume 64m")
            .await;
        let mut node = site.start(&format!(
            "fs-node run --volume volume --endpoints {at} {}",
            cert_flags("locker")
        ));
        all.push((word_after(&mut node, "accepts commands at ").await, node));
    }
    all
}

fn connect(site: &Site, at: &str, kind: &str) -> Channel {
    let [ca, cert, key] = ["ca", "pem", "key"].map(|end| site.read(&format!("{kind}.{end}")));
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(cert, key));
    let endpoint = Channel::from_shared(format!("https://{at}")).unwrap();
    endpoint.tls_config(tls).unwrap().connect_lazy()
}

/// Returns the path and the request type of every method at a port, by its name in the table.
async fn methods(channel: Channel) -> BTreeMap<String, (String, DescriptorProto)> {
    let mut client = ServerReflectionClient::new(channel);
    let mut ask = async |asked| {
        let request = ServerReflectionRequest {
            host: String::new(),
            message_request: Some(asked),
        };
        let answers = client
            .server_reflection_info(tokio_stream::once(request))
            .await;
        let answer = answers.unwrap().into_inner().message().await;
        answer.unwrap().unwrap().message_response.unwrap()
    };
    let MessageResponse::ListServicesResponse(list) =
        ask(MessageRequest::ListServices(String::new())).await
    else {
        panic!("no list of services");
    };
    let mut files = Vec::new();
    for service in list.service {
        let MessageResponse::FileDescriptorResponse(found) =
            ask(MessageRequest::FileContainingSymbol(service.name)).await
        else {
            panic!("no description of a service");
        };
        files.push(FileDescriptorProto::decode(&found.file_descriptor_proto[0][..]).unwrap());
    }
    let mut methods = BTreeMap::new();
    for file in &files {
        for service in &file.service {
            for method in &service.method {
                let mut messages = files.iter().flat_map(|file| &file.message_type);
                let input =
                    messages.find(|one| method.input_type().ends_with(&format!(".{}", one.name())));
                let (service, method) = (service.name(), method.name());
                let path = format!("/{}.{service}/{method}", file.package());
                methods.insert(
                    format!("{service}.{method}"),
                    (path, input.unwrap().clone()),
                );
            }
        }
    }
    methods
}

/// Encodes a request for vol1 that is otherwise empty. A `forwarded` one claims to come from another server.
fn request(message: &DescriptorProto, forwarded: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for field in &message.field {
        let tag = field.number().try_into().unwrap();
        match (field.name(), field.r#type()) {
            ("lockspace" | "name", Type::String) => {
                encoding::string::encode(tag, &"vol1".into(), &mut bytes)
            }
            ("local" | "here_only", Type::Bool) if forwarded => {
                encoding::bool::encode(tag, &true, &mut bytes)
            }
            _ => {}
        }
    }
    bytes
}

/// Sends bytes as they are, and reads nothing.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        from.advance(from.remaining());
        Ok(Some(()))
    }
}

/// Calls a method of any shape, and returns the denial if there is one.
async fn denial(channel: &Channel, path: &str, request: Vec<u8>) -> Option<String> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let request = Request::new(tokio_stream::once(request));
    let called = timeout(
        PATIENCE,
        client.streaming(request, path.parse().unwrap(), Raw),
    )
    .await;
    let status = called.expect(path).err()?;
    assert!(
        status.source().is_none() && status.code() != Code::Unimplemented,
        "{path}: {status}"
    );
    (status.code() == Code::PermissionDenied).then(|| status.message().into())
}

/// Returns whether a denial, or the lack of one, matches the table.
fn is_right(denial: Option<&str>, kind: &str, (holders, words): (&[&str], &str)) -> bool {
    let is_clear = |said: &str| {
        said.contains(words) && said.contains(&format!("{kind:?}")) && said.lines().count() == 1
    };
    denial.is_none() == holders.contains(&kind) && denial.is_none_or(is_clear)
}

#[tokio::test]
async fn every_method_needs_the_right_that_the_manual_says() {
    let (site, table) = (Site::new(), table(1));
    let (mut found, mut wrong) = (BTreeSet::new(), Vec::new());
    let programs = programs(&site).await;
    for (at, _) in &programs {
        let channels = KINDS.map(|kind| (kind, connect(&site, at, kind)));
        for (name, (path, input)) in methods(channels[0].1.clone()).await {
            let right = table
                .get(&name)
                .unwrap_or_else(|| panic!("docs/access.md has no row for {name}"));
            let is_about_vol1 = is_of_node(&name) || !request(&input, false).is_empty();
            for ((kind, channel), forwarded) in
                channels.iter().flat_map(|one| [(one, false), (one, true)])
            {
                let right = if forwarded && name == "Lock.Purge" {
                    "server"
                } else {
                    right
                };
                let expected = holders(right, is_about_vol1);
                // This call would stop the node. The test of the manual's example covers it.
                if name == "Node.Withdraw" && expected.0.contains(kind) {
                    continue;
                }
                let said = denial(channel, &path, request(&input, forwarded)).await;
                if !is_right(said.as_deref(), kind, expected) {
                    wrong.push(format!("{name} by {kind}: {said:?}"));
                }
            }
            found.insert(name);
        }
    }
    wrong.dedup();
    assert!(wrong.is_empty(), "{wrong:#?}");
    for name in table.keys() {
        assert!(
            found.contains(name) || is_of_node(name) && programs.len() < 3,
            "no program serves {name}"
        );
    }
}

/// Returns every command of `dlm` that can be run.
async fn commands(site: &Site) -> BTreeSet<String> {
    let (mut open, mut found) = (vec![String::new()], BTreeSet::new());
    while let Some(command) = open.pop() {
        let help = site.printed(&format!("dlm {command} -h")).await;
        let names = tests::reference::commands(&help);
        open.extend(names.iter().map(|name| format!("{command} {name}")));
        if !help
            .lines()
            .any(|line| line.starts_with("Usage:") && line.ends_with("<COMMAND>"))
        {
            found.insert(command.trim().into());
        }
    }
    found
}

/// Returns arguments with which a command does no harm if it is allowed.
fn arguments(command: &str) -> &'static str {
    match command {
        "lock" => "--lockspace vol1 a -- true",
        "graph" | "locks" | "watch" | "node list" => "--lockspace vol1",
        "node glocks" | "node quotas" | "node withdraw" => "--lockspace vol1 nobody",
        "node set-quota" => "--lockspace vol1 nobody --user 1",
        "node store" => "--lockspace vol1 nobody works",
        "workload" => "--lockspace vol1 --nodes nobody",
        "purge" => "--lockspace vol1 --session nobody",
        "history" => "vol1 a",
        "value" | "leader" => "--lockspace vol1 a",
        "campaign" => "--lockspace vol1 a b -- true",
        "top" => "--once",
        "bench" => "seq --seconds 1 --rounds 1",
        "evict" | "fence confirm" | "workload report" => "nobody",
        "server add" => "9 SERVER",
        "server remove" => "9",
        "health" => "SERVER",
        "fence call" => "AGENT 77 nobody",
        "fence agent" => "--listen AGENT --engine none.sock",
        "fault partition" | "fault drop" | "fault stall" => "1,nobody",
        "fault delay" => "1,nobody 1ms",
        "completions" => "bash",
        "agent" => "--directory agent-KIND",
        "agent status" => "--directory none",
        "agent leave" => "--directory none vol1",
        _ => "",
    }
}

#[tokio::test]
async fn every_command_needs_the_right_that_the_manual_says() {
    let (site, table) = (Site::new(), table(2));
    assert_eq!(commands(&site).await, table.keys().cloned().collect());
    let programs = programs(&site).await;
    let (at, mut wrong) = (&programs[0].0, Vec::new());
    // Commands for root take no certificate, and would set this machine up.
    for (command, right) in table
        .into_iter()
        .filter(|(_, right)| *right != "root on a host")
    {
        let more = arguments(&command)
            .replace("SERVER", at)
            .replace("AGENT", &programs[1].0);
        let expected = holders(right, more.contains("vol1"));
        for kind in KINDS {
            let line = format!("dlm --endpoints {at} {} {command} {more}", cert_flags(kind));
            let line = line.replace("KIND", kind);
            let runs_on = ["watch", "top", "bench", "agent"].contains(&&*command)
                && expected.0.contains(&kind);
            let limit = if runs_on {
                Duration::from_millis(300)
            } else {
                PATIENCE
            };
            let Ok(output) = timeout(limit, site.command(&line).output()).await else {
                assert!(runs_on, "{line} does not end");
                continue;
            };
            let output = output.unwrap();
            let (said, code) = (
                String::from_utf8_lossy(&output.stderr),
                output.status.code(),
            );
            let denial = (code == Some(1) && said.contains("the certificate of")).then_some(&*said);
            if !is_right(denial, kind, expected)
                || said.contains("upgrade")
                || said.starts_with("error:")
            {
                wrong.push(format!("{command} by {kind}: {said}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

//! Tests of the exit codes and output of `dlm-server`, the lock server's executable.

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use dlm_core::ServerId;
use dlm_server::members::{Member, Members, ServerIdentity};
use dlm_server::storage::{ClusterId, EngineStorage, Founding, Identity};
use glockwork_testing::child::Killed;
use glockwork_testing::output::{self, assert_contains, failed, succeeded};

use crate::raw::serve;

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dlm-server"));
    command
        .args(arguments)
        .env_remove("DLM_SERVER_CONFIG")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Starts a server, and returns it with the log line that reports that it serves.
fn serving(arguments: &[&str]) -> (Killed, String) {
    let mut server = Killed(program(arguments).spawn().unwrap());
    let log = BufReader::new(server.0.stderr.as_mut().unwrap());
    let mut lines = log.lines().map(Result::unwrap);
    let line = lines.find(|line| line.contains("serving on"));
    (server, line.expect("the server logs that it serves"))
}

#[test]
fn a_usage_error_exits_with_2_and_help_with_0() {
    let output = program(&["--listen", "here"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(!output.stderr.is_empty());
    let output = program(&["--help"]).output().unwrap();
    assert_contains(&succeeded(&output), &["127.0.0.1:7170"]);
}

#[test]
fn an_invalid_variable_is_named_in_one_line() {
    for (name, value) in [
        ("DLM_SERVER_LOG", &b"dlm_server=loud"[..]),
        ("DLM_SERVER_INSECURE", b"yes"),
        ("DLM_SERVER_DATA", b"b\xfcro"),
        ("DLM_SERVER_ADVERTISE", b"dlm1.example:7170"),
    ] {
        let value = OsStr::from_bytes(value);
        let output = program(&["--check"]).env(name, value).output().unwrap();
        let said = failed(&output, 2);
        assert!(output.stdout.is_empty());
        assert!(said.starts_with(&format!("dlm-server: {name}: ")), "{said}");
    }
}

#[test]
fn a_flag_overrides_the_environment_which_overrides_the_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "data = 'd'\nsession-lease-ms = 6000\nlisten = '127.0.0.1:3'\npeer = ['3=c:3']\n";
    fs::write(&file, text).unwrap();
    let output = program(&["--check", "--listen", "127.0.0.1:1"])
        .env("DLM_SERVER_CONFIG", file.path())
        .env("DLM_SERVER_LISTEN", "127.0.0.1:2")
        .env("DLM_SERVER_SESSION_LEASE_MS", "7s")
        .env("DLM_SERVER_PEER", "1=127.0.0.1:1, 2=b:2,\r")
        .env("DLM_SERVER_DATA", "")
        .env("DLM_SERVER_LISTN", "x")
        .env("DLM_SERVER_SERVICE_HOST", "x")
        .output()
        .unwrap();
    let shown = succeeded(&output);
    for line in [
        "listen = \"127.0.0.1:1\"  # --listen",
        "session-lease-ms = 7000  # DLM_SERVER_SESSION_LEASE_MS",
        "peer = [\"1=127.0.0.1:1\",\"2=b:2\"]  # DLM_SERVER_PEER",
        &format!("data = \"d\"  # {}:1", file.path().display()),
        "log = \"info,raft_engine=warn\"  # default",
        "# tls-key is not set",
    ] {
        assert!(shown.lines().any(|one| one == line), "{line}: {shown}");
    }
    let warning =
        "dlm-server: DLM_SERVER_LISTN is not a setting; did you mean DLM_SERVER_LISTEN?\n";
    assert_eq!(String::from_utf8(output.stderr).unwrap(), warning);

    let output = program(&["--check", "--json", "--id", "3"])
        .output()
        .unwrap();
    let shown = String::from_utf8(output.stdout).unwrap();
    let document: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let id = serde_json::json!({ "value": 3, "source": "--id" });
    assert_eq!(document["settings"]["id"], id);
}

#[tokio::test]
async fn a_port_in_use_exits_with_1_and_one_line() {
    let server = serve().await;
    let listen = server.addr().to_string();
    let output = program(&["--log", "off", "--listen", &listen])
        .output()
        .unwrap();
    assert_contains(&failed(&output, 1), &[&listen, "--listen"]);
}

#[test]
fn the_server_logs_its_address_and_stops_on_sigterm() {
    let (mut server, line) = serving(&["--listen", "127.0.0.1:0"]);
    let (_, addr) = line.trim_end().rsplit_once(' ').unwrap();
    let addr: SocketAddr = addr.parse().unwrap_or_else(|_| panic!("{line}"));
    TcpStream::connect(addr).unwrap();

    let pid = server.0.id().to_string();
    let sent = Command::new("kill").args(["-TERM", &pid]).status().unwrap();
    assert!(sent.success());
    assert_eq!(server.0.wait().unwrap().code(), Some(0));
}

/// Two of three servers are permanently lost.
#[test]
fn force_single_lets_one_of_three_servers_run_alone() {
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().to_str().unwrap();
    let forced = |arguments: &[&str]| {
        let line = [&["force-single", "--data", dir], arguments].concat();
        let output = program(&line).output().unwrap();
        (output.status.code(), output::text(&output))
    };
    let (code, text) = forced(&["--yes"]);
    assert_eq!((code, text.lines().count()), (Some(1), 1), "{text}");
    assert!(text.contains(dir), "{text}");

    let identity = Identity {
        cluster: ClusterId(5),
        server: ServerId(1),
        server_identity: ServerIdentity(1),
    };
    let members = Members::new((1..=3).map(|number: u64| {
        let identity = ServerIdentity(number.into());
        let voter = true;
        (ServerId(number), Member { identity, voter })
    }));
    EngineStorage::create(data.path(), identity, Founding::Together(members)).unwrap();
    let (code, text) = forced(&[]);
    assert_eq!((code, text.lines().count()), (Some(2), 1), "{text}");
    assert!(text.contains("--yes"), "{text}");
    let cluster = |data: &std::path::Path| EngineStorage::open(data).unwrap().1.identity.cluster;
    assert_eq!(cluster(data.path()), ClusterId(5), "nothing was done");

    let (code, text) = forced(&["--yes"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("dlm server add"), "{text}");
    assert_ne!(cluster(data.path()), ClusterId(5));
    // The server now leads a cluster of one.
    serving(&["--listen", "127.0.0.1:0", "--data", dir]);
}

#[test]
fn check_warns_if_other_users_can_read_a_fences_password() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let table = "[[fence]]\nmachine = 'a'\nagent = '/bin/true'\noptions = { password = 'secret' }";
    for (text, mode, warns) in [
        (table, 0o644, true),
        (table, 0o600, false),
        ("fence-command = '/bin/true secret'", 0o604, true),
        ("id = 1", 0o644, false),
    ] {
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        let output = program(&["--check", "--config"])
            .arg(file.path())
            .output()
            .unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.success() && !said.contains("secret"),
            "{said}"
        );
        assert_eq!(said.contains("chmod 600"), warns, "{text} {mode:o}: {said}");
    }
}

//! Tests of the settings as a whole: precedence, conflicts and display. `tests/server/program.rs` covers the
//! environment.

use std::fs;

use tempfile::TempDir;

use super::*;

fn settings(flags: &[&str]) -> Settings {
    from_flags(flags).unwrap().settings
}

/// Asserts that the error is one line, which starts with `begins` and contains `has`.
#[track_caller]
fn refused_for(flags: &[&str], begins: &str, has: &str) {
    let line = from_flags(flags).unwrap_err().to_string();
    let fits = line.starts_with(begins) && line.contains(has);
    assert!(
        fits && !line.contains('\n') && !line.contains("secret"),
        "{flags:?}: {line}"
    );
}

struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Returns the TLS flags for a certificate that is its own authority.
    fn tls(&self, host: &str) -> [String; 3] {
        let made = rcgen::generate_simple_self_signed([host.into()]).unwrap();
        let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        [("cert", &cert), ("key", &key), ("ca", &cert)]
            .map(|(name, text)| format!("--tls-{name}={}", self.write(name, text)))
    }
}

#[test]
fn the_default_is_a_lone_server() {
    let loaded = from_flags::<&str>(&[]).unwrap();
    let alone = Settings::alone("127.0.0.1:7170".parse().unwrap());
    assert_eq!(format!("{:?}", loaded.settings), format!("{alone:?}"));
    assert_eq!(loaded.notes, Vec::<String>::new());
}

#[test]
fn a_flag_replaces_the_value_in_the_file() {
    let files = Files::new();
    let text = "\u{feff}allow-faults = true\r\npeer = ['2=a:1']\r\nid = 0\r\nsession-lease-ms-max = '9s'\r\n";
    let config = format!("--config={}", files.write("a.toml", text));
    let kept = settings(&[&config, "--id=3", "--data=d"]);
    assert!(kept.faults && kept.peers.contains_key(&ServerId(2)));
    assert_eq!(kept.session_limits.lease_us_max, 9_000_000);
    let replaced = settings(&[
        &config,
        "--id=3",
        "--data=d",
        "--allow-faults=FALSE",
        "--peer=1=b:1",
    ]);
    assert!(!replaced.faults && !replaced.peers.contains_key(&ServerId(2)));
}

#[test]
fn a_wrong_flag_is_named() {
    for flag in [
        "--id=0",
        "--listen=here",
        "--peer=",
        "--peer=2=dlm2",
        "--join=yes",
        "--log=a=loud",
        "--data=/etc/passwd",
        "--session-lease-ms=1",
        "--metrics-listen=127.0.0.1:7170",
    ] {
        let (name, _) = flag.split_once('=').unwrap();
        refused_for(&[flag], name, ": ");
    }
    refused_for(&["--config=no/such.toml"], "no/such.toml: cannot read", "");
}

#[test]
fn a_wrong_file_gets_its_line_and_cause() {
    let files = Files::new();
    let tables = [
        ("", "id = ", "not TOML"),
        ("id = 1\n", "id = 2", "not TOML"),
        ("", "data = \u{201c}a\u{201d}", "typographic quote"),
        ("", "listn = 'x'", "did you mean `listen`?"),
        ("", "config = 'x'", "there is no setting `config`"),
        ("", "id = '3'", "must be a number"),
        ("", "id = 0", "numbers start at 1"),
        ("", "join = 1", "expected a boolean"),
        ("", "peer = '1=a:1'", "expected a list"),
        ("", "session-lease-ms-max = '9'", "with a unit"),
        ("", "session-lease-ms-max = 0", "from 1 to"),
        ("", "servers = []", "need TLS"),
        ("", "[access]", "double brackets"),
        ("", "[[access]]", "missing field `name`"),
        ("", "[[access]]\nname = '*'", "need TLS"),
        (RULE, "admn = true", "did you mean `admin`?"),
        (RULE, "sessions-max = 4097", "from 1 to 4096"),
        (FENCE, "action = 'status'", "`action` must be"),
        (FENCE, "options.action = 'status'", "would keep the agent"),
        (FENCE, "options.plug = \"1\\naction=status\"", "one line"),
        (FENCE, "options.' action' = 'on'", "a word"),
        (FENCE, "options = 'password=secret'", "must be a table"),
        (FENCE, &FENCE.replace("one", "ONE"), "has a table already"),
        (FENCE, &FENCE.replace("one", "two"), "runs server 1 already"),
        ("[[fence]]\n", "agent = 'fence_none'", "no executable"),
    ];
    for (before, wrong, cause) in tables {
        let file = files.write("a.toml", &format!("# A remark.\n{before}{wrong}\n"));
        let line = before.lines().count() + 2;
        refused_for(&["--config", &file], &format!("{file}:{line}: "), cause);
    }
    let many = String::from_iter((0..25_000).map(|n| format!("key{n:05} = 'other'\n")));
    let file = files.write("a.toml", &many);
    refused_for(&["--config", &file], &format!("{file}:1: "), "`key00000`");
}

const RULE: &str = "[[access]]\nname = 'node*'\nlockspaces = ['*']\n";
const FENCE: &str = "[[fence]]\nmachine = 'one'\nagent = 'true'\nserver = 1\n";

#[test]
fn each_suspicious_setting_gets_one_warning() {
    for (flags, begins) in [
        (&["--log=info,debgu"][..], "--log: \"debgu\" is neither"),
        (&["--data=~/dlm"], "--data: the directory is literally"),
        (
            &["--fence-command=true"],
            "--fence-command: a server without",
        ),
        (&["--data=d", "--advertise=a:1"], "listen (not set): others"),
        (
            &[&THREE[..4], &["--id=4"]].concat(),
            "--id: server 4 is not in",
        ),
        (&["--config=/dev/null"], "/dev/null sets nothing"),
    ] {
        let notes = from_flags(flags).unwrap().notes;
        assert!(
            notes.len() == 1 && notes[0].starts_with(begins),
            "{notes:?}"
        );
    }
}

#[test]
fn only_a_server_on_loopback_runs_without_a_data_directory() {
    for host in [
        "192.0.2.9",
        "0.0.0.0",
        "[::]",
        "[2001:db8::1]",
        "[::ffff:192.0.2.9]",
    ] {
        for name in ["--listen", "--http-listen", "--metrics-listen"] {
            let flag = format!("{name}={host}:1");
            let flags = ["--data=d", &flag, "--insecure", "--advertise=localhost:1"];
            refused_for(&flags[1..], name, "--data");
            settings(&flags);
        }
    }
    for host in ["192.0.2.9", "[2001:db8::1]", "dlm1", "localhost.example"] {
        refused_for(&[&format!("--advertise={host}:1")], "--advertise", "--data");
    }
    for host in ["127.0.0.1", "127.9.9.9", "[::1]", "[::ffff:127.0.0.1]"] {
        settings(&[
            &format!("--listen={host}:1"),
            &format!("--http-listen={host}:2"),
        ]);
    }
}

/// The flags of server 2 in a cluster of three.
const THREE: [&str; 5] = [
    "--peer=1=127.0.0.1:1",
    "--peer=2=127.0.0.1:2",
    "--peer=3=127.0.0.1:3",
    "--data=no/such/directory",
    "--id=2",
];

#[test]
fn a_server_takes_its_own_address_from_the_peer_list() {
    let settings = settings(&THREE);
    assert_eq!(settings.advertise.as_str(), "127.0.0.1:2");
    assert_eq!(settings.peers.len(), 3);
    assert_eq!(
        settings.data.as_deref(),
        Some(Path::new("no/such/directory"))
    );
}

#[test]
fn a_server_adds_itself_to_its_peers() {
    let settings = settings(&["--peer=2=b:2", "--data=d", "--listen=127.0.0.1:9"]);
    let at: Vec<&str> = settings.peers.values().map(|at| at.as_str()).collect();
    assert_eq!(at, ["127.0.0.1:9", "b:2"]);
}

#[test]
fn inconsistent_peers_are_refused() {
    refused_for(&THREE[..3], "--peer", "--data");
    let another = [&THREE[..], &["--advertise=127.0.0.1:9"]].concat();
    refused_for(&another, "--advertise", "make them the same");
    let twice = [&THREE[..], &["--peer=3=127.0.0.1:9"]].concat();
    refused_for(&twice, "--peer", "server 3 is at");
    let same = [&THREE[..], &["--peer=4=127.0.0.1:1"]].concat();
    refused_for(&same, "--peer", "the same address");
    refused_for(
        &["--peer=2=b:2", "--data=d", "--listen=127.0.0.1:0"],
        "--listen",
        "--advertise",
    );
    refused_for(&["--join"], "--join", "--peer");
    refused_for(&["--join", "--peer=1=a:1", "--data=d"], "--join", "--peer");
    let many: Vec<String> = (1..=65)
        .map(|n| format!("--peer={n}=127.0.0.1:{n}"))
        .collect();
    let many: Vec<&str> = many
        .iter()
        .map(String::as_str)
        .chain(["--data=d"])
        .collect();
    refused_for(&many, "--peer", "at most 64");
}

#[test]
fn plain_text_needs_loopback_or_insecure() {
    refused_for(&["--listen=10.0.0.1:7170"], "--listen", "--insecure");
    settings(&["--listen=10.0.0.1:7170", "--insecure", "--data=d"]);
    refused_for(&["--listen=0.0.0.0:7170"], "--listen", "--advertise");
}

#[test]
fn a_free_port_is_advertised_when_it_is_known() {
    let bound = "127.0.0.1:5555".parse().unwrap();
    let free = settings(&["--listen=127.0.0.1:0"]);
    assert_eq!(free.advertised(bound).as_str(), "127.0.0.1:5555");
    let named = settings(&["--listen=127.0.0.1:0", "--advertise=localhost:1"]);
    assert_eq!(named.advertised(bound).as_str(), "localhost:1");
}

#[test]
fn fence_and_lease_settings_are_applied_and_validated() {
    let fenced = settings(&["--fence-command=sh -c 'exit 0'", "--fence-seconds=7"]);
    let fence = fenced.fence.unwrap();
    assert_eq!(fence.args, ["-c", "exit 0"]);
    assert_eq!(fence.time_limit, Duration::from_secs(7));
    assert_eq!(fenced.timing.fence_us_max, 7_000_000);
    refused_for(&["--fence-seconds=7"], "--fence-seconds", "--fence-command");

    let long = settings(&["--session-lease-ms=60000", "--server-lease-ms=1000"]).timing;
    assert_eq!(
        (long.session_lease_us, long.server_lease_us),
        (60_000_000, 1_000_000)
    );
    assert_eq!(long.check(), Ok(()));
    refused_for(
        &["--session-lease-ms=1000"],
        "--session-lease-ms",
        "is the minimum",
    );
    refused_for(
        &["--server-lease-ms=10"],
        "--server-lease-ms",
        "is the minimum",
    );
    refused_for(
        &["--server-lease-ms=60000"],
        "--server-lease-ms",
        "lengthen the other lease",
    );
}

/// The printed settings are a valid file that yields the same settings.
#[test]
fn printed_settings_load_as_a_file() {
    let files = Files::new();
    let arguments = [
        &THREE[..],
        &[
            "--fence-command=true",
            "--metrics-listen=127.0.0.1:9",
            "--join",
        ],
    ]
    .concat();
    let first = from_flags(&arguments).unwrap();
    let file = files.write("a.toml", &first.effective.to_string());
    let second = from_flags(&["--config", &file]).unwrap();
    assert_eq!(
        format!("{:?}", second.settings),
        format!("{:?}", first.settings)
    );
}

#[test]
fn the_fence_commands_arguments_and_the_agents_options_are_never_shown() {
    let files = Files::new();
    let table = format!("{FENCE}options = {{ password = 'secret', plug = 3, ssl = true }}");
    let file = files.write("a.toml", &table);
    let loaded = from_flags(&["--fence-command=true -P secret", "--config", &file]).unwrap();
    let options = [("password", "secret"), ("plug", "3"), ("ssl", "1")];
    let options = options.map(|(name, value)| (name.into(), value.into()));
    assert_eq!(loaded.settings.fence_agents[0].options, options);
    let effective = loaded.effective;
    let shown = format!("{effective} {effective:?} {}", effective.json());
    assert!(!shown.contains("secret"), "{shown}");
    // A copy of the printed settings must not run the command without its arguments.
    let file = files.write("a.toml", shown.split("[[fence]]").next().unwrap());
    refused_for(&["--config", &file], &file, "write them again");
    for line in [
        "true 'secret",
        "'true -P secret'",
        "P=secret true",
        "no-such-program secret",
    ] {
        refused_for(&["--fence-command", line], "--fence-command", "");
    }
}

/// The example file is valid except that its TLS files do not exist here, and it and the manual mention all settings.
#[test]
fn the_example_file_is_valid_and_every_setting_is_documented() {
    let (files, text) = (Files::new(), include_str!("../../../docs/dlm-server.toml"));
    let config = format!("--config={}", files.write("a.toml", text));
    let tls = files.tls("dlm1.example");
    let loaded = from_flags(&[&config, &tls[0], &tls[1], &tls[2]]).unwrap();
    assert_eq!(loaded.settings.timing, Timing::DEFAULT);
    assert_eq!((loaded.settings.peers.len(), loaded.notes), (3, vec![]));
    let (manual, shown) = (
        include_str!("../../../docs/servers.md"),
        loaded.effective.json(),
    );
    let command = Options::augment_args(Command::new("dlm-server"));
    for flag in command.get_arguments().skip(1) {
        let name = flag.get_long().unwrap();
        assert!(text.contains(&format!("{name} = ")), "{name}");
        let is_its_row = |row: &str| row.starts_with("| `") && row.contains(&format!("`{name}`"));
        assert!(manual.lines().any(is_its_row), "{name}");
        assert!(shown["settings"][name].is_object(), "{name}");
    }
}

#[test]
fn tls_needs_all_three_files_rules_and_a_fitting_certificate() {
    let files = Files::new();
    let [cert, key, ca] = &files.tls("127.0.0.1");
    let config = &format!("--config={}", files.write("a.toml", RULE));
    refused_for(&[cert, key, ca], "--tls-ca", "[[access]]");
    refused_for(&[cert, ca, config], "tls-key (not set)", "set this one too");
    refused_for(
        &["--tls-cert=no", key, ca, config],
        "--tls-cert",
        "cannot read",
    );
    refused_for(
        &[cert, "--tls-key=no", ca, config],
        "--tls-key",
        "cannot read",
    );
    refused_for(
        &[cert, key, "--tls-ca=no", config],
        "--tls-ca",
        "cannot read",
    );
    let with = |more: &[&'static str]| [&[cert.as_str(), key, ca, config], more].concat();
    refused_for(&with(&["--insecure"]), "--insecure", "TLS is set up");
    refused_for(
        &with(&["--advertise=localhost:1"]),
        "--tls-cert",
        "at localhost",
    );
    refused_for(&with(&THREE), "--tls-cert", "`servers`");
}

#[test]
fn all_parts_of_a_rule_are_shown_but_never_the_key() {
    let files = Files::new();
    let [cert, key, ca] = &files.tls("127.0.0.1");
    let rule =
        format!("{RULE}look = ['a,b']\norders = ['b']\nsessions = ['c']\nsessions-max = 1_000");
    let config = &format!("--config={}", files.write("a.toml", &rule));
    let first = from_flags(&[cert, key, ca, config]).unwrap();
    assert!(first.notes[0].contains("a.toml:1: \"a,b\" is one name"));
    assert!(!format!("{first:?}").contains("BEGIN"));
    assert_eq!(first.effective.json()["access"][0]["sessions-max"], 1000);
    let caller = first.settings.access.caller(&["node7".into()]);
    assert_eq!(caller.lockspace("vol"), Ok(()));
    let shown = files.write("b.toml", &first.effective.to_string());
    assert_eq!(
        settings(&["--config", &shown]).access,
        first.settings.access
    );
}

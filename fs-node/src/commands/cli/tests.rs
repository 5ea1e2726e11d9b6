//! Tests how the command line is parsed.

use super::*;
use clap::CommandFactory;
use clap::error::ErrorKind;

#[test]
fn clap_declaration_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn misspelt_variables_are_detected() {
    let set = [
        "GLOCKWORK_QUOTAS",
        "GLOCKWORK_LOCK",
        "GLOCKWORK_FENCED",
        "GLOCKWORK_FENCE",
    ]
    .map(String::from);
    assert_eq!(
        misspelt_variables(&set),
        [("GLOCKWORK_QUOTAS", "GLOCKWORK_QUOTA".into())]
    );
    assert!(endpoint("node1").is_err() && endpoint("a:1,b:1").is_err());
}

#[test]
fn durations_and_sizes_take_units() {
    let parsed = |line: &str| {
        let words = ["fs-node"].into_iter().chain(line.split(' '));
        format!("{:?}", Cli::try_parse_from(words).unwrap())
    };
    for (flag, with_unit, bare) in [
        ("mount v d --lease", "10s", "10"),
        ("mount v d --wait", "2m", "120"),
        ("mount v d --pause-max", "1h", "3600"),
        ("mount v d --hold-ms", "1s", "1000"),
        ("freeze v --timeout", "30s", "30"),
        ("vouch --wait", "5s", "5"),
        ("demo --seconds", "1m", "60"),
        ("bench --turn-ms", "0.5s", "500"),
        ("add-journals v -J", "1g", "1024"),
        ("mkfs v -J", "32m", "32"),
        ("mkfs v -c", "2MiB", "2"),
        ("mkfs v -r", "1G", "1024"),
        ("mkfs v -b", "2k", "2048"),
    ] {
        let [with_unit, bare] = [with_unit, bare].map(|it| parsed(&format!("{flag} {it}")));
        assert_eq!(with_unit, bare);
    }
}

#[test]
fn missing_or_unknown_arguments_are_usage_errors() {
    for (line, kind) in [
        (&["fs-node", "mkfs"][..], ErrorKind::MissingRequiredArgument),
        (&["fs-node", "run"], ErrorKind::MissingRequiredArgument),
        (&["fs-node", "demo", "--colour"], ErrorKind::UnknownArgument),
        (&["fs-node", "explode"], ErrorKind::InvalidSubcommand),
        (
            &["fs-node", "run", "--volume", "v", "--listen", "x"],
            ErrorKind::ValueValidation,
        ),
    ] {
        assert_eq!(
            Cli::try_parse_from(line).unwrap_err().kind(),
            kind,
            "{line:?}"
        );
    }
}

#[test]
fn the_later_of_syncfs_and_nosyncfs_wins() {
    for (flags, nosyncfs) in [
        ("--syncfs --nosyncfs", true),
        ("--nosyncfs --syncfs", false),
    ] {
        let words = ["fs-node", "mount", "v", "d"].into_iter();
        let cli = Cli::try_parse_from(words.chain(flags.split(' '))).unwrap();
        assert!(matches!(cli.command, Command::Mount(args) if args.nosyncfs == nosyncfs));
    }
}

//! Opens what each release has stored: a server's data, a volume and a run's document. `tests/upgrade/record` has made
//! them in `tests/data/released`. The agent's journals and the sessions' records have tests beside their code.

use std::fs;
use std::path::Path;

use dlm_admin::internal::volumes;
use dlm_locks::GlockName;
use fs_core::gfs2::Blocks;
use fs_core::gfs2::generation::Marks;
use fs_core::rollback::Count;
use glockwork_testing::programs::program;
use glockwork_testing::{recorded, repository};
use glockwork_volume::mkfs::Uuid;
use glockwork_volume::{Access, Device};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use tests::process::Servers;

const RELEASES: [&str; 7] = [
    "71cda8e", "4ddf87b", "0208ed0c", "c9c9d6fb", "471ada41", "ed9e852c", "e9b04e29",
];

/// Copies a release's files to a temporary directory.
fn unpack(release: &str) -> TempDir {
    fn copy(from: &Path, to: &Path) {
        if from.is_dir() {
            fs::create_dir_all(to).unwrap();
            for entry in fs::read_dir(from).unwrap() {
                let name = entry.unwrap().file_name();
                copy(&from.join(&name), &to.join(name));
            }
        } else if from.extension().is_some_and(|it| it == "zst") {
            recorded::write(&recorded::unpack_file(from), &to.with_extension(""));
        } else {
            fs::copy(from, to).unwrap();
        }
    }
    let dir = tempfile::tempdir().unwrap();
    copy(&repository("tests/data/released").join(release), dir.path());
    dir
}

/// Runs a command that must succeed, and parses its output.
async fn json_of(command: &mut Command) -> Value {
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Checks that `now` has all that the file `stored` has. Later versions may add fields.
fn assert_keeps(stored: &Path, now: &Value) {
    fn compare(place: &str, stored: &Value, now: &Value) {
        match (stored, now) {
            (Value::Object(stored), Value::Object(_)) => {
                for (key, value) in stored {
                    compare(&format!("{place}.{key}"), value, &now[key]);
                }
            }
            (Value::Array(stored), Value::Array(now)) if stored.len() == now.len() => {
                for (nth, (stored, now)) in stored.iter().zip(now).enumerate() {
                    compare(&format!("{place}[{nth}]"), stored, now);
                }
            }
            _ => assert_eq!(stored, now, "{place}"),
        }
    }
    let value = serde_json::from_slice(&fs::read(stored).unwrap()).unwrap();
    compare(&stored.display().to_string(), &value, now);
}

#[tokio::test]
async fn a_server_keeps_a_pending_fence_and_raises_its_tokens() {
    for release in RELEASES {
        let dir = unpack(release);
        let data = dir.path().join("server");
        // A starved `dlm` must not lose its session.
        let flags = ["--session-lease-ms", "60000", "--data"];
        let servers = Servers::new(1, &[&flags[..], &[data.to_str().unwrap()]].concat()).await;
        let dlm = || servers.dlm_command();

        let print_token = "lock --lockspace jobs kept -- printenv GLOCKWORK_TOKEN";
        let token = json_of(dlm().args(print_token.split(' '))).await;
        let stored = fs::read_to_string(dir.path().join("token")).unwrap();
        let stored: u64 = stored.trim().parse().unwrap();
        assert!(token.as_u64().unwrap() > stored, "{release}: {token}");

        let sessions = json_of(dlm().args(["sessions", "--json"])).await;
        let mut sessions = sessions["sessions"].as_array().unwrap().iter();
        let node = sessions.find(|session| session["name"] == "stored");
        assert_eq!(node.expect(release)["state"], "dead", "{release}");
    }
}

#[tokio::test]
async fn a_crashed_volume_has_the_same_files_after_its_replay() {
    for release in RELEASES {
        let dir = unpack(release);
        let fs_node = async |arguments: &str| {
            let mut command = Command::new(program("fs-node"));
            json_of(command.current_dir(&dir).args(arguments.split(' '))).await
        };
        let replay = fs_node("replay --json --no-cluster-check volume").await;
        assert_eq!(replay["journals"][0]["state"], "replayed", "{release}");
        let tree = fs_node("inspect volume tree --json").await;
        assert_keeps(&dir.path().join("tree.json"), &tree);
    }
}

#[tokio::test]
async fn a_volume_has_the_generation_of_its_record_in_the_servers_log() {
    for release in ["ed9e852c", "e9b04e29"] {
        let dir = unpack(release);
        let data = dir.path().join("server");
        let servers = Servers::new(1, &["--data", data.to_str().unwrap()]).await;
        let endpoints = dlm_locks::Servers::parse(&servers.endpoints()).unwrap();
        let table = volumes::list(&endpoints).await.unwrap();
        let [record] = &table.records[..] else {
            panic!("{table:?}");
        };
        let device = Device::find(&dir.path().join("recorded"), Access::Read).unwrap();
        let superblock = device.superblock();
        assert_eq!(record.uuid, Uuid(superblock.uuid).to_string());
        assert!(record.generation > 0 && !record.short_lease, "{record:?}");
        let marks = Marks::find(&device, superblock.master.address).unwrap();
        assert_eq!(marks.generation(record.id).unwrap(), record.generation);
    }
}

#[test]
fn a_volume_keeps_the_write_counter_of_its_journal() {
    let dir = unpack("e9b04e29");
    let path = dir.path().join("volume");
    let device = Device::find(&path, Access::Read).unwrap();
    let marks = Marks::find(&device, device.superblock().master.address).unwrap();
    let at = marks.address(0).unwrap();
    let block = device.read(at, GlockName::inode(at)).unwrap();
    let count = Count::decode(&block).expect("a counter");
    assert!(count.value > 0 && count.flushed <= count.value, "{count:?}");
}

#[test]
fn a_run_document_keeps_every_value() {
    for release in RELEASES {
        let dir = unpack(release);
        let runs = glockwork_runs::directory::load(dir.path()).unwrap();
        let loaded = serde_json::to_value(&runs[0]).unwrap();
        assert_keeps(&dir.path().join("run.json"), &loaded);
    }
}

//! Runs the laboratory in a container with Docker's defaults, whose seccomp profile denies userfaultfd.

use std::process::{self, Command};

use glockwork_testing::needs::has_docker;
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use serde_json::Value;

/// Runs every workload on two nodes.
const WORKLOADS: &str = r#"cd /tmp
dlm-server --data server 2>/dev/null &
fs-node mkfs -q -j 2 -J 8 volume 256m
for n in 1 2; do fs-node run --volume volume --name node$n & done
for _ in $(seq 300); do [ "$(dlm node list 2>&1 | grep -c works)" = 2 ] && break; sleep .2; done
for group in cross same-file counters mixed; do dlm workload --group $group --seconds 1 --no-save; done"#;

/// An image of our programs, which is removed on drop.
struct Image(String);

impl Image {
    fn make() -> Self {
        let image = Self(format!("glockwork-defaults-{}", process::id()));
        let mut make = Command::new(repository("deploy/image"));
        make.arg("--from")
            .arg(program("fs-node").with_file_name(""));
        assert!(make.arg(&image.0).status().unwrap().success());
        image
    }

    /// Checks a script's exit status, and returns its standard output and its standard error.
    fn run(&self, user: &str, script: &str, code: i32) -> [String; 2] {
        let mut docker = Command::new("docker");
        docker.args("run --rm --pull never --network none --user".split(' '));
        let ran = docker
            .args([user, &self.0, "sh", "-ec", script])
            .output()
            .unwrap();
        let [out, errors] =
            [&ran.stdout, &ran.stderr].map(|it| String::from_utf8_lossy(it).into_owned());
        assert_eq!(ran.status.code(), Some(code), "{script}: {out}{errors}");
        [out, errors]
    }

    fn demo(&self, user: &str, flags: &str, code: i32) -> Value {
        let [out, errors] = self.run(user, &format!("fs-node demo --json {flags}"), code);
        let report: Value = serde_json::from_str(&out).expect(&errors);
        assert_eq!(report["page_faults"], "page protection");
        report
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["rmi", &self.0]).output();
    }
}

#[test]
fn the_demo_and_the_workloads_need_no_userfaultfd_and_find_a_lost_write() {
    if !has_docker() {
        return;
    }
    let image = Image::make();
    for user in ["root", "glockwork"] {
        let report = image.demo(user, "--stress", 0);
        assert_eq!(report["parts"][0]["outcome"], "deadlock", "{report}");
        assert_eq!(report["parts"][1]["outcome"], "livelock", "{report}");
        let runs = report["policies"].as_array().unwrap();
        assert_eq!(runs.len(), fs_node::Policy::ALL.len());
        for run in runs {
            assert_eq!(run["data_errors"], 0, "{run}");
            assert_eq!(run["deadlocked"], run["policy"] == "block", "{run}");
            assert!(run["deadlocked"] == true || run["ops"] != 0, "{run}");
        }
    }
    let report = image.demo("root", "--policy ordered --seconds 1 --skip-write-backs", 1);
    assert_ne!(report["policies"][0]["data_errors"], 0);

    let [out, errors] = image.run("glockwork", WORKLOADS, 0);
    assert_eq!(out.matches("The run was clean.").count(), 4, "{out}");
    assert!(errors.contains("with page protection"), "{errors}");

    for refused in ["exec /tmp/v -- cat /glockwork/x", "bench fault"] {
        let script = format!("fs-node mkfs -q -J 8 /tmp/v 64m; fs-node {refused}");
        let [_, errors] = image.run("root", &script, 1);
        assert!(errors.contains("--device /dev/userfaultfd"), "{errors}");
    }
}

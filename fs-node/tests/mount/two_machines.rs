//! Runs the example for two machines in docs/mount.md as it is written, and then kills and fences one of the nodes.

use std::fs;

use glockwork_testing::needs::has;
use glockwork_testing::net::free_address;
use glockwork_testing::programs::program;

use crate::stage::Stage;

#[test]
fn the_manuals_two_machines_share_a_volume_and_wait_for_a_fence() {
    let Some(stage) = Stage::new() else { return };
    if !has("openssl", stage.command("openssl").arg("version").output()) {
        return;
    }
    fs::File::create(&stage.volume)
        .unwrap()
        .set_len(1 << 30)
        .unwrap();
    let (Some(one), Some(two)) = (stage.device(), stage.device()) else {
        return;
    };
    let page = include_str!("../../../docs/mount.md").replace("\\\n", "");
    let block = page
        .split("```")
        .find(|block| block.contains("openssl req"));
    let (here, address) = (stage.path(""), free_address());
    let (host, here) = (address.split(':').next().unwrap(), here.display());
    let programs = program("dlm").with_file_name("");
    let mut script = format!("PATH={}:$PATH; mkdir one two\n", programs.display());
    // Unlike a shared disk, a loop device over a local image is not fenced by default.
    script += "export GLOCKWORK_FENCED=true\n";
    // One machine stands for both, each with a device and a directory of its own.
    for (machine, line) in block
        .unwrap()
        .lines()
        .filter_map(|line| line.split_once("# "))
    {
        let device = match machine {
            "one" | "both" if !line.starts_with("scp") => &one.path,
            "two" => &two.path,
            _ => continue,
        };
        let line = line
            .replace("0.0.0.0:7170", &address)
            .replace("one:7170", &address)
            .replace("DNS:one", &format!("IP:{host}"))
            .replace("/etc/", &here.to_string())
            .replace("/var/lib/", &here.to_string())
            .replace("/mnt", &format!("{here}{machine}"))
            .replace("/dev/shared", &device.display().to_string());
        script += &match line.strip_suffix(" &") {
            Some(server) => format!("{server} >by-hand.log 2>&1 &\n"),
            None => format!("{line}\n"),
        };
    }
    script += r#"
        cat one/file
        echo last >two/file && sync two/file
        kill -KILL "$(pgrep -f "^fs-node mount .*name two .*$PWD")"
        until dlm status | grep -q 'dlm fence confirm'; do sleep 0.2; done
        dlm fence confirm two >/dev/null
        cat one/file
        fs-node umount one"#;
    let said = stage.sh(&stage.path(""), &script);
    assert!(said.ends_with("hello\nlast\n"), "{said}");
    stage.fsck();
}

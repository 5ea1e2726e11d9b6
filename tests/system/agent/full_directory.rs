//! Tests the agent while another program has filled the filesystem of its directory, as happens to `/run`.

use std::fs;

use dlm_core::{Mode, RequestFlags};
use dlm_socket::{Call, Kind};
use glockwork_testing::needs::SmallDisk;
use rustix::io::Errno;

use super::stage::{LONG_LEASE_MS, Stage, request, try_lock, unlock, wait_for};

#[tokio::test]
async fn a_full_filesystem_costs_no_held_lock_and_no_restart() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let small = stage.path("one");
    let Some(_disk) = SmallDisk::at(&small, 8 << 10) else {
        return;
    };
    let (mut one, two) = (stage.agent("one", &[]).await, stage.agent("two", &[]).await);
    let [here, there] = [&one, &two].map(|agent| agent.open(Kind::Create, "disk").unwrap());
    let leader = try_lock(&here, "leader").unwrap();
    let fill = || {
        fs::write(
            small.join(format!("filler{}", rand::random::<u64>())),
            vec![1; 8 << 20],
        )
    };
    fill().unwrap_err();

    let name = |number: usize| format!("{number:064}");
    let mut held = Vec::new();
    let refusal = loop {
        match try_lock(&here, &name(held.len())) {
            Ok(lock) => held.push(lock),
            Err(errno) => break errno,
        }
    };
    assert_eq!(refusal, Errno::NOSPC);
    one.until_it_says("refuses new locks", 1).await;
    // These conversions write more than the journal's files can hold.
    for round in 0..4000 {
        if round % 2000 == 0 {
            fill().unwrap_err();
            one.crash().await;
        }
        let conversion = request("", Mode::Ex, RequestFlags::CONVERT);
        wait_for(
            &here,
            Call {
                lock: leader,
                ..conversion
            },
        )
        .unwrap();
    }
    for name in ["leader", &name(0), &name(held.len() - 1)] {
        assert_eq!(try_lock(&there, name), Err(Errno::AGAIN));
    }
    unlock(&here, held[0]).unwrap();

    for entry in fs::read_dir(&small).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("filler") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    try_lock(&here, "new").unwrap();
}

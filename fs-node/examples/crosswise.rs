//! Two nodes write their own file with direct I/O, each from a mapping of the other's.
//!
//! ```console
//! $ dlm-server &
//! $ fs-node mkfs -j 2 volume.img 256m
//! $ cargo run --example crosswise -- volume.img ordered    # with block it hangs, and dlm graph shows why
//! ```

use std::{env, thread};

use anyhow::Context;
use dlm_locks::{HoldTime, Servers};
use fs_node::{CACHE_PAGES_DEFAULT, Node, NodeConfig, OnWithdraw, Protection, QuotaMode, Share};

const BYTES: usize = 64 << 10;
const WRITES: usize = 2000;

fn main() -> anyhow::Result<()> {
    let (one, two) = (start("one")?, start("two")?);
    let (x, y) = (file(&one, "crosswise-x")?, file(&one, "crosswise-y")?);
    thread::scope(|threads| {
        let other = threads.spawn(|| write(&two, y, x));
        write(&one, x, y).and_then(|()| other.join().expect("no panic"))
    })?;
    one.stop()?;
    Ok(two.stop()?)
}

fn write(node: &Node, target: u64, mapped: u64) -> anyhow::Result<()> {
    let task = node.task("writer");
    let mapping = node.map(mapped, 0, BYTES, Share::Shared, Protection::ReadWrite)?;
    let mut cycles = 0;
    for _ in 0..WRITES {
        // This holds the glock of `target`, and needs that of `mapped` to fault the buffer in.
        cycles += task
            .direct_write(target, 0, &[mapping.buf(0, BYTES)])?
            .lock_cycles;
    }
    println!("{WRITES} writes to inode {target} from inode {mapped}: {cycles} lock cycles");
    Ok(())
}

/// Makes a file with blocks, because a write into a hole would not be direct.
fn file(node: &Node, name: &str) -> anyhow::Result<u64> {
    let task = node.task("files");
    let inode = task
        .resolve(name)
        .or_else(|_| task.create_file(task.root(), name))?;
    task.allocate(inode, 0..BYTES as u64, false)?;
    Ok(inode)
}

fn start(name: &str) -> anyhow::Result<Node> {
    let argument = |at: usize| env::args().nth(at).context("give a volume and a policy");
    Ok(Node::start(NodeConfig {
        name: name.into(),
        volume: argument(1)?.into(),
        policy: argument(2)?.parse()?,
        servers: env::var("GLOCKWORK_ENDPOINTS")
            .map_or_else(|_| Ok(Servers::default()), |list| list.parse())?,
        lockspace: None,
        fenced: false,
        hold: HoldTime::default(),
        cache_pages_max: CACHE_PAGES_DEFAULT,
        quotas: QuotaMode::Off,
        allow_faults: false,
        on_withdraw: OnWithdraw::default(),
    })?)
}

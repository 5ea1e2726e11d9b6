//! `fs-node grow` and `fs-node add-journals`, which add space or journals to a volume. If the volume is mounted on this
//! host, the mount's daemon does the work. Otherwise the command runs a node itself, as `mount --alone` does.

use std::io::{Write, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{anyhow, ensure};
use fs_node::Node;
use fs_node::node::{Cancel, Grown, Growth, Sharing};

use crate::commands::cli::{AddJournalsArgs, GrowArgs, GrowthArgs};
use crate::commands::host::daemons::{Daemon, Field};
use crate::commands::host::directory::{self, NOT_MOUNTED};
use crate::commands::{config, offline};

type Grow<'a> = &'a dyn Fn(Growth) -> anyhow::Result<Grown>;

pub(crate) fn grow(args: &GrowArgs) -> anyhow::Result<ExitCode> {
    with_node(&args.volume, &|grow| {
        let grown = grow(Growth::Space { bytes: args.size })?;
        let [before, now] =
            [grown.bytes_before, grown.bytes].map(|bytes| (bytes + (1 << 19)) >> 20);
        let said = match (grown.bytes > grown.bytes_before, args.size) {
            (true, _) => format!("has grown from {before} to {now} MiB"),
            (false, Some(_)) => format!("is {now} MiB already"),
            (false, None) => {
                format!("fills its device of {now} MiB already; enlarge the device first")
            }
        };
        Ok(writeln!(stdout(), "the volume {said}")?)
    })
}

pub(crate) fn add_journals(args: &AddJournalsArgs) -> anyhow::Result<ExitCode> {
    with_node(&args.volume, &|grow| {
        for _ in 0..args.journals {
            let journals = grow(Growth::Journal {
                mib: args.journal_size,
            })?
            .journals;
            writeln!(stdout(), "the volume has {journals} journals now")?;
        }
        Ok(())
    })
}

fn with_node(
    args: &GrowthArgs,
    work: &dyn Fn(Grow<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let path = &args.path;
    let about = |error: &dyn std::fmt::Display| anyhow!("{}: {error}", path.display());
    if let Some(at) = find_mount(path)? {
        work(&|growth| fs_node::mount::grow(&at, growth).map_err(|error| about(&error)))?;
        return Ok(ExitCode::SUCCESS);
    }
    let _reserved = offline::keep_for_growth(path, &args.cluster)?;
    let config = config::lone_node(path, args.quota);
    let node = Node::start_for_mount(config, Sharing::Alone, &Cancel::default())?;
    let worked = work(&|growth| node.grow(growth).map_err(|error| about(&error)));
    let stopped = node.stop();
    worked?;
    stopped?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the mount that `path` names, by its directory or by its volume.
fn find_mount(path: &Path) -> anyhow::Result<Option<PathBuf>> {
    let shown = path.display();
    let resolved = directory::resolve(path).map_err(|_| {
        anyhow!("{shown} cannot be found; name a mount point, a device or an image")
    })?;
    if directory::mounted_on(&resolved).is_some() {
        return Ok(Some(resolved));
    }
    ensure!(!resolved.is_dir(), "{shown}: {NOT_MOUNTED}");
    let mut daemons = Daemon::all().filter(|daemon| daemon.has(Field::Volume, &resolved));
    Ok(daemons.find_map(|daemon| {
        let at = PathBuf::from(daemon.get(Field::Directory)?);
        (directory::mounted_on(&at)? == daemon.get(Field::Identity)?).then_some(at)
    }))
}

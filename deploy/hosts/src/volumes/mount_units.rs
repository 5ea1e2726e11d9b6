//! The systemd generator that gives each enabled `glockwork-mount@` service a mount unit, such as `srv-data.mount`.
//!
//! `RequiresMountsFor=` refers only to mount units, so systemd would not order such a service after a volume that a
//! service mounts. The generated unit mounts nothing itself: its mount helper, `mount.glockwork-unit`, starts the
//! service and waits for it. A generator (systemd.generator(7)) also covers the volumes that were set up manually or by
//! an earlier version, and leaves no file behind.
//!
//! The mount unit must not be stopped before the service. Its `umount` would take the volume from the programs that are
//! ordered only after the service, and would remove the tmpfs that may protect the mount point. So the mount unit has
//! no dependency on the service and no default dependencies, and `glockwork-mounts.target` delays a stop that it
//! inherits from a parent directory's mount. The service's `ExecStop=` waits for the mount unit's users instead.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path};

use anyhow::{Context, Result};

use super::unit::Unit;
use crate::store::Store;

/// Writes the mount units into the directory `output`. Reports and skips a volume whose settings are invalid.
pub fn generate_mount_units(store: &Store, output: &Path) {
    let services = enabled_services(store);
    for (directory, service) in &services {
        if !can_be_mount_unit(store, directory, &services) {
            store.system.say(&format!(
                "{directory:?} cannot have a mount unit, so RequiresMountsFor= does not wait for {service}; give \
                 DIRECTORY a plain path without symbolic links"
            ));
        } else if let Err(why) = write_unit(output, directory, service) {
            store.system.say(&format!("{why:#}"));
        }
    }
}

/// Lists the enabled services by their mount points. A disabled service is left out, because something else, such as
/// Pacemaker, may be in charge of its directory.
fn enabled_services(store: &Store) -> BTreeMap<String, String> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let links = ["/etc/systemd/system", "/run/systemd/system"]
        .into_iter()
        .flat_map(|directory| entries(&store.place(directory)))
        .map(|entry| entry.path())
        .filter(|path| {
            path.extension()
                .is_some_and(|end| end == "wants" || end == "requires")
        })
        .flat_map(|directory| entries(&directory));
    let services = links.filter_map(|link| {
        let service = link.file_name().into_string().ok()?;
        let instance = service
            .strip_prefix("glockwork-mount@")?
            .strip_suffix(".service")?
            .into();
        Some((Unit { store, instance }.next_directory().ok()?, service))
    });
    services.collect()
}

/// Returns whether systemd accepts the directory in `Where=`. A unit that cannot start would keep its users from
/// starting.
fn can_be_mount_unit(store: &Store, directory: &str, volumes: &BTreeMap<String, String>) -> bool {
    let path = Path::new(directory);
    let is_plain = path.parent().is_some()
        && !directory.contains(char::is_control)
        && !directory.ends_with([' ', '\\'])
        && path.components().all(|it| it != Component::ParentDir);
    // Do not look into a volume, which may be paused. systemd waits for its generators.
    let is_volume = |path: &Path| volumes.keys().any(|it| path == Path::new(it));
    let has_link = path
        .ancestors()
        .filter(|it| !it.ancestors().skip(1).any(is_volume))
        .any(|it| store.place(&it.to_string_lossy()).read_link().is_ok());
    is_plain && !has_link
}

fn write_unit(output: &Path, directory: &str, service: &str) -> Result<()> {
    // The `After=` line repeats a part of the service's order, so that systemd can detect an ordering cycle.
    let text = format!(
        "# glockwork-mount-generator has written this file, so that RequiresMountsFor= waits for the volume.\n\
         [Unit]\n\
         DefaultDependencies=no\n\
         After=basic.target network-online.target remote-fs-pre.target\n\
         Before=glockwork-mounts.target\n\
         \n\
         [Mount]\n\
         What={service}\n\
         Where={}\n\
         Type=glockwork-unit\n\
         TimeoutSec=infinity\n",
        directory.replace('%', "%%")
    );
    let path = output.join(mount_unit_name(directory));
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Escapes a path as `systemd-escape --path --suffix=mount` does.
fn mount_unit_name(directory: &str) -> String {
    let mut name = String::new();
    for byte in directory.trim_start_matches('/').bytes() {
        match byte {
            b'/' => name.push('-'),
            b'.' if !name.is_empty() => name.push('.'),
            b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b':' | b'_' => name.push(byte.into()),
            _ => name += &format!("\\x{byte:02x}"),
        }
    }
    name + ".mount"
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::sync::Arc;

    use super::*;
    use crate::Linux;

    #[test]
    fn each_enabled_service_with_a_plain_directory_gets_a_mount_unit() {
        let (root, output) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = Store::new(root.path(), Arc::new(Linux { program: "test" }));
        let wants = store.place("/etc/systemd/system/multi-user.target.wants");
        fs::create_dir_all(&wants).unwrap();
        fs::create_dir_all(store.directory()).unwrap();
        symlink("srv", store.place("/link")).unwrap();
        for (instance, value) in [
            ("plain", "/srv/data/ # ours"),
            ("odd", "'/.a-b/c.d 5%\u{e4}'"),
            ("disabled", "/srv/other"),
            ("linked", "/link/data"),
            ("relative", "data"),
            ("damaged", "'/srv/damaged"),
        ] {
            let settings = store.directory().join(format!("mount-{instance}.conf"));
            fs::write(settings, format!("DIRECTORY={value}\n")).unwrap();
            if instance != "disabled" {
                let link = wants.join(format!("glockwork-mount@{instance}.service"));
                fs::write(link, "").unwrap();
            }
        }

        generate_mount_units(&store, output.path());

        let read = |name| fs::read_to_string(output.path().join(name)).unwrap();
        let plain = read("srv-data.mount");
        assert!(plain.contains("\nWhat=glockwork-mount@plain.service\nWhere=/srv/data\n"));
        let odd = read(r"\x2ea\x2db-c.d\x205\x25\xc3\xa4.mount");
        assert!(odd.contains("\nWhere=/.a-b/c.d 5%%\u{e4}\n"));
        assert_eq!(fs::read_dir(output.path()).unwrap().count(), 2);
    }
}

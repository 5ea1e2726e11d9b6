//! The identity file in a lock server's directory: a short, human-readable text that names the cluster and the server.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use dlm_core::ServerId;
pub use glockwork_proto::founding::ClusterId;

use super::StorageError;
use super::format::{DRAFT_FILE, digest};
use crate::members::ServerIdentity;

/// The newest format of a server's directory.
pub const FORMAT: u32 = 1;

pub const FILE: &str = "identity";

/// Computes the id of the cluster that these servers found together. Each of them computes it independently.
///
/// The id is 128-bit FNV-1a (offset basis 0x6c62272e07bb014262b821756295c58d, prime 2^88 + 0x13b, from the IETF draft)
/// over the servers in id order: the id in 8 bytes and the identity in 16, both little-endian. Identities are random
/// and cannot be chosen, so a non-cryptographic hash is enough to distinguish clusters.
#[must_use]
pub fn cluster_of(identities: &BTreeMap<ServerId, ServerIdentity>) -> ClusterId {
    let mut hash = FNV_OFFSET;
    for (server, identity) in identities {
        let (server, identity) = (server.0.to_le_bytes(), identity.0.to_le_bytes());
        hash = fnv(hash, server.into_iter().chain(identity));
    }
    ClusterId(hash)
}

const FNV_OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const FNV_PRIME: u128 = (1 << 88) + 0x13b;

fn fnv(hash: u128, bytes: impl IntoIterator<Item = u8>) -> u128 {
    let step = |hash: u128, byte| (hash ^ u128::from(byte)).wrapping_mul(FNV_PRIME);
    bytes.into_iter().fold(hash, step)
}

/// The cluster and server that a storage belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub server: ServerId,
    /// A random number, assigned when the storage was created.
    pub server_identity: ServerIdentity,
}

impl Identity {
    /// Returns the text of the file.
    #[must_use]
    pub fn render(&self) -> String {
        let text = format!(
            "format {FORMAT}\ncluster {:032x}\nserver {}\nidentity {:032x}\n",
            self.cluster.0, self.server.0, self.server_identity.0
        );
        let check = digest(0, text.as_bytes());
        format!("{text}check {check:016x}\n")
    }

    /// Checks whether `dir` has an identity file, readable or not, and thus a storage.
    #[must_use]
    pub fn is_kept_in(dir: &Path) -> bool {
        dir.join(FILE).exists()
    }

    pub fn load(dir: &Path) -> Result<Self, StorageError> {
        let file = dir.join(FILE);
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let empty = fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none());
                // A draft file means that the cluster is still being founded, so this server has acknowledged nothing.
                let new = empty || dir.join(DRAFT_FILE).exists();
                let dir = dir.to_owned();
                return Err(match new {
                    true => StorageError::NotCreated { dir },
                    false => StorageError::Missing { file },
                });
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let what = "it is not text".to_owned();
                return Err(StorageError::Identity { file, what });
            }
            Err(source) => {
                let what = format!("cannot read {}", file.display());
                return Err(StorageError::io(what, source));
            }
        };
        let found: Option<u32> = text
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("format ")?.parse().ok());
        if let Some(found) = found.filter(|&found| found > FORMAT) {
            let known = FORMAT;
            return Err(StorageError::Format { file, found, known });
        }
        let identity = parse(&text).filter(|identity| identity.render() == text);
        identity.ok_or_else(|| {
            let what = "its contents have changed".to_owned();
            StorageError::Identity { file, what }
        })
    }
}

fn parse(text: &str) -> Option<Identity> {
    let field = |name: &str| {
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    };
    Some(Identity {
        cluster: ClusterId(u128::from_str_radix(field("cluster")?, 16).ok()?),
        server: ServerId(field("server")?.parse().ok()?),
        server_identity: ServerIdentity(u128::from_str_radix(field("identity")?, 16).ok()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first three cases are FNV's published test vectors.
    #[test]
    fn the_cluster_id_depends_only_on_the_set_of_founders() {
        for (text, expected) in [
            ("", 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d),
            ("a", 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964),
            ("foobar", 0x343e_1662_793c_64bf_6f0d_3597_ba44_6f18),
        ] {
            assert_eq!(fnv(FNV_OFFSET, text.bytes()), expected, "{text:?}");
        }
        let number = |identities: &[(u64, u128)]| {
            let pairs = identities.iter();
            cluster_of(
                &pairs
                    .map(|&(server, identity)| (ServerId(server), ServerIdentity(identity)))
                    .collect(),
            )
        };
        let three = number(&[(1, 10), (2, 20), (3, 30)]);
        assert_eq!(number(&[(3, 30), (1, 10), (2, 20)]), three);
        for other in [
            &[(1, 10), (2, 20)][..],
            &[(1, 10), (2, 20), (3, 31)],
            &[(1, 10), (2, 20), (4, 30)],
            &[(1, 20), (2, 10), (3, 30)],
        ] {
            assert_ne!(number(other), three, "{other:?}");
        }
    }

    #[test]
    fn a_damaged_identity_file_is_rejected() {
        let identity = Identity {
            cluster: ClusterId(0xabc),
            server: ServerId(3),
            server_identity: ServerIdentity(0xdef),
        };
        let dir = tempfile::tempdir().expect("a directory");
        let load = || Identity::load(dir.path());
        assert!(matches!(load(), Err(StorageError::NotCreated { .. })));
        fs::write(dir.path().join(FILE), identity.render()).expect("saved");
        assert_eq!(load().expect("loaded"), identity);
        let file = dir.path().join(FILE);
        let text = fs::read(&file).expect("read");
        for at in 0..text.len() {
            let mut broken = text.clone();
            broken[at] ^= 1;
            fs::write(&file, &broken).expect("written");
            assert!(load().is_err(), "a flip in byte {at} must be detected");
            fs::write(&file, &text[..at]).expect("written");
            assert!(load().is_err(), "a file cut to {at} bytes must be refused");
        }
        fs::remove_file(&file).expect("removed");
        fs::write(dir.path().join("log"), b"").expect("written");
        assert!(matches!(load(), Err(StorageError::Missing { .. })));
    }
}

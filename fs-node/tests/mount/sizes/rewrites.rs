//! Tests that a reader never gets zeros from a file that another program keeps truncating and writing again.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use crate::site::{Site, on_two_mounts, together};

fn read_beside_rewrites(site: &Site<'_>, reader: usize, (bytes, rewrites): (usize, usize)) {
    let content = vec![b'x'; bytes];
    fs::write(site.path(0, "state"), &content).unwrap();
    together::<3, _>(|side, goes_on| {
        let (mut count, mut found) = (0, vec![0; 2 * bytes]);
        while goes_on(side > 0 || count >= rewrites) {
            count += 1;
            if side == 0 {
                fs::write(site.path(0, "state"), &content).unwrap();
                continue;
            }
            let file = File::open(site.path(reader, "state")).unwrap();
            let len = file.read_at(&mut found, 0).unwrap();
            assert!(!found[..len].contains(&0), "zeros among {len} bytes");
        }
    });
}

#[test]
fn a_reader_on_the_same_node_gets_no_zeros() {
    on_two_mounts(|site| read_beside_rewrites(site, 0, (100, 800)));
}

#[test]
fn a_reader_on_the_other_node_gets_no_zeros() {
    on_two_mounts(|site| read_beside_rewrites(site, 1, (100, 200)));
}

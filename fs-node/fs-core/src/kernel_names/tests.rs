//! Tests the size limits of [`KernelNames`], and the reuse of an inode number.

use super::*;

#[test]
fn a_new_inode_in_an_old_block_is_not_in_doubt() {
    for (formal, doubt) in [(1, Some(1)), (2, None)] {
        let (mut names, address) = (KernelNames::new(10), 7);
        for input in [
            Input::Found((1, b"old"), Inum { formal: 1, address }, None),
            Input::Revoked(1),
            Input::Found((2, b"new"), Inum { formal, address }, None),
        ] {
            names.step(Tick(0), input, &mut Vec::new());
        }
        assert_eq!(names.doubt((2, b"new"), address), doubt);
    }
}

#[test]
fn too_many_finds_start_one_sweep() {
    let (mut names, mut out) = (KernelNames::new(10), Vec::new());
    for address in 0..2 * FINDS_MAX as u64 {
        assert_eq!(out.is_empty(), address <= FINDS_MAX as u64);
        let (place, inum) = ((1, &address.to_le_bytes()[..]), Inum { formal: 1, address });
        names.step(Tick(0), Input::Found(place, inum, None), &mut out);
    }
    names.step(Tick(0), Input::Swept(1), &mut out);
    assert_eq!(out, [Output::Sweep(1, Vec::new())]);
    assert_eq!(names.directories[&1].finds.len(), FINDS_MAX - 1);
}

#[test]
fn no_name_is_cached_while_too_many_answers_are_unapplied() {
    let (mut names, mut out) = (KernelNames::new(10), Vec::new());
    let (place, formal, address) = ((1, &b"name"[..]), 1, 7);
    for thread in 0..UNAPPLIED_MAX as u32 {
        assert!(names.may_cache(place, address));
        let asker = Some(Asker { thread, request: 1 });
        let found = Input::Found(place, Inum { formal, address }, asker);
        names.step(Tick(0), found, &mut out);
    }
    assert!(!names.may_cache(place, address));
    names.step(Tick(0), Input::Heard(0), &mut out);
    assert!(names.may_cache(place, address));
}

#[test]
fn a_full_directory_only_renews_its_names() {
    let (mut names, mut out) = (KernelNames::new(10), Vec::new());
    let (thread, request) = (1, 1);
    for address in 0..NAMES_MAX as u64 {
        let (place, inum) = ((1, &address.to_le_bytes()[..]), Inum { formal: 1, address });
        assert!(names.may_cache(place, address));
        let found = Input::Found(place, inum, Some(Asker { thread, request }));
        names.step(Tick(0), found, &mut out);
    }
    assert!(!names.may_cache((1, b"new"), 7) && names.may_cache((1, &[0; 8]), 0));
    names.step(Tick(0), Input::Heard(thread), &mut out);
    names.step(Tick(10), Input::Tick, &mut out);
    assert!(names.may_cache((1, b"new"), 7));
}

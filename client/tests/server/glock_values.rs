//! Tests of a glock's value (the lock value block of its DLM lock), which one node sets and others read.

use dlm_locks::glocks::{GlockConfig, GlockError, HolderRequest, VALUE_BYTES};
use dlm_locks::{ClusterOptions, GlockName, GlockType, GlockValue, LockspaceOptions};
use dlm_locks::{State, ValueLength};
use tokio::runtime::Runtime;

use super::fixture::{
    FILE, Hooks, Node, PLAIN, client, fence, lockspace_of, request, server, two_nodes,
};
use crate::within;

const fn value(byte: u8) -> GlockValue {
    GlockValue {
        bytes: [byte; VALUE_BYTES],
        valid: true,
    }
}

async fn set(node: &Node, byte: u8) {
    let held = within(node.lock(State::Ex)).await.unwrap();
    held.set_value([byte; VALUE_BYTES]).unwrap();
    assert_eq!(held.value(), value(byte));
}

async fn read(node: &Node) -> GlockValue {
    within(node.lock(State::Sh)).await.unwrap().value()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_glock_value_set_on_one_node_is_read_on_another() {
    let (_server, a, b) = two_nodes().await;
    assert_eq!(read(&a).await, GlockValue::UNSET);
    set(&a, 1).await;
    assert_eq!(read(&b).await, value(1));
    set(&b, 2).await;
    assert_eq!(read(&a).await, value(2));
    assert_eq!(read(&b).await, value(2));

    // A holder in EX that sets no value leaves the old one.
    drop(within(a.lock(State::Ex)).await.unwrap());
    assert_eq!(read(&b).await, value(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn release_all_preserves_glock_values() {
    let (_server, a, b) = two_nodes().await;
    // A value lasts while any node has a lock on the resource, in any mode.
    assert_eq!(read(&b).await, GlockValue::UNSET);
    set(&a, 1).await;
    a.release_all().await;
    assert_eq!(read(&b).await, value(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_an_exclusive_holder_invalidates_the_glock_value() {
    let server = server().await;
    let doomed_runtime = Runtime::new().unwrap();
    let options = ClusterOptions::default();
    let lockspace = lockspace_of(&doomed_runtime, &server, "a", options).await;
    let of_a = doomed_runtime.spawn(async move {
        let a = Node::over(&lockspace, GlockConfig::default(), Hooks::default());
        set(&a, 1).await;
        a
    });
    let a = of_a.await.unwrap();
    let b = Node::start(&server, "b").await;
    assert_eq!(read(&b).await, value(1));
    let of_a = doomed_runtime.spawn(async move {
        set(&a, 2).await;
        a
    });
    let a = of_a.await.unwrap();
    let dead = a.client.id();
    doomed_runtime.shutdown_background();
    fence(&server, dead).await;

    let found = read(&b).await;
    assert_eq!((found.bytes, found.valid), (value(1).bytes, false));
    set(&b, 3).await;
    let c = Node::start(&server, "c").await;
    assert_eq!(read(&c).await, value(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn set_value_fails_without_a_writable_value_block() {
    let server = server().await;
    let a = Node::start(&server, "a").await;
    let shared = a.lock(State::Sh).await.unwrap();
    let refused = |name| Err(GlockError::NoValue { name });
    assert_eq!(shared.set_value([1; VALUE_BYTES]), refused(FILE));
    let name = GlockName {
        kind: GlockType::Iopen,
        number: 1,
    };
    let iopen = HolderRequest {
        name,
        ..request(State::Ex, PLAIN)
    };
    let iopen = a.glocks.lock_async(iopen).await.unwrap();
    assert_eq!(iopen.set_value([1; VALUE_BYTES]), refused(name));
    assert_eq!(iopen.value(), GlockValue::NONE);

    let value_length = ValueLength::new(8).unwrap();
    let short = LockspaceOptions {
        value_length,
        ..LockspaceOptions::default()
    };
    let client = client(&server, "short").await;
    let lockspace = client.lockspace_with("short", short).await.unwrap();
    let short = Node::over(&lockspace, GlockConfig::default(), Hooks::default());
    let held = short.lock(State::Ex).await.unwrap();
    assert_eq!(held.set_value([1; VALUE_BYTES]), refused(FILE));
    assert_eq!(held.value(), GlockValue::NONE);
}

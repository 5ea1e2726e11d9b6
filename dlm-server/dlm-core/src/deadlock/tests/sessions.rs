//! Tests of the deadlock detector with sessions that do not report their tasks, so each lock's owner counts as a task.
//! `held`, `waiting` and `converting` take a session, an owner and modes. The edge `1.10>2.20 b Holds` means that owner
//! 10 of session 1 waits for owner 20 of session 2 on the resource `b`. Owner 0 stands for a whole session.

use super::*;

const EX: Mode = Mode::Ex;
const PR: Mode = Mode::Pr;

/// Returns the resources of two sessions that took two locks in opposite orders.
fn opposite_orders() -> Vec<ResourceView> {
    vec![
        resource("a", vec![held(1, 10, EX), waiting(2, 20, EX)]),
        resource("b", vec![held(2, 20, EX), waiting(1, 10, EX)]),
    ]
}

#[test]
fn two_locks_in_opposite_orders_are_a_cycle() {
    let graph = build_at(Tick(1500), &opposite_orders(), &[]);
    assert_eq!(drawn(&graph), ["1.10>2.20 b Holds", "2.20>1.10 a Holds"]);
    assert_eq!(cycles(&graph), [["1.10>2.20 b Holds", "2.20>1.10 a Holds"]]);
    let edge = &graph.edges[0];
    assert_eq!((edge.wants, edge.holds, edge.waited_us), (EX, EX, 500));
    assert_eq!(
        build(&opposite_orders(), &[]).edges[0].waited_us,
        0,
        "without a time, a wait counts up to the latest change"
    );
}

#[test]
fn a_dead_session_blocks_others_but_has_no_waits() {
    let dead = BTreeSet::from([SessionId(2)]);
    let graph = build(&opposite_orders(), &[]).without_waits_of(&dead);
    assert_eq!(drawn(&graph), ["1.10>2.20 b Holds"]);
    assert!(graph.cycles.is_empty());
    let all = build(&opposite_orders(), &[]);
    assert_eq!(all.clone().without_waits_of(&BTreeSet::new()), all);
}

#[test]
fn a_deadlock_is_found_in_a_real_tables_view() {
    let mut table = table_of(2);
    for (number, (session, on)) in (1..).zip([(1, "a"), (2, "b"), (1, "b"), (2, "a")]) {
        let request = Input::Request {
            session: SessionId(session),
            op: OpId(number),
            lockspace: LOCKSPACE,
            lock: LockId(number),
            name: name(on),
            mode: EX,
            flags: RequestFlags::empty(),
            owner: Owner(9),
        };
        table.step(Tick(number), request, &mut Vec::new());
    }
    let graph = build_at(Tick(10), &table.view(Some(LOCKSPACE)), &[]);
    assert_eq!(cycles(&graph), [["1.9>2.9 b Holds", "2.9>1.9 a Holds"]]);
    let waited: Vec<_> = graph.edges.iter().map(|edge| edge.waited_us).collect();
    assert_eq!(waited, [7, 6]);
    assert_eq!(
        build(&table.view(Some(LockspaceId(2))), &[]),
        Graph::default()
    );
}

#[test]
fn a_ring_of_five_is_one_cycle_of_five() {
    let on = |n: u64| {
        resource(
            &format!("r{n}"),
            vec![held(n, 1, PR), waiting((n + 1) % 5, 1, EX)],
        )
    };
    let graph = build(&[on(0), on(1), on(2), on(3), on(4)], &[]);
    assert_eq!(graph.cycles.iter().map(Vec::len).collect::<Vec<_>>(), [5]);
    assert_eq!(
        cycles(&graph)[0][0],
        "0.1>4.1 r4 Holds",
        "a cycle begins with its smallest task"
    );

    let broken = build(&[on(0), on(1), on(2), on(3)], &[]);
    assert!(broken.cycles.is_empty());
}

#[test]
fn a_lock_waits_for_conflicting_locks_and_for_its_predecessor() {
    let locks = vec![
        held(1, 1, PR),
        held(2, 1, Mode::Nl),
        converting(3, 1, PR, EX),
        waiting(4, 1, Mode::Cw),
        waiting(5, 1, Mode::Nl),
    ];
    let graph = build(&[resource("r", locks)], &[]);
    assert_eq!(
        drawn(&graph),
        [
            "3.1>1.1 r Holds",
            "4.1>1.1 r Holds",
            "4.1>3.1 r Holds", // it keeps PR while it converts
            "4.1>3.1 r Queued",
            "5.1>4.1 r Queued", // NL conflicts with nothing, but waits for its turn
        ]
    );
    assert!(graph.cycles.is_empty());
}

#[test]
fn queue_order_can_close_a_cycle() {
    // Session 3's CR is compatible with session 1's, but is queued behind session 2's EX.
    let views = [
        resource(
            "a",
            vec![
                held(1, 1, Mode::Cr),
                waiting(2, 1, EX),
                waiting(3, 1, Mode::Cr),
            ],
        ),
        resource("b", vec![held(3, 1, EX), waiting(1, 1, EX)]),
    ];
    let expected = ["1.1>3.1 b Holds", "3.1>2.1 a Queued", "2.1>1.1 a Holds"];
    assert_eq!(cycles(&build(&views, &[])), [expected]);
}

#[test]
fn a_long_queue_has_a_bounded_number_of_edges() {
    let mut locks = vec![held(0, 1, EX)];
    locks.extend((1..=100).map(|session| waiting(session, 1, EX)));
    let graph = build(&[resource("r", locks)], &[]);
    let of_last = graph
        .edges
        .iter()
        .filter(|edge| edge.waiter == task(100, 1));
    assert_eq!(of_last.count(), 1 + QUEUED_EDGES_PER_WAIT_MAX);
    let to_next = |edge: &&Edge| edge.waiter.session.0 == edge.holder.session.0 + 1;
    assert_eq!(
        graph.edges.iter().filter(to_next).count(),
        100,
        "each lock waits for its predecessor"
    );
}

#[test]
fn a_session_can_deadlock_with_itself() {
    let two_tasks = [
        resource("a", vec![held(1, 10, EX), waiting(1, 20, EX)]),
        resource("b", vec![held(1, 20, EX), waiting(1, 10, EX)]),
    ];
    assert_eq!(
        cycles(&build(&two_tasks, &[])),
        [["1.10>1.20 b Holds", "1.20>1.10 a Holds"]]
    );

    let one_task = [resource("a", vec![held(1, 10, EX), waiting(1, 10, PR)])];
    assert_eq!(cycles(&build(&one_task, &[])), [["1.10>1.10 a Holds"]]);
}

#[test]
fn a_self_edge_of_a_session_without_tasks_is_not_a_cycle() {
    let graph = build(
        &[resource("a", vec![held(1, 0, EX), waiting(1, 0, EX)])],
        &[],
    );
    assert_eq!(drawn(&graph), ["1.0>1.0 a Holds"]);
    assert!(graph.cycles.is_empty(), "the ends may be different tasks");
}

#[test]
fn a_cycle_is_confirmed_only_if_both_graphs_have_the_same_waits_and_holds() {
    let first = build_at(Tick(2000), &opposite_orders(), &[]);
    let second = build_at(Tick(9000), &opposite_orders(), &[]);
    let confirmed = confirm(&first, &second);
    assert_eq!(confirmed, second, "only the waits have grown longer");
    assert_eq!(confirmed.cycles.len(), 1);

    for changed in [0, 1] {
        // The tasks are the same, but one hold or wait is new.
        let mut views = opposite_orders();
        views[0].locks[changed].serial += 1;
        let second = build_at(Tick(9000), &views, &[]);
        assert_eq!(second.cycles.len(), 1);
        let confirmed = confirm(&first, &second);
        assert_eq!((confirmed.cycles.len(), confirmed.edges), (0, second.edges));
    }
}

#[test]
fn a_stable_cycle_is_found_behind_a_shorter_new_one() {
    let ring = [
        resource("a", vec![held(1, 1, EX), waiting(2, 1, EX)]),
        resource("b", vec![held(2, 1, EX), waiting(3, 1, EX)]),
        resource("c", vec![held(3, 1, EX), waiting(1, 1, EX)]),
    ];
    let mut with_shortcut = ring.to_vec();
    with_shortcut.push(resource("d", vec![held(2, 1, EX), waiting(1, 1, EX)]));
    let (first, second) = (build(&ring, &[]), build(&with_shortcut, &[]));
    assert_eq!(second.cycles.iter().map(Vec::len).collect::<Vec<_>>(), [2]);
    let confirmed = confirm(&first, &second);
    assert_eq!(
        cycles(&confirmed),
        [["1.1>3.1 c Holds", "3.1>2.1 b Holds", "2.1>1.1 a Holds"]]
    );
}

//! Tests of the deadlock detector with nodes that report which tasks hold or await their cached locks (glocks). `held`,
//! `waiting` and `converting` take a session, an owner and modes. `holder` and `waiter` take a serial, a task and a
//! mode. The edge `1.4>2.5 b Holds` means that task 4 of node 1 waits for task 5 of node 2 on `b`.

use super::*;

const NL: Mode = Mode::Nl;
const EX: Mode = Mode::Ex;
const PR: Mode = Mode::Pr;
const CW: Mode = Mode::Cw;

#[test]
fn direct_io_into_each_others_mappings_is_a_cycle_through_a_pin() {
    // Each node writes its own file with direct I/O, from a mapping of the other node's file.
    let views = [
        resource("a", vec![held(1, 0, CW), waiting(2, 0, PR)]),
        resource("b", vec![held(2, 0, PR), converting(1, 0, NL, CW)]),
    ];
    let pin = HolderReport {
        role: Role::Pin,
        pins: 3,
        ..holder(21, 5, PR)
    };
    let reports = [
        node(
            1,
            vec![
                glock("a", vec![holder(11, 4, CW)]),
                glock("b", vec![waiter(12, 4, CW)]),
            ],
        ),
        node(
            2,
            vec![glock("a", vec![waiter(22, 5, PR)]), glock("b", vec![pin])],
        ),
    ];
    let graph = build(&views, &reports);
    assert_eq!(cycles(&graph), [["1.4>2.5 b Holds", "2.5>1.4 a Holds"]]);
    let edge = &graph.edges[graph.cycles[0][0]];
    assert_eq!((edge.role, edge.pins), (Role::Pin, 3));
    assert_eq!((edge.wants, edge.holds, edge.waited_us), (CW, PR, 7));
    assert_eq!((edge.waiter_serial, edge.holder_serial), (12, 21));

    // A hold stays the same if its pin count changes, but not if its serial does.
    let mut later = reports.clone();
    later[1].glocks[1].holders[0].pins = 9;
    assert_eq!(confirm(&graph, &build(&views, &later)).cycles.len(), 1);
    later[1].glocks[1].holders[0].serial = 99;
    assert!(confirm(&graph, &build(&views, &later)).cycles.is_empty());
}

#[test]
fn a_cached_lock_without_holders_causes_no_edge() {
    let views = [resource("a", vec![held(1, 0, EX), waiting(2, 0, EX)])];
    let wants = node(2, vec![glock("a", vec![waiter(1, 5, EX)])]);
    assert!(drawn(&build(&views, &[node(1, vec![]), wants.clone()])).is_empty());

    let reader = glock("a", vec![holder(1, 4, PR)]);
    let graph = build(&views, &[node(1, vec![reader.clone()]), wants]);
    assert_eq!(drawn(&graph), ["2.5>1.4 a Holds"]);

    // A node demotes EX to PR only after its own readers have finished too.
    let views = [resource("a", vec![held(1, 0, EX), waiting(2, 0, PR)])];
    let wants = node(2, vec![glock("a", vec![waiter(1, 5, PR)])]);
    let graph = build(&views, &[node(1, vec![reader]), wants]);
    assert_eq!(drawn(&graph), ["2.5>1.4 a Holds"]);
    assert_eq!(
        graph.edges[0].holds, EX,
        "the blocking mode is that of the node's lock"
    );
}

#[test]
fn a_task_behind_a_pending_demotion_waits_for_the_current_holders() {
    let views = [resource("a", vec![held(1, 0, PR), waiting(2, 0, EX)])];
    let reader = holder(1, 4, PR);
    let late = glock("a", vec![reader, waiter(2, 6, PR)]);
    let wants = node(2, vec![glock("a", vec![waiter(1, 5, EX)])]);
    let graph = build(&views, &[node(1, vec![late.clone()]), wants.clone()]);
    assert_eq!(drawn(&graph), ["1.6>1.4 a Queued", "2.5>1.4 a Holds"]);

    // While the node's lock is queued, the late task waits only for that lock's blockers.
    let views = [resource("a", vec![held(2, 0, EX), waiting(1, 0, PR)])];
    let graph = build(&views, &[node(1, vec![late]), wants]);
    assert!(drawn(&graph).is_empty());
}

#[test]
fn a_cycle_can_span_sessions_with_and_without_a_report() {
    let views = [
        resource("a", vec![held(1, 8, EX), waiting(2, 0, EX)]),
        resource("b", vec![held(2, 0, EX), waiting(1, 8, EX)]),
    ];
    let reports = [node(
        2,
        vec![
            glock("a", vec![waiter(1, 5, EX)]),
            glock("b", vec![holder(2, 5, EX)]),
        ],
    )];
    let graph = build(&views, &reports);
    assert_eq!(cycles(&graph), [["1.8>2.5 b Holds", "2.5>1.8 a Holds"]]);
}

#[test]
fn tasks_of_one_node_wait_for_each_other() {
    let views = [resource("a", vec![held(1, 0, EX)])];
    let local = vec![
        holder(1, 4, PR),
        holder(2, 5, PR),
        waiter(3, 6, EX),
        waiter(4, 7, PR),
        waiter(5, 8, PR),
    ];
    let graph = build(&views, &[node(1, vec![glock("a", local)])]);
    assert_eq!(
        drawn(&graph),
        [
            "1.6>1.4 a Holds",
            "1.6>1.5 a Holds",
            "1.7>1.6 a Queued",
            "1.8>1.6 a Queued",
        ]
    );
}

#[test]
fn a_task_can_wait_for_itself() {
    let views = [resource("a", vec![held(1, 0, PR)])];
    let local = vec![holder(1, 4, PR), waiter(2, 4, EX)];
    let graph = build(&views, &[node(1, vec![glock("a", local)])]);
    assert_eq!(cycles(&graph), [["1.4>1.4 a Holds"]]);
}

#[test]
fn a_waiter_has_no_edge_before_its_node_sends_the_request() {
    let views = [resource("a", vec![held(1, 0, PR), held(2, 0, PR)])];
    let reports = [
        node(1, vec![glock("a", vec![waiter(1, 4, EX)])]),
        node(2, vec![glock("a", vec![holder(1, 5, PR)])]),
    ];
    assert!(
        drawn(&build(&views, &reports)).is_empty(),
        "the node has not sent the request yet"
    );

    let no_lock = [resource("b", vec![held(2, 0, PR)])];
    let asked = [node(1, vec![glock("b", vec![waiter(1, 4, EX)])])];
    assert!(drawn(&build(&no_lock, &asked)).is_empty());
}

#[test]
fn every_task_that_the_grant_would_unblock_waits_for_the_other_node() {
    let views = [
        resource("a", vec![held(1, 0, EX), waiting(2, 0, PR)]),
        resource("b", vec![held(2, 0, EX), waiting(1, 0, EX)]),
    ];
    let queue = vec![waiter(1, 5, PR), waiter(2, 6, PR), waiter(3, 7, EX)];
    let reports = [
        node(
            1,
            vec![
                glock("a", vec![holder(1, 4, EX)]),
                glock("b", vec![waiter(2, 4, EX)]),
            ],
        ),
        // The cycle goes through task 6, which is second in the queue.
        node(
            2,
            vec![glock("a", queue), glock("b", vec![holder(4, 6, EX)])],
        ),
    ];
    let graph = build(&views, &reports);
    assert_eq!(cycles(&graph), [["1.4>2.6 b Holds", "2.6>1.4 a Holds"]]);
    let of_third: Vec<String> = drawn(&graph)
        .into_iter()
        .filter(|edge| edge.starts_with("2.7"))
        .collect();
    assert_eq!(of_third, ["2.7>2.5 a Queued", "2.7>2.6 a Queued"]);
}

#[test]
fn a_converting_node_blocks_others_until_its_conversion_ends() {
    // Node 2 holds PR without a local holder, and converts to CW for task 5. Node 3 blocks that. Node 1 waits for CW,
    // which conflicts with node 2's PR but not with its CW.
    let views = [resource(
        "a",
        vec![held(3, 0, PR), converting(2, 0, PR, CW), waiting(1, 0, CW)],
    )];
    let reports = [
        node(1, vec![glock("a", vec![waiter(1, 4, CW)])]),
        node(2, vec![glock("a", vec![waiter(2, 5, CW)])]),
        node(3, vec![glock("a", vec![holder(3, 6, PR)])]),
    ];
    assert_eq!(
        drawn(&build(&views, &reports)),
        [
            "1.4>2.5 a Holds",
            "1.4>2.5 a Queued",
            "1.4>3.6 a Holds",
            "2.5>3.6 a Holds",
        ]
    );

    // If node 2 has a local holder, the edge leads to that holder instead.
    let mut reports = reports;
    reports[1].glocks[0].holders.insert(0, holder(9, 7, PR));
    let drawn = drawn(&build(&views, &reports));
    let holds = drawn
        .iter()
        .filter(|edge| edge.starts_with("1.4") && edge.ends_with("Holds"));
    assert_eq!(
        holds.collect::<Vec<_>>(),
        ["1.4>2.7 a Holds", "1.4>3.6 a Holds"]
    );
}

#[test]
fn a_node_waits_behind_another_nodes_first_waiter() {
    let views = [resource(
        "a",
        vec![held(3, 0, NL), waiting(1, 0, EX), waiting(2, 0, EX)],
    )];
    let first = node(
        1,
        vec![glock("a", vec![waiter(1, 4, EX), waiter(2, 8, EX)])],
    );
    let second = node(2, vec![glock("a", vec![waiter(1, 5, EX)])]);
    let graph = build(&views, &[first, second.clone()]);
    assert_eq!(drawn(&graph), ["1.8>1.4 a Queued", "2.5>1.4 a Queued"]);

    let nobody_waits = node(1, vec![]);
    assert!(drawn(&build(&views, &[nobody_waits, second])).is_empty());
}

#[test]
fn a_glock_outside_the_view_is_left_out() {
    let local = vec![holder(1, 4, PR), waiter(2, 5, EX)];
    assert_eq!(
        build(&[], &[node(1, vec![glock("a", local)])]),
        Graph::default()
    );
}

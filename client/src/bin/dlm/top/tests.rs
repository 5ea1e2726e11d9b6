//! Tests of `dlm top` without a terminal: they feed sample data and keys to its state (`Model`), and check the screen.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use dlm_admin::events::EventKind;
use dlm_admin::graph::{Cycle, GraphSnapshot};
use dlm_admin::inspect::{Heard, Missed, News};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::Buffer;
use ratatui::style::Color;

use super::examples::{deadlock, event, event_update, full_coverage, inode, poll_update};
use super::model::{Model, Sort, Update};
use super::{draw, frame};

const SECOND: u64 = 1_000_000;

/// Builds a model with four seconds of data: resource 1 has the most grants, resource 2 the most callbacks.
fn model(graph: GraphSnapshot) -> (Model, u64) {
    let mut model = Model::new(SECOND);
    for second in 1..=4 {
        let now = second * SECOND + SECOND / 2;
        let mut events = Vec::new();
        for _ in 0..20 {
            events.push(event(EventKind::Granted, 1, 1));
        }
        for _ in 0..10 {
            events.push(event(EventKind::Granted, 2, 2));
            events.push(event(EventKind::Callback, 2, 2));
        }
        events.push(event(EventKind::Waits, 2, 3));
        model.apply(now, event_update(events));
        model.apply(now, poll_update(graph.clone(), 1000 * second));
    }
    (model, 5 * SECOND)
}

fn drawn(model: &Model, now_us: u64) -> Buffer {
    drawn_on(TestBackend::new(110, 36), model, now_us)
}

fn drawn_on(screen: TestBackend, model: &Model, now_us: u64) -> Buffer {
    let mut terminal = Terminal::new(screen).expect("a screen");
    let drawn = terminal.draw(|to| {
        let area = to.area();
        draw::screen(model, now_us, area, to.buffer_mut());
    });
    drawn.expect("drawing succeeds").buffer.clone()
}

fn screen_text(model: &Model, now_us: u64) -> String {
    frame::text(&drawn(model, now_us))
}

fn press(model: &mut Model, now_us: u64, keys: &str) {
    for each in keys.chars() {
        model.press(now_us, KeyCode::Char(each));
    }
}

fn names(model: &Model, now_us: u64) -> Vec<String> {
    let rows = model.hot(now_us).into_iter();
    rows.map(|(object, _)| object.resource()).collect()
}

#[test]
fn a_deadlock_is_red_and_on_top() {
    let (model, now) = model(deadlock());
    let frame = drawn(&model, now);
    let text = frame::text(&frame);
    let lines: Vec<&str> = text.lines().collect();
    assert!(
        lines[0].starts_with("dlm top  1 server (leader 1), 3 sessions, 5 locks, 3 waiting, "),
        "{text}"
    );
    assert!(lines[0].ends_with(" events/s, all slots seen"), "{text}");
    assert_eq!(lines[1], "DEADLOCK of 2 tasks:");
    assert!(
        lines[2].contains("node1/task0 waits for EX of volume inode 0x2"),
        "{text}"
    );
    assert_eq!(frame[(2, 1)].fg, Color::Red);
    assert_eq!(frame[(4, 2)].fg, Color::Red);
    assert!(
        text.contains("Hottest resources (3)") && text.contains("Longest waiters (3)"),
        "{text}"
    );

    // Nothing is red once the deadlock is gone.
    let mut model = model;
    let graph = GraphSnapshot {
        coverage: full_coverage(),
        ..GraphSnapshot::default()
    };
    model.apply(now, poll_update(graph, 5000));
    let frame = drawn(&model, now);
    assert!(!frame::text(&frame).contains("DEADLOCK"));
    assert!(frame.content().iter().all(|cell| cell.fg != Color::Red));
}

#[test]
fn deadlock_stays_on_top_if_a_poll_misses_it() {
    let (mut model, now) = model(deadlock());
    let cycle_update = |appeared: Vec<Cycle>, gone: Vec<Cycle>| {
        Update::News(News::Heard(Heard {
            appeared,
            gone,
            ..Heard::default()
        }))
    };
    let ring = model.cycles();
    model.apply(now, cycle_update(ring.clone(), Vec::new()));
    assert_eq!(model.cycles(), ring, "each is shown once");
    let graph = GraphSnapshot {
        silent: vec!["node1".into()],
        coverage: full_coverage(),
        ..GraphSnapshot::default()
    };
    model.apply(now, poll_update(graph, 5000));
    assert_eq!(model.cycles(), ring);
    model.apply(now, cycle_update(Vec::new(), ring));
    assert_eq!(model.cycles(), []);
}

#[test]
fn resources_are_sorted_by_the_chosen_key() {
    let (mut model, now) = model(deadlock());
    assert_eq!(names(&model, now), ["inode 0x1", "inode 0x2", "inode 0x3"]);
    press(&mut model, now, "c");
    assert_eq!(names(&model, now), ["inode 0x2", "inode 0x1", "inode 0x3"]);
    press(&mut model, now, "w");
    assert_eq!(names(&model, now)[0], "inode 0x3");
    press(&mut model, now, "n");
    assert_eq!(model.view.sort, Sort::Name);
    assert_eq!(names(&model, now)[0], "inode 0x1");
    let rates = model.rates(&inode(1), now);
    assert!((15.0..25.0).contains(&rates.grants), "{rates:?}");
    // Idle resources are not hot.
    assert_eq!(names(&model, now + 60 * SECOND), [""; 0]);
}

#[test]
fn longest_waiter_comes_first() {
    let (model, _) = model(deadlock());
    let waiters = model.waiters();
    let who: Vec<String> = waiters.iter().map(|one| one.task.to_string()).collect();
    assert_eq!(who, ["node1/task0", "node2/task0", "node3/task0"]);
    assert!(waiters[0].in_cycle && waiters[1].in_cycle && !waiters[2].in_cycle);
    assert_eq!(waiters[0].waited_us, 9 * SECOND);
}

#[test]
fn a_filter_is_typed_kept_and_dropped() {
    let (mut model, now) = model(deadlock());
    press(&mut model, now, "/0x2");
    assert!(screen_text(&model, now).contains("/0x2_"));
    assert_eq!(names(&model, now), ["inode 0x2"]);
    assert_eq!(model.waiters().len(), 1);
    model.press(now, KeyCode::Esc);
    assert_eq!(names(&model, now).len(), 3);
    press(&mut model, now, "/2/?q");
    model.press(now, KeyCode::Backspace);
    model.press(now, KeyCode::Enter);
    assert_eq!(names(&model, now).len(), 3);
    assert!(screen_text(&model, now).contains("Hottest resources like 2/? (3)"));
    model.press(now, KeyCode::Esc);
    assert!(!model.view.ended && model.view.filter.is_empty());
    model.press(now, KeyCode::Esc);
    assert!(model.view.ended);
}

#[test]
fn selection_follows_its_resource_when_rows_move() {
    let (mut model, now) = model(deadlock());
    model.press(now, KeyCode::Down);
    press(&mut model, now, "c");
    model.press(now, KeyCode::Enter);
    assert_eq!(model.view.detail, Some(inode(2)));
    model.press(now, KeyCode::Esc);
    model.press(now, KeyCode::Tab);
    for _ in 0..9 {
        model.press(now, KeyCode::Down);
    }
    model.press(now, KeyCode::Enter);
    assert_eq!(model.view.detail, Some(inode(0x102ab)));
    let ctrl_c = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    model.press(now, ctrl_c);
    assert!(model.view.ended);
}

#[test]
fn one_resource_is_shown_with_its_queue_and_its_time() {
    let (mut model, now) = model(deadlock());
    model.view.detail = Some(inode(0x102ab));
    let text = screen_text(&model, now);
    let has = |line: &str| assert!(text.contains(line), "{line} is missing:\n{text}");
    has("volume inode 0x102ab");
    has("held in CW (DF)   ████████████████████████████████████████ 100.0 %");
    has("with waiters      ████████████████████████████████████████ 100.0 %");
    has("granted     node1             CW (DF)");
    has("task0           holds CW (DF)");
    has("3 pages pinned");
    has("waiting     node3             EX");
    model.view.detail = Some(inode(0x77));
    assert!(screen_text(&model, now).contains("This resource has no locks."));
}

#[test]
fn node_cache_counters_are_shown_as_rates() {
    let (model, now) = model(GraphSnapshot::default());
    let text = screen_text(&model, now);
    let line = text
        .lines()
        .find(|line| line.starts_with("node2"))
        .expect(&text);
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_eq!(words, ["node2", "2", "2000", "90.0", "%", "100", "50"]);
}

#[test]
fn missing_data_is_shown_as_warnings() {
    let (mut model, now) = model(deadlock());
    let endpoint = "10.0.0.1:7170".to_owned();
    let why = "it stopped".to_owned();
    model.apply(now, Update::News(News::Lost { endpoint, why }));
    model.apply(now, Update::PollFailed("nobody answers".into()));
    let text = screen_text(&model, now);
    assert!(
        text.contains("lost the connection to 10.0.0.1:7170: it stopped"),
        "{text}"
    );
    assert!(
        text.contains("nobody answers") && text.contains("DEADLOCK"),
        "{text}"
    );
    let mut all = match event_update(Vec::new()) {
        Update::News(News::Heard(heard)) => heard,
        other => panic!("{other:?}"),
    };
    all.missed.push(Missed {
        server: 2,
        events: 77,
    });
    model.apply(now, Update::News(News::Heard(all)));
    model.apply(now, poll_update(GraphSnapshot::default(), 1));
    let warnings = model.warnings();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].starts_with("256 of 256 slots") && warnings[1].starts_with("77 events"));
}

#[test]
fn any_size_can_be_drawn() {
    let (mut model, now) = model(deadlock());
    for detail in [None, Some(inode(0x102ab))] {
        model.view.detail = detail;
        for (width, height) in [(1, 1), (10, 3), (40, 5), (500, 200)] {
            drawn_on(TestBackend::new(width, height), &model, now);
        }
    }
}

#[test]
fn svg_has_the_text_and_colours_of_the_screen() {
    let (model, now) = model(deadlock());
    let svg = frame::svg(&drawn(&model, now));
    assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"));
    assert!(
        svg.lines().any(
            |line| line.contains("fill=\"#ff6b6b\" font-weight=\"bold\"")
                && line.ends_with(">DEADLOCK of 2 tasks:</text>")
        ),
        "{svg}"
    );
    assert!(!svg.contains('\u{1b}'));
}

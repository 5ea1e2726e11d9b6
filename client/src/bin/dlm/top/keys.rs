//! Handles key presses in `dlm top`: sorting, filtering and selection.

use dlm_admin::graph::Object;

use super::model::{List, Model, Sort, View};

/// The maximum length of the filter in bytes, which exceeds that of any resource name.
const FILTER_MAX: usize = 128;

/// The keys that `dlm top` uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Character(char),
    Enter,
    Escape,
    Backspace,
    Tab,
    Up,
    Down,
    /// Ctrl-C.
    Interrupt,
}

impl Model {
    pub(super) fn press(&mut self, now_us: u64, key: Key) {
        if key == Key::Interrupt {
            self.view.ended = true;
        } else if self.view.is_typing() {
            self.view.edit_filter(key);
        } else {
            self.command(now_us, key);
        }
    }

    fn command(&mut self, now_us: u64, key: Key) {
        let view = &mut self.view;
        match key {
            Key::Character('q') => view.ended = true,
            Key::Escape | Key::Backspace if view.detail.is_some() => view.detail = None,
            Key::Escape if !view.filter.is_empty() => view.filter.clear(),
            Key::Escape => view.ended = true,
            Key::Character('/') => {
                view.detail = None;
                view.filter_before_typing = Some(view.filter.clone());
            }
            Key::Character('g') => view.sort = Sort::Grants,
            Key::Character('w') => view.sort = Sort::Waits,
            Key::Character('c') => view.sort = Sort::Callbacks,
            Key::Character('d') => view.sort = Sort::Demotions,
            Key::Character('n') => view.sort = Sort::Name,
            Key::Tab => {
                view.list = match view.list {
                    List::Hot => List::Waiters,
                    List::Waiters => List::Hot,
                }
            }
            Key::Up | Key::Character('k') => self.select(now_us, -1),
            Key::Down | Key::Character('j') => self.select(now_us, 1),
            Key::Enter => self.view.detail = self.selected(now_us),
            _ => {}
        }
    }

    /// Returns the selected row of a list, by default the first.
    pub(super) fn selected_row(&self, now_us: u64, list: List) -> usize {
        let found = match list {
            List::Hot => {
                let mut rows = self.hot(now_us).into_iter();
                rows.position(|(object, _)| self.view.hot.as_ref() == Some(&object))
            }
            List::Waiters => {
                let mut rows = self.waiters().into_iter();
                rows.position(|one| self.view.waiter == Some((one.task, one.object)))
            }
        };
        found.unwrap_or_default()
    }

    fn select(&mut self, now_us: u64, by: isize) {
        let list = self.view.list;
        let row = self.selected_row(now_us, list).saturating_add_signed(by);
        match list {
            List::Hot => {
                let rows = self.hot(now_us);
                let row = row.min(rows.len().saturating_sub(1));
                self.view.hot = rows.into_iter().nth(row).map(|(object, _)| object);
            }
            List::Waiters => {
                let rows = self.waiters();
                let row = row.min(rows.len().saturating_sub(1));
                let row = rows.into_iter().nth(row);
                self.view.waiter = row.map(|one| (one.task, one.object));
            }
        }
    }

    fn selected(&self, now_us: u64) -> Option<Object> {
        let row = self.selected_row(now_us, self.view.list);
        match self.view.list {
            List::Hot => {
                let mut rows = self.hot(now_us).into_iter();
                rows.nth(row).map(|(object, _)| object)
            }
            List::Waiters => {
                let mut rows = self.waiters().into_iter();
                rows.nth(row).map(|one| one.object)
            }
        }
    }
}

impl View {
    fn edit_filter(&mut self, key: Key) {
        match key {
            Key::Character(each) if self.filter.len() < FILTER_MAX => self.filter.push(each),
            Key::Backspace => drop(self.filter.pop()),
            Key::Enter => self.filter_before_typing = None,
            Key::Escape => self.filter = self.filter_before_typing.take().unwrap_or_default(),
            _ => {}
        }
    }
}

//! Handles key presses in `dlm top`: sorting, filtering and selection.

use crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use dlm_admin::graph::Object;

use super::model::{List, Model, Sort, View};

/// The maximum length of the filter in bytes, which exceeds that of any resource name.
const FILTER_MAX: usize = 128;

impl Model {
    pub(super) fn press(&mut self, now_us: u64, key: impl Into<KeyEvent>) {
        let key = key.into();
        let has_control = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            _ if key.kind == KeyEventKind::Release => {}
            KeyCode::Char('c') if has_control => self.view.ended = true,
            KeyCode::Char(_) if has_control => {}
            code if self.view.is_typing() => self.view.edit_filter(code),
            code => self.command(now_us, code),
        }
    }

    fn command(&mut self, now_us: u64, key: KeyCode) {
        let view = &mut self.view;
        match key {
            KeyCode::Char('q') => view.ended = true,
            KeyCode::Esc | KeyCode::Backspace if view.detail.is_some() => view.detail = None,
            KeyCode::Esc if !view.filter.is_empty() => view.filter.clear(),
            KeyCode::Esc => view.ended = true,
            KeyCode::Char('/') => {
                view.detail = None;
                view.filter_before_typing = Some(view.filter.clone());
            }
            KeyCode::Char('g') => view.sort = Sort::Grants,
            KeyCode::Char('w') => view.sort = Sort::Waits,
            KeyCode::Char('c') => view.sort = Sort::Callbacks,
            KeyCode::Char('d') => view.sort = Sort::Demotions,
            KeyCode::Char('n') => view.sort = Sort::Name,
            KeyCode::Tab => {
                view.list = match view.list {
                    List::Hot => List::Waiters,
                    List::Waiters => List::Hot,
                }
            }
            KeyCode::Up | KeyCode::Char('k') => self.select(now_us, -1),
            KeyCode::Down | KeyCode::Char('j') => self.select(now_us, 1),
            KeyCode::Enter => self.view.detail = self.selected(now_us),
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
    fn edit_filter(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(each) if self.filter.len() < FILTER_MAX => self.filter.push(each),
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Enter => self.filter_before_typing = None,
            KeyCode::Esc => self.filter = self.filter_before_typing.take().unwrap_or_default(),
            _ => {}
        }
    }
}

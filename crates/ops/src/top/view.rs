//! State of the interactive view: current prefix, sort order and selected row.

use super::rates::{ClientOrder, PrefixOrder, Rates};
use super::screen::{Key, Line, Style};
use super::table::{self, Table};
use rusd_ctl::print::iec_bytes;
use rusd_gocompat::quote;

/// The footer line.
const HELP: &str =
    "q quit   up/down select   enter open   backspace back   s sort prefixes   c sort clients";
/// Clients and slow requests each get at most 1/N of the lines.
const SHARE_DIVISOR: usize = 4;

/// The effect of a key press.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Exit.
    Quit,
    /// The prefix changed, so the members must be sampled again.
    Resample,
    /// Only the screen changes.
    Redraw,
}

pub struct View {
    /// The prefixes navigated through, the current one last.
    prefix_stack: Vec<Vec<u8>>,
    rates: Option<Rates>,
    order: (PrefixOrder, ClientOrder),
    /// Index of the selected prefix row.
    selected: usize,
}

impl View {
    pub fn new(prefix: Vec<u8>, order: (PrefixOrder, ClientOrder)) -> Self {
        Self { prefix_stack: vec![prefix], rates: None, order, selected: 0 }
    }

    pub fn prefix(&self) -> &[u8] {
        self.prefix_stack.last().map_or(&[], |prefix| prefix)
    }

    pub fn order(&self) -> (PrefixOrder, ClientOrder) {
        self.order
    }

    /// Replaces the displayed data. The selection follows its prefix.
    pub fn take(&mut self, rates: Rates) {
        let name = self
            .rates
            .as_ref()
            .and_then(|rates| rates.prefixes.get(self.selected))
            .map(|row| (row.name.clone(), row.is_key));
        self.rates = Some(rates);
        self.select(name);
    }

    fn select(&mut self, name: Option<(Vec<u8>, bool)>) {
        let Some(rates) = &self.rates else { return };
        // A selection on the first row stays there, to track the top entry.
        let index = name.filter(|_| self.selected > 0).and_then(|(name, is_key)| {
            rates.prefixes.iter().position(|row| row.name == name && row.is_key == is_key)
        });
        self.selected = index.unwrap_or(self.selected).min(rates.prefixes.len().saturating_sub(1));
    }

    pub fn press(&mut self, key: Key) -> Action {
        let Some(rates) = &mut self.rates else {
            return if key == Key::Quit { Action::Quit } else { Action::Redraw };
        };
        match key {
            Key::Quit => return Action::Quit,
            Key::Up => self.selected = self.selected.saturating_sub(1),
            Key::Down => {
                self.selected = (self.selected + 1).min(rates.prefixes.len().saturating_sub(1))
            }
            Key::Enter => {
                if let Some(row) = rates
                    .prefixes
                    .get(self.selected)
                    .filter(|row| !row.is_key && Some(&row.name) != self.prefix_stack.last())
                {
                    self.prefix_stack.push(row.name.clone());
                    self.selected = 0;
                    return Action::Resample;
                }
            }
            Key::Back if self.prefix_stack.len() > 1 => {
                self.prefix_stack.pop();
                self.selected = 0;
                return Action::Resample;
            }
            Key::Char('s') => {
                self.order.0 = next_choice(self.order.0, &PrefixOrder::NAMES);
                rates.sort(self.order);
            }
            Key::Char('c') => {
                self.order.1 = next_choice(self.order.1, &ClientOrder::NAMES);
                rates.sort(self.order);
            }
            Key::Back | Key::Char(_) => {}
        }
        Action::Redraw
    }

    /// Renders the screen.
    pub fn lines(&self, (_, rows): (usize, usize)) -> Vec<Line> {
        let Some(rates) = &self.rates else { return vec![(Style::Bold, "Loading...".into())] };
        let mut lines = vec![(Style::Bold, self.title(rates)), (Style::Plain, String::new())];
        add(&mut lines, table::members(&rates.members), rates.members.len(), None);
        lines.extend(
            rates.notes.iter().map(|note| (Style::Plain, rusd_gocompat::escape_unprintable(note))),
        );
        // Reserve lines for the other tables' headers and separators, and the footer.
        let left = rows.saturating_sub(lines.len() + 7);
        let part = |count: usize| count.min(left / SHARE_DIVISOR);
        let (clients, slow) = (part(rates.clients.len()), part(rates.slow_calls.len()));
        add(
            &mut lines,
            table::prefixes(&rates.prefixes),
            left.saturating_sub(clients + slow),
            Some(self.selected),
        );
        add(&mut lines, table::clients(&rates.clients), clients, None);
        add(&mut lines, table::slow_calls(&rates.slow_calls), slow, None);
        lines.truncate(rows.saturating_sub(1));
        lines.push((Style::Plain, HELP.into()));
        lines
    }

    fn title(&self, rates: &Rates) -> String {
        let keys = match self.prefix() {
            [] => "all keys".into(),
            prefix => format!("prefix {}", quote(prefix)),
        };
        let whole = rates.keys.as_ref().map(|keys| {
            format!(
                ": {} in {}, {} with history",
                keys.keys,
                iec_bytes(keys.bytes),
                iec_bytes(keys.history)
            )
        });
        format!("{keys}{}, sorted by {}", whole.unwrap_or_default(), self.order.0.name())
    }
}

/// Appends up to `rows` rows of a table, scrolled so that the selected one is visible.
fn add(lines: &mut Vec<Line>, table: Table, rows: usize, selected: Option<usize>) {
    if table.lines.is_empty() || rows == 0 {
        return;
    }
    lines.push((Style::Bold, table.header));
    let first = selected.map_or(0, |selected| (selected + 1).saturating_sub(rows));
    for (index, line) in table.lines.into_iter().enumerate().skip(first).take(rows) {
        lines.push((if selected == Some(index) { Style::Selected } else { Style::Plain }, line));
    }
    lines.push((Style::Plain, String::new()));
}

fn next_choice<T: Copy + PartialEq>(now: T, known: &[(&str, T)]) -> T {
    let index =
        known.iter().position(|(_, one)| *one == now).map_or(0, |index| (index + 1) % known.len());
    known[index].1
}

#[cfg(test)]
mod tests {
    use super::super::rates::PrefixRow;
    use super::*;

    fn view(count: u64) -> View {
        let row = |number: u64| PrefixRow {
            prefix: format!("/{number}/"),
            name: format!("/{number}/").into(),
            history: 1000 - number,
            changes_per_second: Some(number as f64),
            ..PrefixRow::default()
        };
        let mut view = View::new(Vec::new(), (PrefixOrder::Size, ClientOrder::Calls));
        view.take(Rates { prefixes: (0..count).map(row).collect(), ..Rates::default() });
        view
    }

    fn selected(view: &View, rows: usize) -> String {
        let lines = view.lines((80, rows));
        assert!(lines.len() <= rows, "{} of {rows}", lines.len());
        lines
            .into_iter()
            .filter(|(style, _)| *style == Style::Selected)
            .map(|(_, line)| line)
            .collect()
    }

    #[test]
    fn selected_row_is_always_visible() {
        let mut view = view(100);
        for index in 0..150 {
            assert!(selected(&view, 24).ends_with(&format!(" /{}/*", index.min(99))), "{index}");
            assert_eq!(view.press(Key::Down), Action::Redraw);
        }
        view.press(Key::Up);
        // After re-sorting, the selection keeps its index.
        view.press(Key::Char('s'));
        view.press(Key::Char('s'));
        assert!(selected(&view, 24).ends_with(" /1/*"), "{}", selected(&view, 24));
        assert!(view.lines((80, 3)).len() <= 3);
    }

    #[test]
    fn enter_descends_and_backspace_returns() {
        let mut view = view(3);
        view.press(Key::Down);
        assert_eq!((view.press(Key::Enter), view.prefix()), (Action::Resample, &b"/1/"[..]));
        assert_eq!((view.press(Key::Back), view.prefix()), (Action::Resample, &b""[..]));
        assert_eq!((view.press(Key::Back), view.press(Key::Quit)), (Action::Redraw, Action::Quit));
        let mut empty = View::new(Vec::new(), (PrefixOrder::Size, ClientOrder::Calls));
        assert_eq!(
            (empty.press(Key::Enter), empty.press(Key::Quit)),
            (Action::Redraw, Action::Quit)
        );
    }
}

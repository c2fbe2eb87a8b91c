//! Renders rows as text tables. Numbers are right-aligned; names, which may be long, come last.

use super::rates::{ClientRow, MemberRow, PrefixRow, Rates, SlowRow};
use rusd_ctl::print::iec_bytes;
use rusd_gocompat::escape_unprintable;

/// Rows per table when there is no terminal height to fit.
const MAX_ROWS: usize = 20;
/// How many of a client's most frequent requests are shown.
const MAX_TOP_REQUESTS: usize = 2;
/// Placeholder for an unknown value.
const UNKNOWN: &str = "-";

/// A rendered table: the header, and a line per row.
pub struct Table {
    pub header: String,
    pub lines: Vec<String>,
}

impl Table {
    /// The last `text_columns` columns hold text.
    fn new(header: &[&str], text_columns: usize, rows: Vec<Vec<String>>) -> Self {
        let width = |column: usize| {
            rows.iter()
                .map(|row| row[column].chars().count())
                .chain([header[column].len()])
                .max()
                .unwrap_or_default()
        };
        let widths: Vec<usize> = (0..header.len()).map(width).collect();
        let first_text_column = header.len() - text_columns;
        let names: Vec<String> = header.iter().map(|name| (*name).to_owned()).collect();
        Self {
            header: line(&names, &widths, first_text_column),
            lines: rows.iter().map(|row| line(row, &widths, first_text_column)).collect(),
        }
    }
}

/// Joins cells into a line. Those from `first_text_column` on are left-aligned.
fn line(cells: &[String], widths: &[usize], first_text_column: usize) -> String {
    let cells = cells.iter().zip(widths).enumerate().map(|(column, (cell, width))| {
        match column < first_text_column {
            true => format!("{cell:>width$}"),
            false => format!("{cell:width$}"),
        }
    });
    cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
}

/// Renders all tables, one after another.
pub fn all(rates: &Rates) -> Vec<String> {
    let mut lines = Vec::new();
    for (table, what) in [
        (members(&rates.members), "members"),
        (prefixes(&rates.prefixes), "prefixes"),
        (clients(&rates.clients), "clients"),
        (slow_calls(&rates.slow_calls), "slow requests"),
    ] {
        if table.lines.is_empty() {
            continue;
        }
        lines.push(table.header);
        let left = table.lines.len().saturating_sub(MAX_ROWS);
        lines.extend(table.lines.into_iter().take(MAX_ROWS));
        if left > 0 {
            lines.push(format!("and {left} more {what}"));
        }
        lines.push(String::new());
    }
    lines.extend(rates.notes.iter().map(|note| escape_unprintable(note)));
    lines
}

pub fn members(rows: &[MemberRow]) -> Table {
    let millis = |millis: f64| format!("{millis:.1}ms");
    let cells = |row: &MemberRow| -> Vec<String> {
        let why = row
            .error
            .as_ref()
            .map(|why| format!(": {}", escape_unprintable(why)))
            .unwrap_or_default();
        let name = format!("{}{why}", escape_unprintable(&row.name));
        if row.role == "down" {
            let nothing = [UNKNOWN; 5].map(str::to_owned);
            return nothing.into_iter().chain([row.role.to_owned(), name]).collect();
        }
        vec![
            row.behind_entries.to_string(),
            millis(row.answer_millis),
            row.sync_millis.map_or_else(|| UNKNOWN.into(), millis),
            figure(row.calls_per_second),
            iec_bytes(row.size_bytes),
            row.role.to_owned(),
            name,
        ]
    };
    Table::new(
        &["LAG", "LATENCY", "FSYNC", "REQ/S", "SIZE", "ROLE", "MEMBER"],
        2,
        rows.iter().map(cells).collect(),
    )
}

pub fn prefixes(rows: &[PrefixRow]) -> Table {
    let cells = |row: &PrefixRow| {
        vec![
            row.keys.to_string(),
            iec_bytes(row.bytes),
            iec_bytes(row.history),
            size(row.history_growth_per_second),
            figure(row.changes_per_second),
            row.watchers.map_or_else(|| UNKNOWN.into(), |watchers| watchers.to_string()),
            match row {
                PrefixRow { is_key: true, .. } => row.prefix.clone(),
                PrefixRow { is_total: true, .. } => format!("{}* (total)", row.prefix),
                _ => format!("{}*", row.prefix),
            },
        ]
    };
    Table::new(
        &["KEYS", "SIZE", "WITH HISTORY", "GROWTH/S", "WRITES/S", "WATCHERS", "PREFIX"],
        1,
        rows.iter().map(cells).collect(),
    )
}

pub fn clients(rows: &[ClientRow]) -> Table {
    let cells = |row: &ClientRow| {
        vec![
            figure(row.calls_per_second),
            figure(row.writes_per_second),
            size(row.written_bytes_per_second),
            size(row.sent_bytes_per_second),
            iec_bytes(row.written_bytes),
            row.watchers.to_string(),
            row.late_events.to_string(),
            row.refused.to_string(),
            escape_unprintable(&row.client),
            escape_unprintable(&row.user),
            escape_unprintable(
                &row.asks_for[..row.asks_for.len().min(MAX_TOP_REQUESTS)].join(", "),
            ),
        ]
    };
    let header = [
        "REQ/S",
        "WRITES/S",
        "WRITTEN/S",
        "SENT/S",
        "WRITTEN",
        "WATCHES",
        "LATE",
        "REFUSED",
        "CLIENT",
        "USER",
        "TOP REQUESTS",
    ];
    Table::new(&header, 3, rows.iter().map(cells).collect())
}

pub fn slow_calls(rows: &[SlowRow]) -> Table {
    let cells = |row: &SlowRow| {
        vec![
            format!("{}s", row.seconds_ago),
            format!("{}ms", row.took_millis),
            escape_unprintable(&row.method),
            escape_unprintable(&row.code),
            escape_unprintable(&row.client),
            escape_unprintable(&row.content),
        ]
    };
    Table::new(
        &["AGO", "TOOK", "SLOW REQUEST", "CODE", "CLIENT", "KEYS"],
        4,
        rows.iter().map(cells).collect(),
    )
}

fn figure(value: Option<f64>) -> String {
    match value {
        None => UNKNOWN.into(),
        Some(value) if value.abs() < 10.0 && value != 0.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.0}"),
    }
}

/// Formats a signed byte rate: compaction shrinks the history.
fn size(value: Option<f64>) -> String {
    let Some(value) = value else { return UNKNOWN.into() };
    format!("{}{}", if value <= -1.0 { "-" } else { "" }, iec_bytes(value.abs() as u64))
}

#[test]
fn numbers_are_aligned_and_names_come_last() {
    let row = |prefix: &str, keys, growth| PrefixRow {
        prefix: prefix.into(),
        keys,
        bytes: 1500,
        history: 3000,
        history_growth_per_second: growth,
        changes_per_second: Some(0.25),
        watchers: Some(0),
        ..PrefixRow::default()
    };
    let table = prefixes(&[
        row("/a/", 7, Some(-2048.0)),
        PrefixRow { is_key: true, ..row("/b", 123_456, None) },
    ]);
    assert_eq!(table.header, "  KEYS     SIZE  WITH HISTORY  GROWTH/S  WRITES/S  WATCHERS  PREFIX");
    assert_eq!(
        table.lines,
        [
            "     7  1.5 KiB       2.9 KiB  -2.0 KiB       0.2         0  /a/*",
            "123456  1.5 KiB       2.9 KiB         -       0.2         0  /b"
        ]
    );
}

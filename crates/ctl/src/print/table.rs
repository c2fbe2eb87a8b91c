//! Box-drawn tables for `-w table`, laid out as etcdctl's.

use super::OutputBuffer;

/// Prints a table with centered headers and right-aligned cells.
pub fn table(header: &[&str], rows: &[Vec<String>]) {
    let header: Vec<String> =
        header.iter().map(|name| name.to_uppercase().replace('_', " ")).collect();
    let width = |column: usize| {
        let cells = rows.iter().map(|row| &row[column]).chain([&header[column]]);
        cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let rule = |left: &str, between: &str, right: &str| {
        let parts: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}", parts.join(between))
    };
    let line = |cells: Vec<String>| format!("│ {} │", cells.join(" │ "));
    let mut text = OutputBuffer::default();
    text.line(rule("┌", "┬", "┐"));
    text.line(line(
        header.iter().zip(&widths).map(|(name, width)| format!("{name:^width$}")).collect(),
    ));
    if !rows.is_empty() {
        text.line(rule("├", "┼", "┤"));
    }
    for row in rows {
        text.line(line(
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}")).collect(),
        ));
    }
    text.line(rule("└", "┴", "┘"));
    super::stdout(&text.0);
}

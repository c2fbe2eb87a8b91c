//! A quiet start: on a terminal, a summary replaces the info lines of an ordinary startup.
//!
//! The lines are only held back, because they explain a startup that waits or migrates data.
//! Warnings and errors always pass.

use super::line::Line;

/// Several times as many as an ordinary startup logs.
const MAX_HELD_LINES: usize = 100;
/// At startup, these crates log only migrations and restores.
const MIGRATION_TARGETS: [&str; 3] = ["rusd_backup", "rusd_migration", "rusd_snapshot"];

/// The lines that are held back, while a quiet start lasts.
#[derive(Default)]
pub struct QuietStart(Option<Vec<Line>>);

impl QuietStart {
    pub fn begin(&mut self) {
        self.0 = Some(Vec::new());
    }

    /// Takes a line, and returns those to write now.
    pub fn filter(&mut self, line: Line, target: &str) -> Vec<Line> {
        let Some(held) = self.0.as_mut().filter(|_| line.level == "info") else {
            return vec![line];
        };
        held.push(line);
        let is_ordinary = held.len() < MAX_HELD_LINES
            && !MIGRATION_TARGETS.iter().any(|name| target.starts_with(name));
        if is_ordinary { Vec::new() } else { self.end() }
    }

    /// Returns the held lines. All later ones pass.
    pub fn end(&mut self) -> Vec<Line> {
        self.0.take().unwrap_or_default()
    }
}

#[test]
fn only_the_info_lines_of_an_ordinary_start_are_held() {
    let written = |lines: &[(&'static str, &str)]| -> usize {
        let mut quiet = QuietStart::default();
        quiet.begin();
        lines
            .iter()
            .map(|(level, target)| quiet.filter(Line::new(level, "", ""), target).len())
            .sum()
    };
    let info = ("info", "rusd::boot");
    assert_eq!(written(&[info, ("warn", ""), ("fatal", ""), info]), 2);
    assert_eq!(written(&[info, ("info", "rusd_migration::takeover"), info]), 3);
    assert_eq!(written(&[info; MAX_HELD_LINES]), MAX_HELD_LINES);
}

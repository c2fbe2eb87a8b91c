//! The terminal of `rusd top`: alternate screen, raw mode and key events.
//!
//! The terminal is restored on every exit, including signals other than SIGKILL.

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{Event, EventStream, KeyCode, KeyEvent, KeyModifiers};
use crossterm::style::{Attribute, Print, SetAttribute};
use crossterm::terminal::{
    self, Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen,
    LeaveAlternateScreen,
};
use crossterm::{execute, queue};
use futures::StreamExt;
use std::io::{self, Write};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver, Sender};

/// Key presses that are buffered while the view is busy.
const KEY_QUEUE_CAPACITY: usize = 64;
/// Columns and rows of a terminal that does not report its size.
const DEFAULT_SIZE: (usize, usize) = (80, 24);

/// A key press.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Char(char),
    Up,
    Down,
    Enter,
    Back,
    /// Also sent on a termination signal.
    Quit,
}

/// The style of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Plain,
    Bold,
    /// Reverse video.
    Selected,
}

/// A line without control characters.
pub type Line = (Style, String);

/// Owns the terminal until it is dropped.
pub struct Screen {
    keys: Sender<Key>,
}

impl Screen {
    /// Takes over the terminal and starts reading keys.
    pub fn open() -> io::Result<(Self, Receiver<Key>)> {
        // Handlers come first: an unhandled signal would leave the terminal in raw mode.
        let (keys, received) = mpsc::channel(KEY_QUEUE_CAPACITY);
        for kind in [
            SignalKind::interrupt(),
            SignalKind::terminate(),
            SignalKind::hangup(),
            SignalKind::quit(),
        ] {
            let (mut signals, keys) = (signal(kind)?, keys.clone());
            tokio::spawn(async move {
                signals.recv().await;
                let _ = keys.send(Key::Quit).await;
            });
        }
        terminal::enable_raw_mode()?;
        let screen = Self { keys: keys.clone() };
        execute!(io::stdout(), EnterAlternateScreen, Hide, DisableLineWrap)?;
        tokio::spawn(forward_keys(keys));
        Ok((screen, received))
    }

    /// Columns and rows.
    pub fn size(&self) -> (usize, usize) {
        match rustix::termios::tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                (size.ws_col.into(), size.ws_row.into())
            }
            _ => DEFAULT_SIZE,
        }
    }

    /// Draws the lines from the top, clipped to the terminal.
    pub fn show(&self, lines: &[Line]) {
        // crossterm's key stream does not end when the terminal closes, but writes fail.
        if self.draw(lines).is_err() {
            let _ = self.keys.try_send(Key::Quit);
        }
    }

    fn draw(&self, lines: &[Line]) -> io::Result<()> {
        let (columns, rows) = self.size();
        let mut frame = Vec::new();
        for (row, (style, line)) in (0..=u16::MAX).zip(lines.iter().take(rows)) {
            let attribute = match style {
                Style::Plain => Attribute::Reset,
                Style::Bold => Attribute::Bold,
                Style::Selected => Attribute::Reverse,
            };
            let visible: String = line.chars().take(columns).collect();
            queue!(frame, MoveTo(0, row), SetAttribute(attribute), Print(visible))?;
            queue!(frame, SetAttribute(Attribute::Reset), Clear(ClearType::UntilNewLine))?;
        }
        queue!(frame, Clear(ClearType::FromCursorDown))?;
        io::stdout().write_all(&frame)?;
        io::stdout().flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = execute!(io::stdout(), EnableLineWrap, Show, LeaveAlternateScreen);
        let _ = terminal::disable_raw_mode();
    }
}

async fn forward_keys(keys: Sender<Key>) {
    let mut events = EventStream::new();
    while let Some(Ok(event)) = events.next().await {
        if let Event::Key(event) = event
            && let Some(key) = binding(event)
            && keys.send(key).await.is_err()
        {
            return;
        }
    }
    let _ = keys.send(Key::Quit).await;
}

fn binding(event: KeyEvent) -> Option<Key> {
    // Raw mode delivers Ctrl-C and Ctrl-\ (as Ctrl-4) as keys, not as signals.
    Some(match (event.code, event.modifiers.contains(KeyModifiers::CONTROL)) {
        (KeyCode::Char('c' | '4'), true) | (KeyCode::Esc | KeyCode::Char('q'), false) => Key::Quit,
        (KeyCode::Up | KeyCode::Char('k'), false) => Key::Up,
        (KeyCode::Down | KeyCode::Char('j'), false) => Key::Down,
        (KeyCode::Enter | KeyCode::Right, false) | (KeyCode::Char('j'), true) => Key::Enter,
        (KeyCode::Backspace | KeyCode::Left, false) | (KeyCode::Char('h'), true) => Key::Back,
        (KeyCode::Char(character), false) => Key::Char(character),
        _ => return None,
    })
}

#[test]
fn keys_have_their_bindings() {
    let plain = |code| binding(KeyEvent::new(code, KeyModifiers::NONE));
    let control =
        |character| binding(KeyEvent::new(KeyCode::Char(character), KeyModifiers::CONTROL));
    assert_eq!(
        [KeyCode::Up, KeyCode::Char('j'), KeyCode::Right].map(plain),
        [Key::Up, Key::Down, Key::Enter].map(Some)
    );
    assert_eq!(
        [KeyCode::Left, KeyCode::Backspace, KeyCode::Esc].map(plain),
        [Key::Back, Key::Back, Key::Quit].map(Some)
    );
    assert_eq!((plain(KeyCode::Char('c')), control('c')), (Some(Key::Char('c')), Some(Key::Quit)));
    assert_eq!((plain(KeyCode::F(5)), control('z')), (None, None));
}

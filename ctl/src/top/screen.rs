//! The terminal: a screen of its own, which is gone afterwards, and keys without waiting for the
//! end of a line. However the program ends, the terminal is what it was; only after a kill it
//! isn't.

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, Write};
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver, Sender};

/// Another screen, without a cursor; and back.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// How many keys wait for somebody who is busy.
const WAITING_MAX: usize = 64;
/// What is shown on a terminal that doesn't say how large it is.
const USUAL: (usize, usize) = (80, 24);

/// A key that somebody presses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Letter(char),
    Up,
    Down,
    Enter,
    Back,
    /// Also if the program is told to end.
    Quit,
}

/// How a line looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Plain,
    Bold,
    /// Dark on light, or the other way round.
    Chosen,
}

/// A line, without anything that would control the terminal.
pub type Line = (Style, String);

/// The terminal, as long as it is ours.
pub struct Screen(Termios);

impl Screen {
    /// Takes it. Keys come until the program ends.
    pub fn open() -> io::Result<(Self, Receiver<Key>)> {
        let before = tcgetattr(io::stdin())?;
        // Signals come first, because one that ended the process would leave the terminal changed.
        let (keys, received) = mpsc::channel(WAITING_MAX);
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()] {
            let (mut signals, keys) = (signal(kind)?, keys.clone());
            tokio::spawn(async move {
                signals.recv().await;
                let _ = keys.send(Key::Quit).await;
            });
        }
        let mut ours = before.clone();
        ours.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON);
        // Whoever stops it would get back a terminal that isn't theirs.
        ours.special_codes[SpecialCodeIndex::VSUSP] = 0;
        tcsetattr(io::stdin(), OptionalActions::Now, &ours)?;
        let screen = Self(before);
        write(ENTER);
        tokio::spawn(read(keys));
        Ok((screen, received))
    }

    /// Columns and lines.
    pub fn size(&self) -> (usize, usize) {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
            _ => USUAL,
        }
    }

    /// Shows lines from the top. What doesn't fit is left out.
    pub fn show(&self, lines: &[Line]) {
        let (columns, rows) = self.size();
        let mut text = String::from("\x1b[H");
        for (place, (style, line)) in lines.iter().take(rows).enumerate() {
            let (begin, end) = match style {
                Style::Plain => ("", ""),
                Style::Bold => ("\x1b[1m", "\x1b[0m"),
                Style::Chosen => ("\x1b[7m", "\x1b[0m"),
            };
            text += if place > 0 { "\r\n" } else { "" };
            text += begin;
            text.extend(line.chars().take(columns));
            text += end;
            text += "\x1b[K";
        }
        text += "\x1b[J";
        write(&text);
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        write(LEAVE);
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// A terminal that has gone can't be told of that.
fn write(text: &str) {
    let mut stdout = io::stdout().lock();
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}

async fn read(keys: Sender<Key>) {
    let (mut stdin, mut bytes) = (tokio::io::stdin(), [0; 64]);
    loop {
        match stdin.read(&mut bytes).await {
            Ok(count) if count > 0 => {
                for key in pressed(&bytes[..count]) {
                    if keys.send(key).await.is_err() {
                        return;
                    }
                }
            }
            _ => {
                let _ = keys.send(Key::Quit).await;
                return;
            }
        }
    }
}

/// Reads what a terminal sends for keys. What isn't known is no key.
fn pressed(mut bytes: &[u8]) -> Vec<Key> {
    let mut keys = Vec::new();
    while let Some((first, rest)) = bytes.split_first() {
        let (key, left) = match (first, rest) {
            (0x1b, [b'[' | b'O', b'A', left @ ..]) => (Some(Key::Up), left),
            (0x1b, [b'[' | b'O', b'B', left @ ..]) => (Some(Key::Down), left),
            (0x1b, [b'[' | b'O', b'C', left @ ..]) => (Some(Key::Enter), left),
            (0x1b, [b'[' | b'O', b'D', left @ ..]) => (Some(Key::Back), left),
            (0x1b, [b'[' | b'O', left @ ..]) => {
                let end = left.iter().position(|byte| (0x40..0x7f).contains(byte)).map_or(left.len(), |at| at + 1);
                (None, &left[end..])
            }
            (0x1b, []) => (Some(Key::Quit), rest),
            (b'\r' | b'\n', _) => (Some(Key::Enter), rest),
            (0x08 | 0x7f, _) => (Some(Key::Back), rest),
            (b'q', _) => (Some(Key::Quit), rest),
            (b'k', _) => (Some(Key::Up), rest),
            (b'j', _) => (Some(Key::Down), rest),
            (letter, _) if letter.is_ascii_graphic() => (Some(Key::Letter(char::from(*letter))), rest),
            _ => (None, rest),
        };
        keys.extend(key);
        bytes = left;
    }
    keys
}

#[test]
fn keys_are_read_from_what_terminals_send() {
    assert_eq!(pressed(b"\x1b[A\x1bOBs\r"), [Key::Up, Key::Down, Key::Letter('s'), Key::Enter]);
    assert_eq!(pressed(b"\x1b[15~\x1b[1;5Cx"), [Key::Letter('x')]);
    assert_eq!(pressed(b"\x1b[D\x7fq"), [Key::Back, Key::Back, Key::Quit]);
    assert_eq!((pressed(b"\x1b"), pressed(b"\x1b["), pressed(b"\0\xff")), (vec![Key::Quit], vec![], vec![]));
}

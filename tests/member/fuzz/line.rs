//! The corpus format: each line is an operation name (`word`) and bytes. It stays valid when the
//! generators change.

use std::fmt;

/// What is done, and its argument. For a request the bytes are the client's message.
#[derive(Clone, PartialEq, Eq)]
pub struct Line {
    pub word: String,
    pub bytes: Vec<u8>,
}

impl Line {
    pub fn new(word: &str, bytes: impl Into<Vec<u8>>) -> Self {
        Self { word: word.into(), bytes: bytes.into() }
    }
}

/// A byte that is repeated more than eight times is written once, with its number of repetitions.
impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.word)?;
        let mut start = " ";
        for run in self.bytes.chunk_by(|a, b| a == b) {
            f.write_str(start)?;
            start = "";
            match run.len() {
                1..=8 => run.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?,
                times => write!(f, "({:02x}*{times})", run[0])?,
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses what [`Line`] and [`text`] write. `#` begins a comment.
pub fn parse(text: &str) -> Vec<Line> {
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(parse_line)
        .collect()
}

fn parse_line(line: &str) -> Line {
    let (word, mut rest) = line.split_once(' ').unwrap_or((line, ""));
    let mut bytes = Vec::new();
    let byte = |text: &str| {
        u8::from_str_radix(text, 16).unwrap_or_else(|_| panic!("{text:?} is no byte in {line:?}"))
    };
    while !rest.is_empty() {
        if let Some((run, after)) = rest.strip_prefix('(').and_then(|rest| rest.split_once(')')) {
            let (one, times) = run.split_once('*').expect("a byte, and how often");
            bytes.resize(bytes.len() + times.parse::<usize>().expect("a number"), byte(one));
            rest = after;
        } else {
            let (one, after) = rest.split_at(2);
            bytes.push(byte(one));
            rest = after;
        }
    }
    Line { word: word.into(), bytes }
}

/// Writes a whole input.
pub fn text(lines: &[Line]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

#[test]
fn what_is_written_is_read() {
    let lines = [
        Line::new("put", [vec![1, 2], vec![7; 9], vec![7, 0], vec![0; 100_000]].concat()),
        Line::new("restart", []),
    ];
    assert_eq!(parse(&format!("# why\n\n{}", text(&lines))), lines);
}

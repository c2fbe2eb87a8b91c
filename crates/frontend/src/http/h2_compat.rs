//! HTTP/2 compatibility: rewrites input that Go's servers accept and the h2 crate rejects.
//!
//! **Invalid `:authority`.** etcd's Go client 3.5.0 sends `#initially=[HOST:PORT]`, and clients on
//! a Unix socket send its path. h2 resets a stream with an invalid authority, although gRPC does
//! not need it. It is overwritten with a valid placeholder of the same length, which preserves
//! frame sizes and keeps both sides' HPACK dynamic tables in sync.
//!
//! **Empty DATA frames.** h2 closes a connection at the hundredth in its lifetime. They carry
//! nothing, so their type is changed to an unknown one, which is ignored.
//!
//! Bytes are rewritten in place. Only frame headers are parsed, and the first four fields of a
//! header block, which include the authority. If one of these is incomplete, it is held back until
//! the rest arrives.

use super::conn_monitor::PREFACE;
use http::uri::Authority;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A frame header has the length, type, flags and stream ID.
const FRAME_HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
/// An unassigned frame type. Receivers ignore unknown types.
const UNKNOWN_TYPE: u8 = 0xff;
const END_STREAM: u8 = 1;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;
/// The pseudo-headers (method, scheme, path, authority) precede all other fields.
const FIRST_FIELDS: usize = 4;
/// If the first fields of a request are longer than this, they pass unchanged.
const HELD_BACK_MAX: usize = 8 << 10;
/// Read size while bytes are held back.
const READ_BYTES: usize = 1 << 10;

/// A connection that tolerates the HTTP/2 input that a Go server does.
pub struct H2Compat<I> {
    io: I,
    /// `None` once the client is known not to use HTTP/2.
    frames: Option<FrameRewriter>,
    /// Bytes read but not yet returned.
    held: Vec<u8>,
    /// How many of them have been processed and may be returned.
    seen: usize,
}

impl<I> H2Compat<I> {
    /// Wraps a connection that has not been read from.
    pub fn new(io: I) -> Self {
        Self {
            io,
            frames: Some(FrameRewriter { preface: PREFACE, left: 0 }),
            held: Vec::new(),
            seen: 0,
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for H2Compat<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            if this.seen > 0 {
                let size = this.seen.min(buffer.remaining());
                buffer.put_slice(&this.held[..size]);
                this.held.drain(..size);
                this.seen -= size;
                if this.held.is_empty() {
                    // An idle connection needs no memory.
                    this.held = Vec::new();
                }
                return Poll::Ready(Ok(()));
            }
            let Some(frames) = &mut this.frames else {
                return Pin::new(&mut this.io).poll_read(cx, buffer);
            };
            if this.held.is_empty() {
                let before = buffer.filled().len();
                ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
                let data = &mut buffer.filled_mut()[before..];
                let Some(seen) = frames.rewrite(data) else {
                    this.frames = None;
                    return Poll::Ready(Ok(()));
                };
                this.held.extend_from_slice(&data[seen..]);
                buffer.set_filled(before + seen);
                // Returning no bytes signals EOF, so read more if everything was held back.
                if seen > 0 || this.held.is_empty() {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let mut chunk = [0; READ_BYTES];
                let mut more = ReadBuf::new(&mut chunk);
                ready!(Pin::new(&mut this.io).poll_read(cx, &mut more))?;
                this.held.extend_from_slice(more.filled());
                // At EOF the held bytes can never be completed.
                let is_end = more.filled().is_empty();
                this.seen =
                    frames.rewrite(&mut this.held).filter(|_| !is_end).unwrap_or(this.held.len());
            }
        }
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for H2Compat<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Parses and rewrites a client's frames.
struct FrameRewriter {
    /// The part of the connection preface still expected.
    preface: &'static [u8],
    /// Bytes remaining in the current frame.
    left: usize,
}

impl FrameRewriter {
    /// Rewrites the next bytes in place, and returns how many may be passed on. The rest must be
    /// supplied again with more data. Returns `None` if this is not HTTP/2.
    fn rewrite(&mut self, data: &mut [u8]) -> Option<usize> {
        let begin = self.preface.len().min(data.len());
        if data[..begin] != self.preface[..begin] {
            return None;
        }
        self.preface = &self.preface[begin..];
        let mut at = begin;
        loop {
            let passed = self.left.min(data.len() - at);
            (self.left, at) = (self.left - passed, at + passed);
            if at == data.len() {
                return Some(at);
            }
            let Some((head, payload)) = data[at..].split_at_mut_checked(FRAME_HEADER_BYTES) else {
                return Some(at);
            };
            let size = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            match head[3] {
                DATA if size == 0 && head[4] & (END_STREAM | PADDED) == 0 => head[3] = UNKNOWN_TYPE,
                HEADERS => {
                    let here = payload.len().min(size);
                    if rewrite(&mut payload[..here], &mut head[4]).is_none()
                        && here < size.min(HELD_BACK_MAX)
                    {
                        return Some(at);
                    }
                }
                _ => {}
            }
            (self.left, at) = (size, at + FRAME_HEADER_BYTES);
        }
    }
}

/// Makes the authority among a header block's first fields valid. Returns `None` if the block ends
/// before them.
fn rewrite(block: &mut [u8], flags: &mut u8) -> Option<()> {
    let mut at = usize::from(*flags & PADDED != 0) + if *flags & PRIORITY == 0 { 0 } else { 5 };
    let mut fields = 0;
    while fields < FIRST_FIELDS {
        let first = *block.get(at)?;
        fields += 1;
        match first {
            // The empty `:authority` of the static table. Remove it by turning its byte into a pad
            // length of zero at the front.
            0x81 if *flags & PADDED == 0 => {
                block[..=at].rotate_right(1);
                block[0] = 0;
                *flags |= PADDED;
                at += 1;
                // A block that was held back is parsed again, and then lacks this field.
                fields -= 1;
            }
            // An indexed field.
            0x80.. => drop(number(block, &mut at, 7)?),
            // A dynamic table size update, not a field.
            0x20..=0x3f => {
                number(block, &mut at, 5)?;
                fields -= 1;
            }
            _ => {
                let name = match number(block, &mut at, if first & 0x40 == 0 { 4 } else { 6 })? {
                    0 => Some(text(block, &mut at)?),
                    1 => None,
                    _ => {
                        text(block, &mut at)?;
                        continue;
                    }
                };
                let value = text(block, &mut at)?;
                if name
                    .as_ref()
                    .is_none_or(|name| name.read(block).is_some_and(|name| name == b":authority"))
                {
                    value.rewrite(block);
                    // An empty authority is never valid, so rename the field to `set-cookie`, which
                    // has the same length and no meaning in a request. This works only if it
                    // follows method, scheme and path.
                    if let Some(HpackString { range, is_huffman: false }) =
                        name.filter(|_| value.range.is_empty())
                    {
                        block[range].copy_from_slice(b"set-cookie");
                    }
                    return Some(());
                }
            }
        }
    }
    Some(())
}

/// The location of an HPACK string literal.
struct HpackString {
    range: Range<usize>,
    /// Whether it is Huffman-coded (see [`huffman_decode`]).
    is_huffman: bool,
}

impl HpackString {
    fn read(&self, block: &[u8]) -> Option<Vec<u8>> {
        let bytes = &block[self.range.clone()];
        if self.is_huffman { huffman_decode(bytes) } else { Some(bytes.to_vec()) }
    }

    /// Overwrites an invalid authority with a valid one of the same length.
    fn rewrite(&self, block: &mut [u8]) {
        let Some(authority) = self.read(block) else { return };
        if Authority::try_from(&authority[..]).is_ok() {
            return;
        }
        let bytes = &mut block[self.range.clone()];
        match self.is_huffman {
            true => huffman_fill(authority.len(), bytes),
            false => bytes.fill(b'x'),
        }
    }
}

/// Parses a string literal's length and skips its content.
fn text(block: &[u8], at: &mut usize) -> Option<HpackString> {
    let is_huffman = block.get(*at)? & 0x80 != 0;
    let length = number(block, at, 7)?;
    let range = *at..*at + length;
    *at = range.end;
    (range.end <= block.len()).then_some(HpackString { range, is_huffman })
}

/// Decodes an HPACK integer with a prefix of `bits` (RFC 7541, 5.1). h2 rejects those longer than
/// five bytes.
fn number(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || {
        let byte = block.get(*at).copied().map(usize::from);
        *at += 1;
        byte
    };
    let prefix_max = (1 << bits) - 1;
    let mut value = next()? & prefix_max;
    if value < prefix_max {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Number of symbols with a code of 1, 2, 3... bits (RFC 7541, appendix B). The Huffman code is
/// canonical, so these counts determine it.
const CODE_COUNTS: [u32; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 3,
];
/// The symbols with the shortest codes, in code order. No others are valid in an authority.
const SYMBOLS: &[u8; 95] = b"012aceiost %-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz&*,;XZ!\"()?'+|#>\0$@[]~^}<`{";

/// Decodes a Huffman-coded string. Other symbols become zeros. Returns `None` if it is malformed.
fn huffman_decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    // The code so far, the first code of its length, the number of symbols with shorter codes, and
    // its length.
    let (mut code, mut first, mut shorter, mut length) = (0_u32, 0_u32, 0_u32, 0);
    for byte in bytes {
        for bit in (0..8).rev() {
            (code, first) = (code << 1 | u32::from(byte >> bit & 1), first << 1);
            let symbols = *CODE_COUNTS.get(length)?;
            length += 1;
            if code - first < symbols {
                text.push(SYMBOLS.get((shorter + code - first) as usize).copied().unwrap_or(0));
                (code, first, shorter, length) = (0, 0, 0, 0);
            } else {
                (first, shorter) = (first + symbols, shorter + symbols);
            }
        }
    }
    // The padding must be all ones and shorter than a byte.
    (length < 8 && code + 1 == 1 << length).then_some(text)
}

/// Fills `bytes` exactly with the codes of this many symbols. Codes of five to eight bits suffice:
/// a string is Huffman-coded only if that shortens it, and no code is under five bits.
fn huffman_fill(symbols: usize, bytes: &mut [u8]) {
    const SOME: [(u32, u32); 4] =
        [(0b0_0011, 5), (0b10_0011, 6), (0b111_0101, 7), (0b1111_1100, 8)];
    let Some(mut beyond) =
        (bytes.len() * 8).checked_sub(symbols * 5).filter(|beyond| *beyond <= symbols * 3)
    else {
        return;
    };
    let (mut codes, mut bits, mut at) = (0, 0, 0);
    for _ in 0..symbols {
        let more = beyond.min(3);
        beyond -= more;
        let (code, length) = SOME[more];
        (codes, bits) = (codes << length | code, bits + length);
        if bits >= 8 {
            bits -= 8;
            bytes[at] = (codes >> bits) as u8;
            (codes, at) = (codes & ((1 << bits) - 1), at + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use http_body_util::{BodyExt, Empty};
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use std::convert::Infallible;
    use tokio::io::AsyncWriteExt;
    use tokio::sync::mpsc;

    /// Returns a symbol's code and its length.
    fn code(symbol: u8) -> (u32, usize) {
        let at = SYMBOLS.iter().position(|known| *known == symbol).expect("a known symbol");
        let (mut first, mut shorter) = (0, 0);
        for (length, symbols) in (1..).zip(CODE_COUNTS) {
            first <<= 1;
            if at < shorter + symbols as usize {
                return (first + (at - shorter) as u32, length);
            }
            (first, shorter) = (first + symbols, shorter + symbols as usize);
        }
        unreachable!("every symbol has a code")
    }

    fn encoded(text: &str) -> Vec<u8> {
        let mut bits: Vec<bool> = Vec::new();
        for (code, length) in text.bytes().map(code) {
            bits.extend((0..length).rev().map(|at| code >> at & 1 == 1));
        }
        bits.resize(bits.len().next_multiple_of(8), true);
        bits.chunks(8)
            .map(|byte| byte.iter().fold(0, |byte, bit| byte << 1 | u8::from(*bit)))
            .collect()
    }

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let size = u32::try_from(payload.len()).expect("short").to_be_bytes();
        [&size[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    }

    /// Rewrites the input as it arrives in reads of this size.
    fn rewritten(input: &[u8], read_bytes: usize) -> Vec<u8> {
        let mut frames = FrameRewriter { preface: &[], left: 0 };
        let (mut output, mut held) = (Vec::new(), Vec::new());
        for read in input.chunks(read_bytes) {
            held.extend(read);
            let seen = frames.rewrite(&mut held).expect("the preface was seen");
            output.extend(held.drain(..seen));
        }
        [output, held].concat()
    }

    /// Frames keep their sizes, and the result doesn't depend on how the input is split into reads.
    #[test]
    fn fuzz_http2_frames() {
        let (huffman, name) = (encoded("#initially=[a:1]"), encoded(":authority"));
        let blocks = [
            [&[0x83, 0x86, 0x84, 0x41, 0x80 | huffman.len() as u8][..], &huffman].concat(),
            [&[0x3f, 0xe1, 0x1f, 0x83, 0, 0x80 | name.len() as u8][..], &name, b"\x04/a b"]
                .concat(),
            b"\x83\x86\x84\x40\x0a:authority\0".to_vec(),
            vec![0x83, 0x81, 0x86, 0x84, 0xbe],
            vec![0x83, 0x81, 0x86, 0x84, 0x01, 1, b'/'],
        ];
        let seeds = blocks.map(|block| {
            [frame(HEADERS, 4, 1, &block), frame(DATA, 0, 1, b""), frame(DATA, 1, 1, b"x")].concat()
        });
        rusd_testkit::mutate::fuzz(&seeds, 20_000, |input| {
            let whole = rewritten(input, usize::MAX);
            assert_eq!([rewritten(input, 1), rewritten(input, 7)], [&whole[..]; 2]);
            let mut at = 0;
            while let Some(&[high, middle, low]) = input.get(at..at + 3) {
                assert_eq!(whole[at..at + 3], [high, middle, low]);
                at += FRAME_HEADER_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
            }
            whole != input
        });
    }

    #[test]
    fn huffman_code_matches_the_examples() {
        for (text, bytes) in [
            (
                "www.example.com",
                &[0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff][..],
            ),
            ("no-cache", &[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf]),
        ] {
            assert_eq!((&*encoded(text), huffman_decode(bytes)), (bytes, Some(text.into())));
        }
        let german = [
            0xf7, 0xff, 0xfc, 0x7f, 0xff, 0xf8, 0x58, 0x62, 0x4e, 0xb9, 0x7c, 0x8e, 0x9a, 0xe8,
            0x2f,
        ];
        assert_eq!(
            huffman_decode(&german).as_deref(),
            Some(&b"z\0\0rich.example"[..]),
            "non-ASCII symbols are only counted"
        );
        assert_eq!(huffman_decode(&[0b1111_1110]), None, "a code without its end");
        assert_eq!(huffman_decode(&[0xff; 5]), None, "no symbol has this code");
        for symbols in 1_usize..40 {
            for bytes in (symbols * 5).div_ceil(8)..=symbols {
                let mut some = vec![0; bytes];
                huffman_fill(symbols, &mut some);
                let text = huffman_decode(&some).expect("it is well-formed");
                assert!(
                    text.len() == symbols && Authority::try_from(&text[..]).is_ok(),
                    "{symbols} in {bytes}: {text:?}"
                );
            }
        }
    }

    /// A client with an HPACK dynamic table: fields and their sizes, newest first. The oldest are
    /// evicted.
    #[derive(Default)]
    struct Client {
        table: Vec<(Vec<u8>, usize)>,
    }

    impl Client {
        /// References a field in the table, or adds it.
        fn field(&mut self, literal: Vec<u8>, size: usize) -> Vec<u8> {
            if let Some(at) = self.table.iter().position(|(known, _)| *known == literal) {
                let number = 62 + at;
                return if number < 127 {
                    vec![0x80 | number as u8]
                } else {
                    vec![0xff, (number - 127) as u8]
                };
            }
            self.table.insert(0, (literal.clone(), 32 + size));
            while self.table.iter().map(|(_, size)| size).sum::<usize>() > 4096 {
                self.table.pop();
            }
            literal
        }

        fn call(
            &mut self,
            number: u32,
            authority: &str,
            is_huffman: bool,
            is_named: bool,
        ) -> Vec<u8> {
            let text = |text: &str, is_huffman: bool| match is_huffman {
                true => [vec![0x80 | encoded(text).len() as u8], encoded(text)].concat(),
                false => [&[text.len() as u8], text.as_bytes()].concat(),
            };
            let name = if is_named {
                [vec![0x40], text(":authority", is_huffman)].concat()
            } else {
                vec![0x41]
            };
            let authority = match authority {
                "" if !is_named => vec![0x81],
                _ => self.field([name, text(authority, is_huffman)].concat(), 10 + authority.len()),
            };
            let changes = number.to_string();
            let changing = self.field(
                [vec![0x40], text("x", false), text(&changes, false)].concat(),
                1 + changes.len(),
            );
            let block = match is_named {
                false => [vec![0x83], authority, vec![0x86, 0x84], changing].concat(),
                true => [vec![0x83, 0x86, 0x84], authority, changing].concat(),
            };
            let id = 2 * number + 1;
            [
                frame(HEADERS, 4, id, &block),
                frame(DATA, 0, id, &[]),
                frame(DATA, END_STREAM, id, b"x"),
            ]
            .concat()
        }
    }

    /// Sends enough requests to fill the table several times, over one connection with reads of
    /// this size.
    async fn all_arrive(authority: &str, is_huffman: bool, is_named: bool, chunk: usize) {
        const CALLS: u32 = 200;
        let (client, server) = tokio::io::duplex(chunk);
        let (sender, mut arrived) = mpsc::unbounded_channel();
        let service = service_fn(move |request: Request<Incoming>| {
            let sender = sender.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = body.collect().await.expect("a whole body").to_bytes();
                sender
                    .send((parts.headers["x"].to_str().expect("a number").to_owned(), body))
                    .expect("the test waits");
                Ok::<_, Infallible>(Response::new(Empty::<bytes::Bytes>::new()))
            }
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(H2Compat::new(server)), service);
        let server = tokio::spawn(server);
        let (mut responses, mut requests) = tokio::io::split(client);
        let reader =
            tokio::spawn(
                async move { tokio::io::copy(&mut responses, &mut tokio::io::sink()).await },
            );
        requests.write_all(&[PREFACE, &frame(4, 0, 0, &[])].concat()).await.expect("it reads");
        let mut table = Client::default();
        for number in 0..CALLS {
            requests
                .write_all(&table.call(number, authority, is_huffman, is_named))
                .await
                .expect("it reads");
            let (seen, body) =
                arrived.recv().await.unwrap_or_else(|| panic!("{authority:?} ends the connection"));
            assert_eq!((seen, &body[..]), (number.to_string(), &b"x"[..]), "{authority:?}");
        }
        server.abort();
        reader.abort();
    }

    #[tokio::test]
    async fn requests_arrive_with_any_authority() {
        for authority in [
            "#initially=[127.0.0.1:2379]",
            "#initially=[http://a:2379;http://b:2379]",
            "%2Ftmp%2Fetcd.sock",
            "/tmp/etcd.sock",
            "tmp/x?y#z",
            "",
            ":2379",
            "host_name:2379",
            "[fe80::1%eth0]:2379",
            "[fe80::1%25eth0]:2379",
            "::1",
            "two words",
            "localhost:2379",
        ] {
            for (is_named, chunk) in [(false, 1 << 16), (true, 1 << 16), (false, 1), (true, 11)] {
                all_arrive(authority, false, is_named, chunk).await;
                if encoded(authority).len() < authority.len() {
                    all_arrive(authority, true, is_named, chunk).await;
                }
            }
        }
    }

    #[test]
    fn random_input_never_panics_or_stalls() {
        let seed: u64 = rand::random();
        println!("seed {seed}");
        let mut state = seed | 1;
        let mut random = move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state
        };
        for _ in 0..20_000 {
            let size = random() as usize % 60;
            let payload: Vec<u8> = (0..size)
                .map(|_| random() as u8 & [0xff, 0x7f, 0x41][random() as usize % 3])
                .collect();
            let mut bytes = [PREFACE, &frame(HEADERS, random() as u8, 1, &payload)].concat();
            let mut frames = FrameRewriter { preface: PREFACE, left: 0 };
            assert_eq!(
                frames.rewrite(&mut bytes),
                Some(PREFACE.len() + FRAME_HEADER_BYTES + size),
                "a whole frame is never held back"
            );
        }
    }
}

//! A state frame that is compressed in independent *sections*, so that reading one large value
//! does not decompress its neighbours. The engine does not interpret a body; [`Options::cuts`]
//! says where sections may end.
//!
//! A section is its last main revision (i64), its stored length (u32), a flag that is 1 if it is
//! compressed, and its bytes. Integers are little endian.
//!
//! [`Options::cuts`]: super::Options::cuts

use super::FRAME_BYTES_MAX;
use crate::compression;
use std::ops::RangeInclusive;

const HEADER_BYTES: usize = 13;

/// All main revisions.
pub const ALL_REVISIONS: RangeInclusive<i64> = i64::MIN..=i64::MAX;

/// A place between two records at which a section may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Bytes before the cut.
    pub offset: usize,
    /// The last main revision before the cut. All records after it have higher ones.
    pub last_revision: i64,
}

impl Cut {
    /// A cut inside a revision or unit, which does not leave two valid bodies. Only a run may have
    /// one, because [`decode`] never picks sections of a run.
    pub(crate) fn inner(offset: usize) -> Self {
        Self { offset, last_revision: i64::MIN }
    }

    pub(crate) fn is_inner(&self) -> bool {
        self.last_revision == i64::MIN
    }
}

/// Returns the cuts of a body, in order.
pub type FindCuts = fn(&[u8]) -> Vec<Cut>;

struct Section<'a> {
    last_revision: i64,
    is_compressed: bool,
    bytes: &'a [u8],
}

impl Section<'_> {
    fn plain_len(&self) -> Option<usize> {
        if self.is_compressed { compression::plain_len(self.bytes) } else { Some(self.bytes.len()) }
    }
}

/// Encodes a body of at most [`FRAME_BYTES_MAX`]; `None` if it does not shrink.
pub fn encode(body: &[u8], cuts: &[Cut]) -> Option<Vec<u8>> {
    let end = Cut { offset: body.len(), last_revision: i64::MAX };
    let (mut sections, mut from) = (Vec::with_capacity(cuts.len() + 1), 0);
    for cut in cuts.iter().chain([&end]) {
        let plain = &body[from..cut.offset];
        sections.push((cut.last_revision, plain, compression::compress(plain)));
        from = cut.offset;
    }
    let stored = sections.iter().map(|(last_revision, plain, block)| Section {
        last_revision: *last_revision,
        is_compressed: block.is_some(),
        bytes: block.as_deref().unwrap_or(plain),
    });
    let length: usize = stored.clone().map(|section| HEADER_BYTES + section.bytes.len()).sum();
    if length >= body.len() {
        return None;
    }
    let mut out = Vec::with_capacity(length);
    for section in stored {
        out.extend_from_slice(&section.last_revision.to_le_bytes());
        out.extend_from_slice(&u32::try_from(section.bytes.len()).ok()?.to_le_bytes());
        out.push(section.is_compressed.into());
        out.extend_from_slice(section.bytes);
    }
    Some(out)
}

fn parse(mut stored: &[u8]) -> Option<Vec<Section<'_>>> {
    let mut sections = Vec::new();
    while !stored.is_empty() {
        let (last_revision, rest) = stored.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (flag, rest) = rest.split_first().filter(|(flag, _)| **flag <= 1)?;
        let (bytes, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let last_revision = i64::from_le_bytes(*last_revision);
        sections.push(Section { last_revision, is_compressed: *flag == 1, bytes });
        stored = rest;
    }
    Some(sections)
}

/// Bytes of a stored part that are compressed as a whole, or not at all.
pub struct Extent<'a> {
    pub offset: usize,
    pub is_compressed: bool,
    pub bytes: &'a [u8],
}

impl Extent<'_> {
    pub fn plain_len(&self) -> Option<usize> {
        if self.is_compressed { compression::plain_len(self.bytes) } else { Some(self.bytes.len()) }
    }
}

/// Where the sections are; `None` if they are malformed.
pub fn extents(stored: &[u8]) -> Option<Vec<Extent<'_>>> {
    let mut end = 0;
    let extents = parse(stored)?.into_iter().map(|Section { is_compressed, bytes, .. }| {
        end += HEADER_BYTES + bytes.len();
        Extent { offset: end - bytes.len(), is_compressed, bytes }
    });
    Some(extents.collect())
}

fn total_len(sections: &[Section<'_>]) -> Option<usize> {
    sections.iter().try_fold(0_usize, |sum, section| sum.checked_add(section.plain_len()?))
}

/// The length of the whole body; `None` if it is malformed.
pub fn plain_len(stored: &[u8]) -> Option<usize> {
    total_len(&parse(stored)?)
}

/// Whether the sections are those of a body with this length and these cuts.
pub fn has_cuts(stored: &[u8], cuts: &[Cut], body_len: usize) -> bool {
    let end = Cut { offset: body_len, last_revision: i64::MAX };
    let mut offset = 0_usize;
    let found = parse(stored).into_iter().flatten().map(|section| {
        offset = offset.checked_add(section.plain_len()?)?;
        Some(Cut { offset, last_revision: section.last_revision })
    });
    found.eq(cuts.iter().copied().chain([end]).map(Some))
}

/// The sections that may hold `revisions`, joined; `None` if they are malformed.
pub fn decode(stored: &[u8], revisions: &RangeInclusive<i64>) -> Option<Vec<u8>> {
    let sections = parse(stored)?;
    let holding = |main: i64| sections.iter().position(|section| section.last_revision >= main);
    let first = holding(*revisions.start())?;
    let wanted = &sections[first..=holding(*revisions.end())?.max(first)];
    let mut body = vec![0; total_len(wanted).filter(|length| *length <= FRAME_BYTES_MAX)?];
    let mut rest = &mut body[..];
    for section in wanted {
        let plain = rest.split_off_mut(..section.plain_len()?)?;
        if section.is_compressed {
            compression::decompress_into(section.bytes, plain)?;
        } else {
            plain.copy_from_slice(section.bytes);
        }
    }
    Some(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const CUTS: [Cut; 2] =
        [Cut { offset: 1000, last_revision: 10 }, Cut { offset: 2000, last_revision: 20 }];

    fn noise(bytes: u32) -> Vec<u8> {
        (0..bytes / 4).flat_map(|at| crc32c::crc32c(&at.to_le_bytes()).to_le_bytes()).collect()
    }

    fn body() -> Vec<u8> {
        [vec![b'a'; 1000], noise(1000), vec![b'c'; 1000]].concat()
    }

    #[test]
    fn only_the_sections_of_the_wanted_revisions_are_decoded() {
        let (body, stored) = (body(), encode(&body(), &CUTS).expect("two thirds shrink"));
        assert_eq!(plain_len(&stored), Some(body.len()));
        for (revisions, bytes) in [
            (ALL_REVISIONS, 0..3000),
            (1..=10, 0..1000),
            (10..=11, 0..2000),
            (11..=20, 1000..2000),
            (20..=21, 1000..3000),
            (99..=99, 2000..3000),
        ] {
            assert_eq!(decode(&stored, &revisions).as_deref(), Some(&body[bytes]), "{revisions:?}");
        }
    }

    #[test]
    fn a_body_that_does_not_shrink_has_no_sections() {
        assert_eq!(encode(&noise(3000), &CUTS), None);
    }

    proptest! {
        #[test]
        fn damage_is_rejected_or_bounded(at in 0..1200_usize, byte: u8) {
            let mut stored = encode(&body(), &CUTS).expect("two thirds shrink");
            let at = at % stored.len();
            prop_assert_eq!(decode(&stored[..at], &ALL_REVISIONS), None);
            stored[at] = byte;
            let decoded = decode(&stored, &ALL_REVISIONS);
            prop_assert!(decoded.is_none_or(|body| body.len() <= FRAME_BYTES_MAX));
        }
    }
}

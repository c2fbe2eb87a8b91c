//! CRC-32C values that can be concatenated without the bytes that they cover.
//!
//! A CRC is a polynomial remainder, so appending `n` bytes multiplies it by x^(8n).
//! `crc32c::crc32c_combine` builds its tables on every call, which is slower than hashing a frame.

/// The CRC-32C polynomial, bit-reversed like all values here: the highest bit is x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// `BYTE_SHIFTS[k][n]` is the factor for appending n * 256^k bytes.
static BYTE_SHIFTS: [[u32; 256]; 8] = {
    let mut shifts = [[1 << 31; 256]; 8];
    let mut factor = 1 << (31 - 8);
    let mut k = 0;
    while k < shifts.len() {
        let mut n = 1;
        while n < 256 {
            shifts[k][n] = multiply(shifts[k][n - 1], factor);
            n += 1;
        }
        factor = multiply(shifts[k][255], factor);
        k += 1;
    }
    shifts
};

const fn multiply(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= right * (left >> 31);
        left <<= 1;
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
    }
    product
}

/// The CRC-32C and the length of a byte string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Crc {
    pub(super) value: u32,
    pub(super) len: u64,
}

impl Crc {
    /// Appends bytes.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.value = crc32c::crc32c_append(self.value, bytes);
        self.len += bytes.len() as u64;
    }

    /// Appends the bytes that `other` covers.
    pub(super) fn concat(&mut self, other: Self) {
        for (digit, shifts) in other.len.to_le_bytes().into_iter().zip(&BYTE_SHIFTS) {
            if digit != 0 {
                self.value = multiply(self.value, shifts[usize::from(digit)]);
            }
        }
        self.value ^= other.value;
        self.len += other.len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(bytes: &[u8]) -> Crc {
        let mut crc = Crc::default();
        crc.append(bytes);
        crc
    }

    #[test]
    fn concatenation_equals_hashing_at_once() {
        let bytes: Vec<u8> = (0..1100_u32).map(|index| (index * index / 7) as u8).collect();
        for split in 0..=bytes.len() {
            let mut joined = of(&bytes[..split]);
            joined.concat(of(&bytes[split..]));
            assert_eq!(joined, of(&bytes), "split at {split}");
        }
    }

    #[test]
    fn lengths_beyond_32_bits_match_the_library() {
        for len in [1 << 20, (1 << 32) + 5, (1 << 45) - 1] {
            let mut joined = of(b"key");
            joined.concat(Crc { value: 0x1234_5678, len });
            assert_eq!(
                joined.value,
                crc32c::crc32c_combine(of(b"key").value, 0x1234_5678, len as usize)
            );
        }
    }
}

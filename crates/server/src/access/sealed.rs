//! Simple tokens that need no log entry, for a standby that is behind.
//!
//! etcd's Go client logs in at one endpoint, and uses the token at the next. A token that only the
//! standby knew would be refused there, and the client would log in at the standby again, for ever.
//! So this token carries the login itself: the time and the password, encrypted with a key from the
//! user's stored hash. Any member can open it, and then checks the password as in a login. The hash
//! alone, which every backup has, does not suffice to forge one. A new password voids it.
//!
//! ```text
//! base64(nonce, AES-256-GCM(seconds, length, padded password), user) ".0"
//! ```

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rand::RngExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// bcrypt reads no more. All passwords are padded to this, so that a token hides the length.
const PASSWORD_BYTES: usize = 72;
/// A token must fit into a header.
const USER_BYTES_MAX: usize = 1024;
const PLAIN_BYTES: usize = 8 + 1 + PASSWORD_BYTES;
const SEALED_BYTES: usize = PLAIN_BYTES + 16;

/// The part of such a token before its index.
pub(super) struct Sealed {
    nonce: [u8; NONCE_LEN],
    login: [u8; SEALED_BYTES],
    pub user: String,
}

fn key(password_hash: &[u8]) -> LessSafeKey {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, password_hash), b"rusd sealed token");
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, tag.as_ref()).expect("the tag has 32 bytes"))
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns the prefix of a token; `None` if the name or the password is too long.
pub(super) fn seal(user: &str, password: &str, hash: &[u8], now: SystemTime) -> Option<String> {
    if password.len() > PASSWORD_BYTES || user.len() > USER_BYTES_MAX {
        return None;
    }
    let mut login =
        [&seconds(now).to_be_bytes()[..], &[password.len() as u8], password.as_bytes()].concat();
    login.resize(PLAIN_BYTES, 0);
    let nonce: [u8; NONCE_LEN] = rand::rng().random();
    key(hash)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(user), &mut login)
        .ok()?;
    Some(URL_SAFE_NO_PAD.encode([&nonce[..], &login, user.as_bytes()].concat()))
}

impl Sealed {
    /// `None` for a prefix of another kind.
    pub fn parse(prefix: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(prefix).ok()?;
        let (nonce, rest) = bytes.split_first_chunk()?;
        let (login, user) = rest.split_first_chunk()?;
        Some(Self { nonce: *nonce, login: *login, user: String::from_utf8(user.into()).ok()? })
    }

    /// The password, if the token was sealed with this hash, and within `ttl` of `now`.
    pub fn open(&self, hash: &[u8], now: SystemTime, ttl: Duration) -> Option<String> {
        let (nonce, mut login) = (Nonce::assume_unique_for_key(self.nonce), self.login);
        let login = key(hash).open_in_place(nonce, Aad::from(&self.user), &mut login).ok()?;
        let (time, rest) = login.split_first_chunk()?;
        let (length, padded) = rest.split_first()?;
        let is_recent = u64::from_be_bytes(*time).abs_diff(seconds(now)) <= ttl.as_secs();
        String::from_utf8(padded.get(..usize::from(*length))?.into()).ok().filter(|_| is_recent)
    }
}

#[test]
fn a_token_opens_only_with_its_hash_and_within_its_time() {
    let (now, ttl) = (SystemTime::now(), Duration::from_secs(300));
    let prefix = seal("ann", "secret", b"hash", now).expect("it fits");
    let open = |prefix: &str, hash: &[u8], at| Sealed::parse(prefix)?.open(hash, at, ttl);
    assert_eq!(open(&prefix, b"hash", now + ttl).as_deref(), Some("secret"));
    assert_eq!(open(&prefix, b"new hash", now), None);
    assert_eq!(open(&prefix, b"hash", now + 2 * ttl), None);
    let bytes = URL_SAFE_NO_PAD.decode(&prefix).expect("base64");
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        for other in [&changed[..], &bytes[..at]] {
            assert_eq!(open(&URL_SAFE_NO_PAD.encode(other), b"hash", now), None, "byte {at}");
        }
    }
    assert_eq!(seal("ann", &"x".repeat(73), b"hash", now), None);
}

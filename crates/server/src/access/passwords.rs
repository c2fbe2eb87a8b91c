//! Password hashing and verification with bcrypt, which is deliberately slow: 50 ms of CPU at the
//! default cost.
//!
//! bcrypt runs on blocking threads with bounded concurrency, so logins cannot starve other
//! requests. etcd's Go client authenticates for every stream it opens, so each user's last correct
//! password is cached as an HMAC under a per-process key: a thousand reconnecting clients cost one
//! bcrypt comparison per user. An attacker who can read the process's memory could brute-force that
//! HMAC faster than the bcrypt hash.

use crate::{Error, error::LoginError};
use aws_lc_rs::hmac;
use bcrypt::Version;
use parking_lot::Mutex;
use rand::RngExt;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Valid bcrypt costs and the default, as in Go.
const COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const COST_DEFAULT: u32 = 10;
/// bcrypt ignores bytes beyond this, so Go rejects longer passwords.
const PASSWORD_BYTES_MAX: usize = 72;
/// Maximum time a login waits in a queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of queues that users are sharded over.
const QUEUES: usize = 64;
/// Maximum number of users with a cached password.
const MAX_CACHED_PASSWORDS: usize = 100_000;

/// Hashes and compares passwords.
pub struct Passwords {
    cost: u32,
    permits: Arc<Semaphore>,
    /// Serializes logins per user. Concurrent logins then hit the entry that the first left in
    /// `cache`, and brute-forcing one user's password hardly delays other users.
    queues: [Queue; QUEUES],
    key: hmac::Key,
    /// Each user's last correct password.
    cache: Mutex<HashMap<String, CachedPassword>>,
}

type Queue = tokio::sync::Mutex<()>;

/// The HMAC of a correct password, and the stored bcrypt hash it matched.
struct CachedPassword {
    hash: Box<[u8]>,
    password: hmac::Tag,
}

impl Passwords {
    /// `cost` is the value of `--bcrypt-cost`. An invalid value falls back to the default.
    pub fn new(cost: u64) -> Self {
        let is_valid = COSTS.contains(&cost);
        if !is_valid {
            tracing::warn!(
                given_cost = cost,
                default_cost = COST_DEFAULT,
                "use default bcrypt cost instead of the invalid given cost"
            );
        }
        let cost = if is_valid { cost as u32 } else { COST_DEFAULT };
        let permits =
            std::thread::available_parallelism().map_or(1, usize::from).div_ceil(4).clamp(1, 4);
        // aws-lc's RNG takes 100 ms to initialize, which must not delay startup.
        let key = hmac::Key::new(hmac::HMAC_SHA256, &rand::rng().random::<[u8; 32]>());
        let queues = std::array::from_fn(|_| Queue::default());
        Self {
            cost,
            permits: Arc::new(Semaphore::new(permits)),
            queues,
            key,
            cache: Mutex::default(),
        }
    }

    /// Hashes a password for storage, in etcd's format.
    pub async fn hash(&self, password: String) -> Result<Vec<u8>, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::Login(LoginError::PasswordTooLong));
        }
        let cost = self.cost;
        let hash = self.run_blocking(move || bcrypt::hash_with_result(password, cost)).await?;
        Ok(hash
            .map_err(|_| Error::Login(LoginError::Hash))?
            .format_for_version(Version::TwoA)
            .into_bytes())
    }

    /// Whether the password matches the hash.
    pub async fn verify(&self, user: &str, hash: &[u8], password: String) -> Result<bool, Error> {
        let tag = self.tag(hash, &password);
        let is_cached = || {
            self.cache.lock().get(user).is_some_and(|entry| {
                *entry.hash == *hash && constant_time_eq(&entry.password, &tag)
            })
        };
        if is_cached() {
            return Ok(true);
        }
        let queue = &self.queues[user
            .bytes()
            .fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()))
            % QUEUES];
        let _guard = tokio::time::timeout(QUEUE_TIMEOUT, queue.lock())
            .await
            .map_err(|_| Error::TooManyRequests)?;
        if is_cached() {
            return Ok(true);
        }
        let text = String::from_utf8_lossy(hash).into_owned();
        let verify =
            self.run_blocking(move || bcrypt::verify(password, &text).unwrap_or(false)).await?;
        if verify {
            let mut cache = self.cache.lock();
            if cache.len() >= MAX_CACHED_PASSWORDS {
                cache.clear();
            }
            cache.insert(user.to_owned(), CachedPassword { hash: hash.into(), password: tag });
        }
        Ok(verify)
    }

    fn tag(&self, hash: &[u8], password: &str) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&(hash.len() as u64).to_be_bytes());
        context.update(hash);
        context.update(password.as_bytes());
        context.sign()
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, self.permits.clone().acquire_owned())
            .await
            .map_err(|_| Error::TooManyRequests)?;
        let work = move || {
            // Hold the permit until the work is done, even if the request is cancelled.
            let _permit = permit.expect("never closed");
            work()
        };
        tokio::task::spawn_blocking(work).await.map_err(|_| Error::Stopped)
    }
}

/// Compares in constant time.
fn constant_time_eq(one: &hmac::Tag, other: &hmac::Tag) -> bool {
    aws_lc_rs::constant_time::verify_slices_are_equal(one.as_ref(), other.as_ref()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_verifies_against_its_own_hash() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("secret".into()).await.expect("within the length limit");
        assert!(hash.starts_with(b"$2a$04$"), "as Go writes it");
        for _ in 0..2 {
            assert!(passwords.verify("a", &hash, "secret".into()).await.expect("not overloaded"));
            assert!(!passwords.verify("a", &hash, "Secret".into()).await.expect("not overloaded"));
        }
        let other = passwords.hash("other".into()).await.expect("within the length limit");
        assert!(
            !passwords.verify("a", &other, "secret".into()).await.expect("not overloaded"),
            "the password was changed"
        );
        assert!(
            !passwords.verify("a", b"", "".into()).await.expect("not overloaded"),
            "an empty hash matches no password"
        );
        let empty = passwords.hash(String::new()).await.expect("within the length limit");
        assert!(passwords.verify("b", &empty, String::new()).await.expect("not overloaded"));
        let error = passwords.hash("x".repeat(73)).await.expect_err("too long").to_string();
        assert_eq!(error, "bcrypt: password length exceeds 72 bytes");
    }
}

//! The versions of the peer protocol. A member compares them before it joins, and on each call.

/// The newest peer protocol version of this release. It also covers the commands in the log:
/// `rusd_storage::command::since` lists what each version added.
pub const PROTOCOL_VERSION: u32 = 7;

/// The oldest supported version. Members without a common version reject each other.
pub const OLDEST_PROTOCOL_VERSION: u32 = 1;

/// The oldest and newest peer protocol version that this process advertises.
/// `RUSD_TEST_PROTOCOL=OLDEST-NEWEST` overrides them, so that a test can mix future releases; the
/// actual protocol stays the same.
pub fn protocol() -> (u32, u32) {
    static ANNOUNCED: std::sync::OnceLock<(u32, u32)> = std::sync::OnceLock::new();
    *ANNOUNCED.get_or_init(|| {
        let text = std::env::var("RUSD_TEST_PROTOCOL").unwrap_or_default();
        let announced = text
            .split_once('-')
            .and_then(|(oldest, newest)| Some((oldest.parse().ok()?, newest.parse().ok()?)));
        announced.unwrap_or((OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION))
    })
}

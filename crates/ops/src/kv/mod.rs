//! What the commands share that read and write many keys, such as `rusd undo` and `rusd copy`.

pub mod backoff;
pub mod cluster;
pub mod copy_record;
pub mod raise;
pub mod range;

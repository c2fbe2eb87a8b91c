//! etcd's files as they come in and go out: snapshots, and data dirs that change their owner, with
//! the real etcd on the other side.
//!
//! | file | what |
//! |---|---|
//! | `shop` | fills a server with what users have, and tells all that two servers must agree on |
//! | `round` | etcd -> rusd -> etcd -> rusd by snapshot files |
//! | `bumped` | revisions that jumped ahead in a restore |
//! | `takeover` | a rusd starts on the data dir of an etcd that was stopped, killed or restored |
//! | `markers` | what start scripts and a real etcd find in the data dir of a rusd |
//! | `load` | clients that write, watch and keep leases alive while servers change under them |
//! | `live` | members change from etcd to rusd one by one, under that load |
//! | `upgrade` | members of the released build become members of this one, or of an older etcd |
//! | `kept` | stores that former releases have written |
//! | `damaged` | files that were cut, flipped or never were snapshots |
//! | `backups` | a member writes backups by itself |
//! | `keys` | what `rusd snapshot get` and `status --prefixes` tell of all these files |

mod backups;
mod bumped;
mod damaged;
mod kept;
mod keys;
mod live;
mod load;
mod markers;
mod round;
mod shop;
mod takeover;
mod upgrade;

//! Member startup and shutdown: flags, data directories, listeners, discovery and logging.
//!
//! | file | covers |
//! |---|---|
//! | `startup` | restarts with other flags, foreign data dirs, wildcard addresses, a config file |
//! | `srv_discovery`, `registry` | bootstrap through DNS SRV records or a discovery service |
//! | `proxies` | the gateway and the gRPC proxy, while members fail and recover |
//! | `doctor` | `rusd doctor`, before a start and against running members |
//! | `shutdown` | SIGTERM and SIGINT with open streams; no errors logged in normal operation |
//! | `restarts` | idle watches and periodic compaction over a restart |
//! | `logs` | log rotation, and a full log disk |
//! | `log_messages` | log lines about members, floods, certificates and a full quota |
//! | `names` | host names: the search list, several name servers, and glibc's modules |
//! | `pings` | gRPC keepalive: idle clients and those that ping too often |
//! | `stopping` | progress messages of a slow shutdown, and a second signal |
//! | `traces` | RPC spans, sent to a mock collector |
//! | `waiting` | progress messages of a member that can't serve yet |

mod dns;
mod doctor;
mod log_messages;
mod logs;
mod names;
mod pings;
mod proxies;
mod registry;
mod restarts;
mod shutdown;
mod srv_discovery;
mod startup;
mod stopping;
mod traces;
mod waiting;

//! The internal items that release 0.3.0 exported, at their paths of that time. Programs may use
//! them, so they keep working. **This list never grows:** a new item joins the API only if it is
//! documented, in `lib.rs`. An item that has moved is re-exported or wrapped here.

#![allow(missing_docs)]

pub mod backup {
    pub mod backup_dir {
        pub use rusd_backup::backup_dir::{BackupDir, BackupDirError, BackupFile};
    }
    pub mod continuous {
        pub use rusd_backup::continuous::{
            Archive, ArchiveError, LocalLimit, TargetError, Traffic, generate_key, key_id,
        };
        pub mod audit {
            pub use rusd_backup::continuous::audit::Finding;
        }
        pub mod base {}
        pub mod catalog {
            pub use rusd_backup::continuous::catalog::{Catalog, Window, ancestors};
        }
        pub mod history {
            pub use rusd_backup::continuous::history::TimedRecord;
        }
        pub mod names {
            pub use rusd_backup::continuous::names::{Cut, Kind, Object, Position, Timeline};
        }
        pub mod outline {
            pub use rusd_backup::continuous::outline::Outline;
        }
        pub mod recover {
            pub use rusd_backup::continuous::recover::{Point, Recovered, TimedRecord};
        }
        pub mod retention {
            pub use rusd_backup::continuous::retention::Expiry;
        }
        pub mod segment {
            pub use rusd_backup::continuous::segment::{Link, SegmentHead, TimeSample};
        }
        pub mod target {
            pub use rusd_backup::continuous::target::{Resolved, RestorePoint, Target};
        }
        pub mod time {
            pub use rusd_backup::continuous::time::{
                TimeError, describe_time, format_time, now_ms, parse_time,
            };
        }
        pub mod verify {
            pub use rusd_backup::continuous::verify::{Depth, Passed, StateDigest, Verification};
        }
    }
    pub mod hash {
        pub use rusd_backup::hash::{HashError, of};
    }
    pub mod high_water {
        pub use rusd_backup::high_water::HighWater;
    }
    pub mod in_place {}
    pub mod inspect {
        pub use rusd_backup::inspect::{InspectError, Inspected, inspect};
    }
    pub mod keys {
        pub use rusd_backup::keys::{FoundKeys, KeysError, RetainedHistory, find};
    }
    pub mod members {
        pub use rusd_backup::members::{LocalMembers, MemberChoice, MembersError};
    }
    pub mod migrate {
        pub use rusd_backup::migrate::{MigrateError, run};
    }
    pub mod restore {
        pub use rusd_backup::restore::{BUMP_STEP, Restore, RestoreError, Restored};
    }
    pub mod rewrite {
        pub use rusd_backup::rewrite::{
            LockTimeout, RewriteError, defragment, lock, locked, rewrite, when_unlocked,
        };
    }
    pub mod salvage {
        pub use rusd_backup::salvage::{SalvageError, SalvageReport, write_snapshot};
    }
    pub mod status {
        pub use rusd_backup::status::{Prefix, Status, part_end, separator_end};
    }
    pub mod takeover {
        pub use rusd_backup::takeover::{
            LogError, PreparedTakeover, StagedKeys, Survey, TakeOver, TakeOverError,
        };
        pub mod follow {
            pub use rusd_backup::takeover::follow::{
                Interpreter, PriorState, RequestError, SnapshotError, dispute, empty_state,
                import_snapshot, logged, position,
            };
        }
    }
    pub mod to_etcd {
        pub use rusd_backup::to_etcd::{
            Assessment, Obstacle, StartRefusal, Summary, ToEtcd, ToEtcdError, check_running,
            check_start,
        };
    }
    pub mod export {
        pub use rusd_backup::export::{Element, Export, ExportError, Exportable, StateSummary};
    }
}

pub mod config {
    pub use rusd_config::{
        AuditConfig, AutoTls, BackupConfig, Config, ConfigError, ContinuousConfig,
        DEFAULT_PEER_URL, Diagnostic, Discovery, Domain, Flags, KeepAlive, Login, Notice,
        ParseError, Registry, RepairMode, Retention, Rotation, RotationError, Security, SideTls,
        StoreAccess, StoreUrl, StoreUrlError, TracingConfig, UiAccess, UiConfig, pair,
    };
    pub mod arguments {
        pub use rusd_config::arguments::{argument, command};
    }
    pub mod file {
        pub use rusd_config::file::FileError;
    }
    pub mod flag_values {
        pub use rusd_config::flag_values::{Flags, Notice};
    }
    pub mod flags {
        pub use rusd_config::flags::{
            FLAGS, Flag, FlagKind, GATES, LegacyFlag, Support, all, all_legacy, deprecation,
            environment_name, find, find_legacy, kind,
        };
    }
    pub mod memory_limit {
        pub use rusd_config::memory_limit::memory_bytes;
    }
    pub mod names {
        pub use rusd_config::names::{
            CHANGE_LOG_TARGET, Commit, ETCD_VERSION, HUMAN_LOG_TARGET, STRUCTURED_LOG_TARGET,
            alarm_name, major_minor,
        };
    }
    pub mod retention {
        pub use rusd_config::retention::{Retention, parse};
    }
    pub mod suggestions {
        pub use rusd_config::suggestions::{address, nearest, period, value, word};
    }
    pub mod text {
        pub use rusd_config::text::os_error_text;
    }
    pub mod urls {
        pub use rusd_config::urls::{
            Address, Cluster, UrlError, UrlParts, check_bind, cluster_text, has_duplicate_url,
            has_host, host_and_port, is_unix, parse, parse_cluster, parse_list, texts, unix_path,
        };
    }
    pub mod value {
        pub use rusd_config::value::{boolean, check, duration, gates, int, uint};
    }
}

pub mod grpc {
    pub use rusd_frontend::grpc::{Api, Budgets, cluster_version, prefix_end};
    pub mod deadline {
        pub use rusd_frontend::grpc::deadline::of;
    }
    pub mod health {
        pub use rusd_frontend::grpc::health::{NotServingGuard, ServingState};
    }
    pub mod middleware {
        pub use rusd_frontend::grpc::middleware::{
            CallFuture, Middleware, RequestBody, ResponseBody, counted,
        };
    }
    pub mod response_budget {
        pub use rusd_frontend::grpc::response_budget::{
            BudgetExhausted, Buffering, COUNTED_BYTES, Evicted, LARGE_BYTES, Reservation,
            ResponseBudget,
        };
    }
    pub mod transport {
        pub use rusd_frontend::grpc::transport::{
            ContentType, MessageKind, content_type, decode_error, mirror_compression, unknown_path,
            unsupported_type,
        };
    }
    pub mod status {
        pub use rusd_frontend::grpc::status::{as_exceeded, exceeded, not_for_learner, unexpected};
    }
}

pub mod http {
    pub use rusd_frontend::http::{client_router, metrics_router, peer_router, wrong_port};
    pub mod gzip {
        pub use rusd_frontend::http::gzip::response;
    }
    pub mod health {
        pub use rusd_frontend::http::health::{HealthChecker, HealthTarget, page, router};
    }
    pub mod profiles {
        pub use rusd_frontend::http::profiles::router;
    }
    pub mod serve {
        pub use rusd_frontend::http::serve::{
            ConnInfo, ConnKind, PingPolicy, ServeOptions, clients, reserve_for_segments, serve,
            serve_http, serve_peers, serve_router, serve_with_stream_limit,
        };
    }
}

pub mod metrics {
    pub use rusd_frontend::metrics::{
        AllocatorStats, CallKind, InFlightRpc, Method, Metrics, Sources, render_for_checks,
    };
    pub mod recent {
        pub use rusd_frontend::metrics::recent::{RecentSamples, SAMPLE_INTERVAL, run_sampler};
    }
}

pub mod identity {
    pub use rusd_identity::{
        FILE, Identity, IdentityError, InitialMember, StoredIdentity, block_etcd, cluster_id,
        create, exists, load, member_id, replace, save,
    };
    pub mod bootstrap {
        pub use rusd_identity::bootstrap::{
            ALREADY_FORCED, BootstrapError, DEFAULT_TOKEN, InitialClusterFlags, REJOIN_ADVICE,
            clear_rolled_back, corrupt, discover_running_cluster, diverged, has_joined, identify,
            identify_empty, is_removed, is_rolled_back, mark_forced, mark_joined, mark_removed,
            mark_rolled_back, member_dir, other_incarnation, record_wal_dir, recorded_wal_dir,
            reject_other_member, report_kept_data, rolled_back, same_urls, split_brain,
            was_bootstrapped_with, was_forced, wiped,
        };
    }
    pub mod canary {
        pub use rusd_identity::canary::{
            CanaryRefusal, RESTART_ADVICE, check_directory, tested_version,
        };
    }
    pub mod discovery {
        pub mod registry {
            pub use rusd_identity::discovery::registry::{RegistryError, join};
        }
        pub mod srv {
            pub use rusd_identity::discovery::srv::{
                Discovered, RecordError, ServiceError, SrvDiscoveryError, cluster,
            };
        }
    }
    pub mod fenced {
        pub use rusd_identity::fenced::{is_marked, load_forked, mark, save_forked};
    }
    pub mod ignored_flags {
        pub use rusd_identity::ignored_flags::warn;
    }
    pub mod remote {
        pub use rusd_identity::remote::{
            PROTOCOL_HEADER, PeerHttpError, RemoteCluster, RemoteMember, TIMING_HEADER, all,
            channel, cluster_version, first, is_downgrading, is_unresponsive, members, page,
            protocol_header, urls_of,
        };
    }
    pub mod repair_record {
        pub use rusd_identity::repair_record::{RepairRecord, Replacement, Trust};
    }
}

pub mod logging {
    pub use rusd_logging::{
        AuditFile, Logging, LoggingError, begin_quiet_start, dropped_lines, end_quiet_start, flush,
        register_members,
    };
    pub mod spans {
        pub use rusd_logging::spans::{ParentSpan, Span, Spans, text};
    }
}

pub mod server {
    pub use rusd_server::{Error, Server};
    pub mod access {
        pub use rusd_server::access::{
            Access, CertificateName, Credentials, ETCD_TOKEN_OFFSET, Permit, Tokens, TokensError,
            header_token,
        };
    }
    pub mod audit {
        pub use rusd_server::audit::{AuditLog, AuditedCall, log_change};
    }
    pub mod background {
        pub mod backups {
            pub use rusd_server::background::backups::{BackupMetrics, run};
        }
        pub mod certificates {
            pub use rusd_server::background::certificates::Certificates;
        }
        pub mod cluster_version {
            pub use rusd_server::background::cluster_version::{
                decide, finish_downgrades, log_changes,
            };
        }
        pub mod compactor {
            pub use rusd_server::background::compactor::{Compactor, collect_garbage};
        }
        pub mod corruption {
            pub use rusd_server::background::corruption::{
                LocalCorruption, initial_check_passes, local_hash, serve_hash, verify_alarm, watch,
            };
        }
        pub mod delta_purging {
            pub use rusd_server::background::delta_purging::run;
        }
        pub mod publish {
            pub use rusd_server::background::publish::{
                PublishError, publish, publish_initial_names,
            };
        }
        pub mod reclaim {
            pub use rusd_server::background::reclaim::{defragment, run};
        }
        pub mod revision_times {
            pub use rusd_server::background::revision_times::{RevisionTimes, sample};
        }
        pub mod scrub {
            pub use rusd_server::background::scrub::run;
        }
        pub mod self_check {
            pub use rusd_server::background::self_check::{ScrubPace, run};
        }
        pub mod slow_disk {
            pub use rusd_server::background::handover::watch;
            pub use rusd_server::background::slow_disk::{is_slow, probe};
        }
        pub mod space {
            pub use rusd_server::background::space::{defragment, reclaim, watch};
        }
    }
    pub mod consensus {
        pub use rusd_server::consensus::{Consensus, RaftStatus, StartError};
        pub mod commit_stall {
            pub use rusd_server::consensus::commit_stall::{Stall, watch};
        }
        pub mod election {
            pub use rusd_server::consensus::election::run;
        }
        pub mod fast_failover {
            pub use rusd_server::consensus::fast_failover::watch;
        }
        pub mod heartbeats {
            pub use rusd_server::consensus::heartbeats::run;
        }
        pub mod leader_transfer {
            pub use rusd_server::consensus::leader_transfer::LeaderTransfer;
        }
        pub mod log_purging {
            pub use rusd_server::consensus::log_purging::{
                LogPurger, is_any_member_absent, retention_bytes,
            };
        }
        pub mod membership {
            pub use rusd_server::consensus::membership::{
                AppendFailure, EffectiveMembership, MembershipChange, Progress,
            };
        }
        pub mod peer_diagnosis {
            pub use rusd_server::consensus::peer_diagnosis::{
                describe, diagnose_urls, log_conflicts, name, needs_all_voters,
            };
        }
        pub mod quorum_loss {
            pub use rusd_server::consensus::quorum_loss::watch;
        }
        pub mod waiters {
            pub use rusd_server::consensus::waiters::{
                ApplyEpoch, ProposalFailure, Waiter, Waiters,
            };
        }
    }
    pub mod continuous {
        pub use rusd_server::continuous::{
            ContinuousBackup, flush, is_copy, is_hold_ending, release_hold, run, saved_hold,
        };
    }
    pub mod error {
        pub use rusd_server::error::{DowngradeError, Error, LoginError};
    }
    pub mod leader_change {
        pub use rusd_server::leader_change::{LeaderChange, LeaderView};
    }
    pub mod leases {
        pub use rusd_server::leases::{
            LeaderLeases, Leadership, LeaseState, Leases, MAX_RENEWAL_AGE, RenewWait, TTL_MAX_SECS,
            Term, TimeToLive,
        };
        pub mod leadership {
            pub use rusd_server::leases::leadership::RaftLeadership;
        }
        pub mod routing {
            pub use rusd_server::leases::routing::{LeaseRouter, UnreachableLeader};
        }
    }
    pub mod limits {
        pub use rusd_server::limits::{
            InFlightPermit, InFlightPermits, LimitUsage, Limiter, PendingDeletes, admit,
        };
    }
    pub mod members {
        pub use rusd_server::members::{Members, PromotionMetrics};
        pub mod fencing {
            pub use rusd_server::members::fencing::watch;
        }
    }
    pub mod overview {
        pub use rusd_server::overview::{
            Description, Descriptions, PeerStatusCache, describe, describe_members,
        };
    }
    pub mod peers {
        pub use rusd_server::peers::{PeerHandler, RemoteLeases, StateRoster};
    }
    pub mod prefix_stats {
        pub use rusd_server::prefix_stats::{PartitionStats, PrefixStats, collect, sizes};
    }
    pub mod repair {
        pub use rusd_server::repair::{
            Condition, Repair, StartupRepair, await_first_comparison, finish_replacement, run,
        };
    }
    pub mod requests {
        pub use rusd_server::requests::RequestMetrics;
        pub mod downgrade {
            pub use rusd_server::requests::downgrade::{
                MajorMinor, cancel, current_target, enable, is_previous_minor, set, validate,
            };
        }
        pub mod principal {
            pub use rusd_server::requests::principal::Principal;
        }
        pub mod propose {
            pub use rusd_server::requests::propose::{PendingProposal, Proposer};
        }
        pub mod quota {
            pub use rusd_server::requests::quota::{
                NEAR_QUOTA_PERCENT, Quota, admit, ceiling_bytes, compaction_commands, cost,
                exceeds_quota, raise,
            };
        }
        pub mod read {
            pub use rusd_server::requests::read::{IndexSource, ReadIndex};
        }
        pub mod version_gate {
            pub use rusd_server::requests::version_gate::{VersionGate, published_protocol};
        }
    }
    pub mod status {
        pub use rusd_server::status::{as_exceeded, exceeded, not_for_learner, unexpected};
    }
    pub mod verdict {
        pub use rusd_server::verdict::{Verdict, report, run, stopped, until_stopped};
        pub mod etcd {
            pub use rusd_server::verdict::etcd::{PAGE_TIMEOUT, PageError, get, version, voters};
        }
    }
}

pub mod watch {
    pub use rusd_watch::{CreateRequest, Event, History, Hub, KeyRange, Response, WatchStream};
    pub mod client_stats {
        pub use rusd_watch::client_stats::{
            Client, ClientConn, ClientCounter, ClientStats, LimitExceeded, MAX_LISTED, OTHER,
            RejectionCounts, RequestGroup, RequestSamples, SlowCall, SlowCalls, kind_name,
        };
    }
    pub mod delay {
        pub use rusd_watch::delay::{
            DelayMetrics, DelayTracker, DequeuedEvents, LATE_THRESHOLD, PendingSince, PublishTimes,
        };
    }
    pub mod event {
        pub use rusd_watch::event::{Event, Events, load_previous};
    }
    pub mod history {
        pub use rusd_watch::history::{History, StateHistory};
    }
    pub mod hub {
        pub use rusd_watch::hub::{BATCH_BYTES, CATCH_UP_REVISIONS, Hub, NewWatcher, WatchCounts};
    }
    pub mod range {
        pub use rusd_watch::range::{KeyRange, RangeEnd};
    }
    pub mod recent {
        pub use rusd_watch::recent::{RECENT_BYTES, RECENT_EVENTS, RecentEvents};
    }
    pub mod sending {
        pub use rusd_watch::sending::{SendTimer, SendTimes};
    }
    pub mod stream {
        pub use rusd_watch::stream::{
            COMPACTED, CreateRequest, DUPLICATE_ID, EMPTY_RANGE, INVALID_ID, Options, WatchStream,
        };
    }
    pub mod watcher {
        pub use rusd_watch::watcher::{
            Delivery, EventBatch, Filters, QUEUE_BYTES, QUEUE_ITEMS, QueueItem, StreamQueue,
            SyncState, Watcher,
        };
    }
    pub mod watcher_index {
        pub use rusd_watch::watcher_index::{Group, GroupId, WatcherIndex};
    }
}

#[cfg(feature = "cli")]
pub mod doctor {
    pub use rusd_doctor::{
        Check, DiscoveryError, Finding, Level, RunningMember, Scope, clean_up, run_checks,
    };
}

#[cfg(feature = "cli")]
pub mod proxy {
    pub mod balancer {
        pub use rusd_proxy::balancer::{Balancer, KeepaliveConfig};
    }
    pub mod endpoints {
        pub use rusd_proxy::endpoints::{EndpointSource, SrvLookupError, host_and_port};
    }
    pub mod forwarder {
        pub use rusd_proxy::forwarder::MessageLimits;
    }
    pub mod gateway {
        pub use rusd_proxy::gateway::{BoundGateway, GatewayError, TcpGateway};
    }
    pub mod grpc_proxy {
        pub use rusd_proxy::grpc_proxy::{BoundProxy, GrpcProxy, ProxyError, listen_address};
    }
    pub mod namespace {
        pub use rusd_proxy::namespace::Namespace;
    }
    pub mod pool {
        pub use rusd_proxy::pool::{EndpointPool, address, prepare};
    }
    pub mod resolver {
        pub use rusd_proxy::resolver::ResolverConfig;
    }
}

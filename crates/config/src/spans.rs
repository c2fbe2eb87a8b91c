//! Distributed tracing configuration: `--enable-distributed-tracing` and related flags.

use super::{ConfigError, Flags};

/// The sampling rate at which every request is traced.
const MILLION: i64 = 1_000_000;

/// Collector and sampling settings.
#[derive(Clone, Debug, PartialEq)]
pub struct TracingConfig {
    /// `--distributed-tracing-address`: host and port of the collector.
    pub address: String,
    /// `--distributed-tracing-service-name`.
    pub service_name: String,
    /// `--distributed-tracing-instance-id`; may be empty.
    pub instance_id: String,
    /// Fraction, from 0 to 1, of requests to trace when the client made no sampling decision.
    pub sampling_ratio: f64,
}

impl TracingConfig {
    /// Parses the flags. `None` if tracing is disabled.
    pub(super) fn new(flags: &Flags) -> Result<Option<Self>, ConfigError> {
        if !flags.boolean("enable-distributed-tracing") {
            return Ok(None);
        }
        let rate = match flags.int("distributed-tracing-sampling-rate") {
            ..0 => return Err(ConfigError::SamplingRate("positive")),
            rate if rate > MILLION => return Err(ConfigError::SamplingRate("less than 1000000")),
            rate => rate,
        };
        let text = |name: &str| flags.text(&format!("distributed-tracing-{name}")).to_owned();
        let (address, service_name, instance_id) =
            (text("address"), text("service-name"), text("instance-id"));
        Ok(Some(Self {
            address,
            service_name,
            instance_id,
            sampling_ratio: rate as f64 / MILLION as f64,
        }))
    }
}

//! Bounded queue of recent slow requests, for live inspection. The log has all of them.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Number of requests kept. Each takes a few hundred bytes.
const MAX_SLOW_CALLS: usize = 100;

/// A slow request.
#[derive(Clone, Debug)]
pub struct SlowCall {
    /// When it finished.
    pub at: Instant,
    /// Its latency.
    pub latency: Duration,
    /// The address of its client.
    pub client: String,
    /// Its gRPC method path.
    pub method: String,
    /// Its keys, formatted as in the log.
    pub content: String,
    /// Its status code.
    pub code: String,
    /// Bytes of the request.
    pub request_bytes: u64,
}

/// The most recent slow requests.
#[derive(Debug, Default)]
pub struct SlowCalls(Mutex<VecDeque<SlowCall>>);

impl SlowCalls {
    pub(super) fn add(&self, call: SlowCall) {
        let mut calls = self.0.lock();
        calls.push_back(call);
        if calls.len() > MAX_SLOW_CALLS {
            calls.pop_front();
        }
    }

    /// Returns them, oldest first.
    pub fn all(&self) -> Vec<SlowCall> {
        self.0.lock().iter().cloned().collect()
    }
}

#[test]
fn the_last_calls_are_remembered() {
    let calls = SlowCalls::default();
    let call = |method: String| SlowCall {
        at: Instant::now(),
        latency: Duration::from_secs(1),
        client: "a:1".into(),
        method,
        content: String::new(),
        code: "Ok".into(),
        request_bytes: 7,
    };
    (1..=250).for_each(|number| calls.add(call(number.to_string())));
    let methods: Vec<String> = calls.all().into_iter().map(|call| call.method).collect();
    assert_eq!(methods, (151..=250).map(|number| number.to_string()).collect::<Vec<_>>());
}

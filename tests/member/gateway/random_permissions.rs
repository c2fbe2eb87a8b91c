//! Randomized authorization test: a user requests edge-case ranges (adjacent, single-key,
//! open-ended) while its permissions change. Each request must be allowed or denied as in etcd.
//! `SEED` and `ODD_STEPS` vary the requests. They avoid the two documented differences:
//! inverted ranges, and roles with more than twelve permissions.

use crate::gateway::http_client::{HttpRequest, ServerPair, post};
use crate::gateway::users::{USERS, token};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const KEYS: [&str; 7] = ["\0", "a", "a\0", "ab", "b", "c", "d"];
const ENDS: [&str; 10] = ["", "", "\0", "a", "ab", "b", "ba", "c", "d", "e"];

/// The second field has the grants that were not revoked.
struct Generator(StdRng, Vec<Value>);

impl Generator {
    fn one<'t>(&mut self, of: &[&'t str]) -> &'t str {
        of.choose(&mut self.0).copied().expect("not empty")
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.0.random_range(0..100) < percent
    }

    fn key(&mut self) -> Value {
        STANDARD.encode(self.one(&KEYS)).into()
    }

    /// A random range, plus the fields in `more`.
    fn range(&mut self, mut more: Value) -> Value {
        let key = self.one(&KEYS);
        let ends: Vec<_> = ENDS.into_iter().filter(|end| *end <= "\0" || *end > key).collect();
        more["key"] = STANDARD.encode(key).into();
        more["range_end"] = STANDARD.encode(self.one(&ends)).into();
        more
    }

    /// A range that may have this flag.
    fn flagged(&mut self, flag: &str) -> Value {
        let is_set = self.chance(40);
        self.range(json!({ flag: is_set }))
    }

    fn put(&mut self) -> Value {
        json!({"key": self.key(), "value": "dg==", "prev_kv": self.chance(30), "lease": self.0.random_range(0..3)})
    }

    fn operation(&mut self) -> Value {
        match self.0.random_range(0..3) {
            0 => json!({"request_range": self.range(json!({}))}),
            1 => json!({"request_delete_range": self.flagged("prev_kv")}),
            _ => json!({"request_put": self.put()}),
        }
    }

    fn operations(&mut self) -> Vec<Value> {
        (0..self.0.random_range(0..3)).map(|_| self.operation()).collect()
    }

    /// A random request of the user.
    fn request(&mut self) -> HttpRequest {
        let (path, body) = match self.0.random_range(0..10) {
            0..4 => ("kv/range", self.flagged("serializable")),
            4 => ("kv/put", self.put()),
            5..7 => ("kv/deleterange", self.flagged("prev_kv")),
            7 => ("lease/revoke", json!({"ID": self.0.random_range(1..4)})),
            8 => ("lease/keepalive", json!({"ID": self.0.random_range(1..4)})),
            _ => {
                let compare =
                    self.range(json!({"target": "VERSION", "result": "GREATER", "version": "0"}));
                (
                    "kv/txn",
                    json!({"compare": [compare], "success": self.operations(), "failure": self.operations()}),
                )
            }
        };
        post(path, body.to_string())
    }

    /// A random change between the user's requests.
    fn change(&mut self) -> HttpRequest {
        let (path, body) = match self.0.random_range(0..8) {
            0 => ("lease/grant", json!({"ID": self.0.random_range(1..3), "TTL": 100_000})),
            1 => ("kv/put", self.put()),
            // The role starts with one permission.
            choice if choice < 4 || self.1.len() == 11 => {
                let granted = self.1.choose(&mut self.0).cloned().filter(|_| choice != 2);
                let mut range = granted.unwrap_or_else(|| self.range(json!({})));
                self.1.retain(|granted| *granted != range);
                range["role"] = "a".into();
                ("auth/role/revoke", range)
            }
            _ => {
                let mut range = self.range(json!({}));
                self.1.push(range.clone());
                range["permType"] = self.one(&["READ", "WRITE", "READWRITE"]).into();
                ("auth/role/grant", json!({"name": "a", "perm": range}))
            }
        };
        post(path, body.to_string())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_ranges_are_denied_to_whom_etcd_denies_them() {
    let number = |name, otherwise| {
        std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
    };
    let seed = rusd_testkit::seed();
    let mut asking = Generator(StdRng::seed_from_u64(seed), Vec::new());
    let pair = ServerPair::start(&["--bcrypt-cost=4"]).await;
    pair.all_same(USERS.iter().map(|(path, body)| post(path, *body))).await;
    let mut tokens = Vec::new();
    for user in ["root", "alice"] {
        tokens.push([token(pair.ports()[0], user).await, token(pair.ports()[1], user).await]);
    }
    for _ in 0..number("ODD_STEPS", 600) {
        let (ask, who) = if asking.chance(25) {
            (asking.change(), &tokens[0])
        } else {
            (asking.request(), &tokens[1])
        };
        pair.same_with(ask, who).await;
    }
}

//! The Rust program of `docs/clients.md`, which `tests/clusters/clients_page.rs` extracts.

include!(env!("EXTRACTED_SOURCE"));

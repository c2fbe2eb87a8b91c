#!/usr/bin/env bash
# Builds and runs tests/outside-crate as a user would: with a git dependency on HEAD, and without
# our lock file, profiles or .cargo/config.toml. Uncommitted changes are not tested.
# --build only builds it.
set -euo pipefail
root="$(cd "$(dirname "$0")/.." && pwd)"
target="${CARGO_TARGET_DIR:-$root/target}"
mkdir -p "$target/tmp"
target="$(cd "$target/tmp" && pwd)"
crate="$(mktemp -d)"
trap 'rm -rf "$crate"' EXIT

# etcd-client needs protoc to build; rusd does not.
cargo build --locked --manifest-path "$root/tests/rust-client/Cargo.toml" \
    -p protoc --example protoc --target-dir "$target/rust-client"
export PROTOC="$target/rust-client/debug/examples/protoc"

mkdir "$crate/src"
cp "$root/tests/outside-crate/program.rs" "$crate/src/main.rs"
cat >"$crate/Cargo.toml" <<TOML
[package]
name = "outside"
edition = "2024"

[dependencies]
rusd = { git = "file://$root", rev = "$(git -C "$root" rev-parse HEAD)", default-features = false }
etcd-client = "0.21"
tokio = { version = "1", features = ["macros", "rt"] }

[profile.dev]
debug = false
incremental = false

[workspace]
TOML
cd "$crate"
dependencies="$(cargo tree --edges normal --prefix none)"
if grep jemalloc <<<"$dependencies"; then
    echo "the library must not depend on an allocator" >&2
    exit 1
fi
cargo build --target-dir "$target/outside-crate"
[ "${1:-}" = --build ] || timeout 300 "$target/outside-crate/debug/outside"

name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_TERM_COLOR: always

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # `make upgrade` builds the previous release from the history.
          fetch-depth: 0

      - name: Rust
        run: |
          rustup toolchain install 1.95 --profile minimal --component rustfmt,clippy
          rustup default 1.95

      - uses: actions/setup-go@v5
        with:
          go-version-file: tools/go.mod
          # Keeps Go's module and build caches.
          cache-dependency-path: |
            tools/go.sum
            tools/benchmark/go.sum
            tools/bench/go.sum

      - name: Cargo cache
        uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry/index
            ~/.cargo/registry/cache
            ~/.cargo/git/db
            ~/.cache/rusd-build
            ~/.cache/rusd-releases
          key: cargo-${{ runner.os }}-1.95-${{ hashFiles('Cargo.lock') }}
          restore-keys: cargo-${{ runner.os }}-1.95-

      - name: Tools cache
        uses: actions/cache@v4
        with:
          path: tools/bin
          key: tools-${{ runner.os }}-${{ hashFiles('tools/build.sh', 'tools/**/go.mod', 'tools/**/go.sum') }}

      # What a developer runs with `.ci/run`, a step for each stage. A failed one doesn't stop the later ones.
      - name: Format, lints, docs
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run verify 2>&1 | tee logs/verify.log
        if: success() || failure()

      - name: Build
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run build 2>&1 | tee logs/build.log
        if: success() || failure()

      - name: Unit tests
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run unit 2>&1 | tee logs/unit.log
        if: success() || failure()

      - name: Integration tests
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run integration 2>&1 | tee logs/integration.log
        if: success() || failure()

      - name: Bench
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run bench-smoke 2>&1 | tee logs/bench-smoke.log
        if: success() || failure()

      - name: One member
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run single-node 2>&1 | tee logs/single-node.log
        if: success() || failure()

      - name: Clusters
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run multi-node 2>&1 | tee logs/multi-node.log
        if: success() || failure()

      - name: Operations
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run operations 2>&1 | tee logs/operations.log
        if: success() || failure()

      - name: Page in a browser
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run ui 2>&1 | tee logs/ui.log
        if: success() || failure()

      - name: Upgrade and rollback
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run upgrade 2>&1 | tee logs/upgrade.log
        if: success() || failure()

      # Network namespaces need root. The stage builds both programs, and skips the cells without it.
      - name: Slow disks and networks
        run: |
          set -o pipefail
          mkdir -p logs
          bash .ci/run envelope-corners 2>&1 | tee logs/envelope.log
          sudo tools/bin/envelope -corners -rusd target/debug/rusd 2>&1 | tee -a logs/envelope.log
        if: success() || failure()

      - name: Logs
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: logs
          if-no-files-found: ignore
          retention-days: 14

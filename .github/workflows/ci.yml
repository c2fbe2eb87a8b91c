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
          key: tools-${{ runner.os }}-${{ hashFiles('tools/build.sh', 'tools/minio.sh', 'tools/**/go.mod', 'tools/**/go.sum') }}

      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      # For the tests of continuous backup. The script succeeds even if it cannot install anything.
      - name: MinIO
        run: |
          PATH="$RUNNER_TEMP/bin:$PATH" tools/minio.sh
          test -x tools/bin/minio

      # Network namespaces, loop devices and mounts need root. A skipped test fails the run.
      - name: Lint, build and test
        run: |
          set -o pipefail
          mkdir -p logs
          trap 'sudo chown -R "$USER" . ~/.cargo ~/.cache ~/go' EXIT
          as_root() { sudo env PATH="$PATH" HOME="$HOME" CARGO_TERM_COLOR=always "$@"; }
          git config --global --add safe.directory '*'
          as_root bash .ci/run 2>&1 | tee logs/ci.log

      - name: Release build
        run: CARGO_BUILD_BUILD_DIR=~/.cache/rusd-build make build
        if: success() || failure()

      - name: Logs
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: logs
          if-no-files-found: ignore
          retention-days: 14

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4

      - name: Rust
        run: |
          rustup toolchain install 1.95 --profile minimal
          rustup default 1.95

      - name: System calls
        run: cargo test --locked -p rusd-sys

      # The default limit of 256 open files is too low for parallel tests.
      - name: Build and test
        if: success() || failure()
        run: ulimit -Sn 8192 && make test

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
  CACHED: |
    ~/.cargo/registry/index
    ~/.cargo/registry/cache
    ~/.cache/rusd-build
    ~/.cache/rusd-releases/*/rusd

jobs:
  run:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: lint, suites: lint}
          - {name: quick, suites: quick bench acceptance envelope sim}
          - {name: full, suites: rust}
          - {name: operator, suites: upgrade operations ui}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The suite `upgrade` builds the previous release from the history.
          fetch-depth: 0

      - name: Rust
        run: |
          rustup toolchain install 1.100 --profile minimal --component rustfmt,clippy
          rustup default 1.100

      - uses: actions/setup-go@v5
        with:
          # The newest patch release, because Go is the reference for X.509.
          go-version: "1.27"
          check-latest: true
          # Keeps Go's module and build caches.
          cache-dependency-path: |
            tools/go.sum
            tools/pins/etcd-benchmark/go.sum
            tools/bench/go.sum

      - name: Restore the Cargo cache
        id: cargo
        uses: actions/cache/restore@v4
        with:
          path: ${{ env.CACHED }}
          key: cargo-${{ matrix.name }}-1.100-${{ hashFiles('Cargo.lock', 'scripts/last-release.sh') }}
          restore-keys: cargo-${{ matrix.name }}-1.100-

      - name: Tools cache
        uses: actions/cache@v4
        with:
          path: tools/bin
          key: tools-${{ matrix.name }}-${{ hashFiles('tools/build.sh', 'tools/mdbook.sh', 'tools/minio.sh', 'tools/**/go.mod', 'tools/**/go.sum') }}

      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version

      - uses: actions/setup-node@v4
        with:
          node-version-file: tests/ui/package.json

      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      # For the tests of continuous backup. The script succeeds even if it cannot install anything.
      - name: MinIO
        run: |
          PATH="$RUNNER_TEMP/bin:$PATH" tools/minio.sh
          test -x tools/bin/minio

      - name: mdBook
        if: matrix.name == 'lint'
        run: PATH="$RUNNER_TEMP/bin:$PATH" tools/mdbook.sh

      # Network namespaces, loop devices and mounts need root. A skipped test fails the run.
      - name: Lint, build and test
        run: |
          set -o pipefail
          mkdir -p logs ~/go
          trap 'sudo chown -R "$USER" . ~/.cargo ~/.cache ~/go' EXIT
          as_root() { sudo env PATH="$PATH" HOME="$HOME" CARGO_TERM_COLOR=always "$@"; }
          git config --global --add safe.directory '*'
          as_root bash .ci/run ${{ matrix.suites }} 2>&1 | tee logs/ci.log

      - name: Save the Cargo cache, also after a failure
        if: ${{ !cancelled() && steps.cargo.outputs.cache-hit != 'true' }}
        uses: actions/cache/save@v4
        with:
          path: ${{ env.CACHED }}
          key: ${{ steps.cargo.outputs.cache-primary-key }}

      - name: Logs
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.name }}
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
          rustup toolchain install 1.100 --profile minimal
          rustup default 1.100

      - name: System calls
        run: cargo test --locked -p rusd-sys

      # The default limit of 256 open files is too low for parallel tests.
      - name: Build and test
        if: success() || failure()
        run: ulimit -Sn 8192 && make test

name: nightly

# Long suites, each in a job of its own: see docs/testing.md.
on:
  schedule:
    - cron: "47 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        suite: [k8s, etcd-tests, outside-crate, mixed, upgrade, model]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # `make upgrade` builds earlier releases from the history.
          fetch-depth: 0

      - name: Rust
        run: |
          rustup toolchain install 1.95 --profile minimal
          rustup default 1.95

      - uses: actions/setup-go@v5
        with:
          go-version-file: tools/go.mod
          cache: false

      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      - name: MinIO
        run: |
          PATH="$RUNNER_TEMP/bin:$PATH" tools/minio.sh
          test -x tools/bin/minio

      # Loop devices and network namespaces need root. A skipped test fails the run.
      - name: Test
        run: |
          git config --global --add safe.directory '*'
          sudo env PATH="$PATH" HOME="$HOME" make release-check ONLY=${{ matrix.suite }}

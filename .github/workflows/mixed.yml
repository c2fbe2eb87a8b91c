name: mixed

# The canary and `rusd to-etcd` against etcd 3.5, 3.6 and 3.7: see docs/testing.md.
on:
  schedule:
    - cron: "47 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4

      - name: Rust
        run: |
          rustup toolchain install 1.95 --profile minimal
          rustup default 1.95

      - uses: actions/setup-go@v5
        with:
          go-version-file: tools/go.mod
          cache: false

      # The full disk is a loop device, which needs root.
      - name: Test
        run: |
          git config --global --add safe.directory '*'
          sudo env PATH="$PATH" HOME="$HOME" make mixed

name: sim

# Deterministic simulation with fresh seeds: see docs/testing.md.
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4

      - name: Rust
        run: |
          rustup toolchain install 1.95 --profile minimal
          rustup default 1.95

      - name: Replay
        run: make build sim RUSD_BIN=target/release/rusd SEEDS=40 REPLAY=1

      - name: Simulate
        if: success() || failure()
        run: make build sim RUSD_BIN=target/release/rusd MINUTES=90

      # A seed repeats a run only with the same binary, so it is kept with the timelines.
      - name: Failed seeds
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failed-seeds
          path: |
            target/sim
            target/release/rusd
          if-no-files-found: ignore
          retention-days: 14

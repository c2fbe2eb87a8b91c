# Runs every suite in its long form, on the static binary: see docs/testing.md.
name: nightly

on:
  schedule:
    - cron: "47 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4

      - name: Build
        run: |
          rustup toolchain install 1.100 --profile minimal --target x86_64-unknown-linux-musl
          rustup default 1.100
          sudo apt-get update
          sudo apt-get install -y musl-tools
          PGO_PROFILE=none scripts/package-build.sh amd64

      - uses: actions/upload-artifact@v4
        with:
          name: program-amd64
          path: target/package
          if-no-files-found: error
          retention-days: 14

  suites:
    needs: build
    uses: ./.github/workflows/suites.yml

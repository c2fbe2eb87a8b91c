# Runs the suites of scripts/suites.sh in their long forms, each in a job of its own. The caller has
# uploaded the binary under test as the artifact `program-amd64`.
name: suites

on:
  workflow_call:
    inputs:
      tests:
        description: "`binary` for only the suites that start the binary under test"
        type: string
        default: ""

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4

      - id: list
        env:
          TESTS: ${{ inputs.tests }}
        run: echo "suites=$(scripts/check.sh names "$TESTS" | jq -cRn '[inputs]')" >>"$GITHUB_OUTPUT"

  run:
    name: ${{ matrix.suite }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # No kubelet has been seen to work on these runners, so its failure does not stop a release.
    continue-on-error: ${{ inputs.tests == 'binary' && matrix.suite == 'kubelet' }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The suite `upgrade` builds earlier releases from the history.
          fetch-depth: 0

      - uses: actions/download-artifact@v4
        with:
          name: program-amd64
          path: target/tested

      - uses: actions/setup-go@v5
        with:
          # The newest patch release, because Go is the reference for X.509.
          go-version: "1.27"
          check-latest: true
          cache: false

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

      - name: Install what the suite needs
        env:
          SUITE: ${{ matrix.suite }}
        run: |
          echo "$RUNNER_TEMP/bin" >>"$GITHUB_PATH"
          rustup toolchain install 1.100 --profile minimal --component rustfmt,clippy,llvm-tools
          rustup default 1.100
          sudo apt-get update
          sudo apt-get install -y xfsprogs btrfs-progs
          pip install pyyaml
          case $SUITE in
              deny) cargo install --locked cargo-deny ;;
              kubelet)
                  sudo apt-get install -y containernetworking-plugins debian-archive-keyring mmdebstrap
                  "$RUNNER_TEMP/bin/micromamba" create -y -p "$RUNNER_TEMP/kubernetes" -c conda-forge kubernetes=1.34 kubernetes-helm
                  echo "$RUNNER_TEMP/kubernetes/bin" >>"$GITHUB_PATH"
                  ;;
              macos) rustup target add aarch64-apple-darwin ;;
              packages)
                  rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl
                  sudo apt-get install -y musl-tools debian-archive-keyring mmdebstrap crun debootstrap lintian \
                      qemu-user-static skopeo umoci
                  pip install ziglang cargo-zigbuild
                  ;;
              workflows)
                  # The jobs in the fresh root take their Rust from here.
                  rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl aarch64-apple-darwin
                  sudo apt-get install -y debian-archive-keyring mmdebstrap
                  ;;
          esac

      # Loop devices and network namespaces need root. sudo resets PATH, even if asked to preserve it.
      - name: Test
        run: |
          # Artifacts lose the executable bit.
          chmod +x target/tested/amd64/rusd
          git config --global --add safe.directory '*'
          sudo env PATH="$PATH" HOME="$HOME" make check ONLY=${{ matrix.suite }} LONG=1 MINUTES=90 RUSD_BIN=target/tested/amd64/rusd

      # A job that exceeds its time counts as cancelled.
      - name: Make root's files readable
        if: failure() || cancelled()
        run: sudo chown -R "$USER" target

      # A simulated seed repeats a run only with the same binary, so that is kept with the timelines.
      - name: Logs
        if: failure() || cancelled()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.suite }}
          path: |
            target/check/*.log
            target/etcd-tests
            target/kubernetes-tests
            target/fuzz
            target/seeds
            target/planted/*.log
            target/sim/rusd
            target/workflows/artifacts/logs-*
          if-no-files-found: ignore
          retention-days: 14

# Builds, tests and publishes the release artifacts when a tag is pushed (docs/releasing.md). A
# manual run publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always

jobs:
  build:
    strategy:
      matrix:
        include:
          - arch: amd64
            runner: ubuntu-24.04
          - arch: arm64
            runner: ubuntu-24.04-arm
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4

      - name: Check that the tag matches the version
        if: github.ref_type == 'tag'
        run: test "$GITHUB_REF_NAME" = "v$(scripts/package-version.sh)"

      - name: Install Rust
        run: |
          rustup toolchain install 1.100 --profile minimal --component llvm-tools
          rustup default 1.100

      # For the load that guides the optimization.
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false

      - name: Install musl
        run: |
          rustup target add "$(uname -m)-unknown-linux-musl"
          sudo apt-get update
          sudo apt-get install -y musl-tools

      - name: Build
        run: scripts/package-build.sh ${{ matrix.arch }}

      - uses: actions/upload-artifact@v4
        with:
          name: program-${{ matrix.arch }}
          path: target/package
          if-no-files-found: error
          retention-days: 3

  package:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4

      - uses: actions/download-artifact@v4
        with:
          pattern: program-*
          path: target/package
          merge-multiple: true

      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false

      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version

      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      - name: mdBook
        run: PATH="$RUNNER_TEMP/bin:$PATH" tools/mdbook.sh

      - name: Package
        env:
          IMAGE: ghcr.io/${{ github.repository }}/etcd
        run: |
          rustup toolchain install 1.100 --profile minimal
          rustup default 1.100
          # Artifacts lose the executable bit.
          chmod +x target/package/*/rusd
          sudo apt-get update
          sudo apt-get install -y debian-archive-keyring mmdebstrap
          scripts/package.sh amd64 arm64

      # For the test of the chart's continuous backup.
      - name: MinIO
        run: PATH="$RUNNER_TEMP/bin:$PATH" tools/minio.sh

      - name: Test
        run: |
          sudo apt-get update
          sudo apt-get install -y crun debootstrap lintian qemu-user-static skopeo
          pip install pyyaml
          tools/build.sh etcd grpcurl kube-apiserver kube-controller-manager kubectl
          # sudo resets PATH, even if asked to preserve it.
          sudo env "PATH=$PATH" CI=true scripts/package-test.sh

      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error

      - name: Check the size
        run: scripts/package-build.sh --check-size

  # Tests the arm64 packages on native hardware.
  arm64:
    needs: package
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false
      - name: Test
        run: |
          sudo apt-get update
          sudo apt-get install -y crun debootstrap lintian qemu-user-static skopeo
          tools/build.sh grpcurl
          sudo env "PATH=$PATH" CI=true scripts/package-test.sh archive deb hosts image shell

  suites:
    needs: build
    uses: ./.github/workflows/suites.yml
    with:
      tests: binary

  publish:
    needs: [package, arm64, suites]
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4

      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist

      - name: Image
        env:
          TOKEN: ${{ github.token }}
          IMAGE: ghcr.io/${{ github.repository }}/etcd
        run: |
          version=$(scripts/package-version.sh)
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for tag in "$version" "$(scripts/package-version.sh etcd)-$version"; do
              skopeo copy --all "oci-archive:dist/rusd-$version-image.tar:${IMAGE,,}:$tag" "docker://${IMAGE,,}:$tag"
              skopeo copy --all "oci-archive:dist/rusd-$version-shell-image.tar:${IMAGE,,}:$tag-shell" "docker://${IMAGE,,}:$tag-shell"
          done

      - name: Release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --title "rusd ${GITHUB_REF_NAME#v}" --notes-file CHANGELOG.md dist/*

  macos:
    strategy:
      matrix:
        include:
          - arch: macos-amd64
            runner: macos-15-intel
          - arch: macos-arm64
            runner: macos-15
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4

      - name: Build
        run: |
          rustup toolchain install 1.100 --profile minimal
          rustup default 1.100
          scripts/package-build.sh ${{ matrix.arch }}

      - name: Test
        env:
          RUSD_BIN: target/package/${{ matrix.arch }}/rusd
        run: |
          brew install bash coreutils
          PATH="$(brew --prefix)/bin:$(brew --prefix coreutils)/libexec/gnubin:$PATH" scripts/multi-node-test.sh --only T0

      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: target/package
          if-no-files-found: error
          retention-days: 3

  # Adds the archives to the release, which does not wait for them.
  publish-macos:
    needs: [macos, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4

      - uses: actions/download-artifact@v4
        with:
          pattern: macos-*
          path: target/package
          merge-multiple: true

      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      - name: mdBook
        run: PATH="$RUNNER_TEMP/bin:$PATH" tools/mdbook.sh

      - name: Package and upload
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          rustup toolchain install 1.100 --profile minimal
          rustup default 1.100
          scripts/package.sh macos-amd64 macos-arm64
          gh release download "$GITHUB_REF_NAME" --pattern SHA256SUMS
          grep -E 'darwin|macos' dist/SHA256SUMS >>SHA256SUMS
          gh release upload "$GITHUB_REF_NAME" --clobber SHA256SUMS dist/*darwin* dist/*macos*

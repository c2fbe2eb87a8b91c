#!/usr/bin/env bash
# Builds the release binaries. Those for Linux are statically linked, so they run even on an
# otherwise empty file system.
#
# package-build.sh [amd64] [arm64] [macos-amd64] [macos-arm64]
# package-build.sh --check-size     a step of its own, so that an overrun still gives packages
#
# Without arguments it builds the two for Linux. Writes target/package/ARCH/rusd, and rusd.debug
# beside it; PACKAGE_DIR is another absolute path for target/package. Those for macOS are built on a
# Mac, and keep their symbols instead.
#
# Needs `rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl`. C code (jemalloc,
# aws-lc) is compiled by musl-gcc (Debian's musl-tools) for the host architecture, and by zig when
# cross-compiling (`pip install ziglang cargo-zigbuild`). A build takes 30 minutes on two cores;
# CARGO_BUILD_BUILD_DIR sets the directory for intermediate files.
#
# The Linux binary for the host architecture is built twice, for profile-guided optimization (PGO).
# That needs Go and `rustup component add llvm-tools`, and writes rusd.profdata beside the binary.
# PGO_PROFILE=FILE uses that profile instead of making one, and PGO_PROFILE=none uses none.
#
# The binary is stripped. Symbols and line numbers for backtraces and profiles are in rusd.debug,
# which is found automatically beside the binary or under /usr/lib/debug.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
archs=("$@")
[ $# -gt 0 ] || archs=(amd64 arm64)
# This catches size regressions: 4 % above the 39.3 MB of amd64.
bytes_max=40900000
if [ "${1:-}" = --check-size ]; then
    bytes=$(stat -c %s target/package/amd64/rusd)
    [ "$bytes" -gt "$bytes_max" ] || exit 0
    echo "package-build: size check failed: the amd64 binary has $bytes bytes, and the limit is $bytes_max" >&2
    exit 1
fi
sysroot=$(rustc --print sysroot)
host=$(rustc -vV | sed -n 's/^host: //p')
# Rust's own tool handles all architectures, unlike that of most systems.
objcopy() { LD_LIBRARY_PATH=$sysroot/lib "$sysroot/lib/rustlib/$host/bin/rust-objcopy" "$@"; }
profdata=$sysroot/lib/rustlib/$host/bin/llvm-profdata

# Builds $built with these further flags for all crates, given as the items of a TOML array. Unlike
# another cargo profile, they leave the names of symbols alone, by which PGO finds its functions.
compile() {
    "${build[@]}" --profile shipped --locked -p rusd --bin rusd --target "$target" \
        --config "target.$target.rustflags=[$1]" ${link[@]+"${link[@]}"}
}

# Writes $profile from the benchmark's main workloads on an instrumented binary.
train() {
    local raw=$PWD/target/pgo
    tools/build.sh bench
    rm -rf "$raw"
    compile "'-Cprofile-generate=$raw', '-Cdebuginfo=0'"
    tools/bin/bench -train -rusd "$built" >/dev/null
    "$profdata" merge -o "$profile" "$raw"
    rm -rf "$raw"
}

# The compiler silently ignores a profile of other code.
check_profile_was_used() {
    local symbols
    symbols=$("$profdata" show --covered "$profile" | grep -o '_R[[:alnum:]_]*12rusd_storage5apply[[:alnum:]_]*')
    grep -qaF "$symbols" "$built" && return
    echo "package-build: $profile is not a profile of this build" >&2
    exit 1
}

for arch in "${archs[@]}"; do
    case ${arch#macos-} in
        amd64) cpu=x86_64 ;;
        arm64) cpu=aarch64 ;;
        *) echo "package-build: no such processor: $arch" >&2; exit 1 ;;
    esac
    target=$cpu-unknown-linux-musl
    if [[ $arch = macos-* ]]; then
        [ "$(uname -s)" = Darwin ] || { echo "package-build: $arch needs Apple's SDK; build it on a Mac" >&2; exit 1; }
        target=$cpu-apple-darwin
    fi
    if [ ! -d "$sysroot/lib/rustlib/$target" ]; then
        echo "package-build: first run: rustup target add $target" >&2
        exit 1
    fi
    build=("${CARGO:-cargo}" rustc) link=()
    if [[ $arch = macos-* ]]; then
        # The first version that can keep preallocated blocks when a file is closed.
        build=(env MACOSX_DEPLOYMENT_TARGET=13.0 "${build[@]}")
    elif [ "$cpu" != "$(uname -m)" ] || ! command -v musl-gcc >/dev/null; then
        if ! command -v cargo-zigbuild >/dev/null; then
            echo "package-build: $arch needs zig: pip install ziglang cargo-zigbuild" >&2
            exit 1
        fi
        # This replaces the flags of .cargo/config.toml, because zig can't pack relocations.
        build=(env RUSTFLAGS="-C link-arg=-Wl,--build-id=sha1" "${CARGO:-cargo}" zigbuild)
    elif [ "$arch" = arm64 ]; then
        # GCC's helper functions for atomics call into glibc, so they don't link with musl.
        build=(env CFLAGS_aarch64_unknown_linux_musl=-mno-outline-atomics "${build[@]}")
    else
        # Rust's own lld merges identical functions, which generic code has many of.
        link=(-- -C "link-arg=-B$sysroot/lib/rustlib/$host/bin/gcc-ld" -C "link-args=-fuse-ld=lld -Wl,--icf=all")
    fi
    out=${PACKAGE_DIR:-$PWD/target/package}/$arch
    mkdir -p "$out"
    built=${CARGO_TARGET_DIR:-target}/$target/shipped/rusd
    profile=$out/rusd.profdata
    if [[ $arch = macos-* || ${build[*]} = *zigbuild || ${PGO_PROFILE:-} = none ]]; then
        echo "package-build: $arch is built without profile-guided optimization"
        rm -f "$profile"
        compile ""
    else
        [ -x "$profdata" ] || { echo "package-build: first run: rustup component add llvm-tools" >&2; exit 1; }
        if [ -z "${PGO_PROFILE:-}" ]; then
            train
        elif [ ! "$PGO_PROFILE" -ef "$profile" ]; then
            cp "$PGO_PROFILE" "$profile"
        fi
        compile "'-Cprofile-use=$profile'"
        check_profile_was_used
    fi
    if [[ $arch = macos-* ]]; then
        cp "$built" "$out/rusd"
        continue
    fi
    objcopy --only-keep-debug --compress-debug-sections=zlib "$built" "$out/rusd.debug"
    objcopy --strip-all "$built" "$out/rusd"
    (cd "$out" && objcopy --add-gnu-debuglink=rusd.debug rusd)
    echo "$out/rusd: $(stat -c %s "$out/rusd") bytes"
done

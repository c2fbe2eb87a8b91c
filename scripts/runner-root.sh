#!/usr/bin/env bash
# The machine on which scripts/run-workflow.py runs a job. That program calls these commands.
#
# runner-root.sh image TAR                  builds Debian with the packages and the user of a hosted runner
# runner-root.sh boot TAR DISK GIT RUST     is the first process of new namespaces, until its input ends
# rustup ...                                is this script's name inside, where it installs from RUST
set -euo pipefail

# These are what we use of the list in images/ubuntu/Ubuntu2404-Readme.md of actions/runner-images.
# Its Docker server brings containerd and runc. The second line belongs to any Ubuntu server.
packages='binutils cmake containerd curl dpkg-dev g++ git iproute2 jq make openssl pkg-config python3 runc shellcheck sudo xz-utils'
packages+=' ca-certificates e2fsprogs mount netbase procps'

image() {
    local settings
    settings=$(apt-config dump | grep -iE '^Acquire::(Check-|https?::Proxy)' || true)
    # shellcheck disable=SC2016 # mmdebstrap expands the hooks.
    mmdebstrap --quiet --variant=minbase --format=tar --include="$packages" --aptopt="$settings" \
        --customize-hook='chroot "$1" useradd --create-home --uid 1001 --shell /bin/bash runner' \
        --customize-hook='chmod 750 "$1/home/runner"' \
        --customize-hook='echo "runner ALL=(ALL) NOPASSWD:ALL" >"$1/etc/sudoers.d/runner"' \
        trixie "$1.new" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"}
    mv "$1.new" "$1"
}

# The root is a file system in a file without a name. It vanishes with the last process, even after
# a kill, so nothing ever removes a directory that could contain a mount.
boot() {
    local root=$2 file
    mkdir -p "$root"
    exec 3<>"$root.$RANDOM.ext4"
    rm "$(readlink /proc/self/fd/3)"
    truncate -s 100G /proc/self/fd/3
    mkfs.ext4 -q -F -O ^has_journal /proc/$$/fd/3
    mount --no-canonicalize -o loop,discard,noinit_itable /proc/$$/fd/3 "$root"
    tar -xf "$1" -C "$root" --exclude='./dev/*'
    install "$0" "$root/usr/local/bin/rustup"
    cd "$root"
    # The host's settings for the network and the package managers.
    for file in /etc/{resolv.conf,hosts,pip.conf} /usr/local/share/ca-certificates; do
        [ ! -e "$file" ] || cp -rL --parents "$file" .
    done
    for file in .npmrc .condarc .config/pip/pip.conf .cargo/config.toml; do
        [ ! -e ~/$file ] || install -D ~/$file home/runner/$file
    done
    echo "127.0.0.1 $HOSTNAME" >>etc/hosts
    mount --mkdir -o bind,ro "$3" mnt/git
    mount --mkdir -o bind,ro "$4" mnt/rust
    mount --rbind /dev dev
    mount --rbind /sys sys
    mount -t proc proc proc
    mount -t tmpfs tmpfs dev/shm
    # Unlike chroot, this lets a job make namespaces and containers of its own.
    pivot_root . media
    hash -r
    umount --lazy /media
    update-ca-certificates &>/dev/null
    mkdir -p /home/runner/work/{_temp,rusd/rusd}
    chown -R runner: /home/runner
    echo ready
    read -r || true
}

# It installs only the components that a job asks for, so that a forgotten one is missed here too.
rustup() {
    local version name manifest names=()
    version=$(/mnt/rust/bin/rustc --version)
    case "$1 $2" in
        "default "*) [[ $version = "rustc $2."* ]] ;;
        "target add") names=("${@:3}") ;;
        "toolchain install")
            [[ $version = "rustc $3."* && "$4 $5" = "--profile minimal" ]] || { echo "rustup: the host has $version" >&2 && false; }
            read -ra names <<<"rustc cargo rust-std $(sed -E 's/--(component|target)|,/ /g' <<<"${*:6}")" ;;
        *) echo "rustup: there is no stand-in for: $*" >&2 && false ;;
    esac
    mkdir -p ~/.cargo
    for name in "${names[@]}"; do
        manifest=$(compgen -G "/mnt/rust/lib/rustlib/manifest-@(rust-std-$name|$name?(-preview)-x86_64-unknown-linux-gnu)") ||
            { echo "rustup: the host lacks $name, so a step that needs it will fail" && continue; }
        echo "rustup: $name comes from the host's $version"
        cut -d: -f2 "$manifest" | tar -cC /mnt/rust -T - | tar -xC ~/.cargo
    done
}

shopt -s extglob
if [ "${0##*/}" = rustup ]; then rustup "$@"; else "$@"; fi

#!/usr/bin/env bash
# Builds a Debian package from a compiled binary, using only dpkg-deb.
#
# deb.sh ARCH PROGRAM DOCS OUT
#
# DOCS is a directory with third-party.txt, and any manual in docs/ and html/. Prints the path of the
# package.
#
# The package replaces Debian's etcd-server and etcd-client: same paths, user, unit and settings. A
# second package holds the debug symbols.
set -euo pipefail
arch=$1 program=$(realpath "$2") docs=$(realpath "$3") out=$(realpath "$4")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=$(scripts/package-version.sh) etcd=$(scripts/package-version.sh etcd)
maintainer=${MAINTAINER:-rusd developers <rusd@users.noreply.github.com>}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022

build() { # build NAME COMPRESSION: from $work/NAME
    find "$work/$1" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
    dpkg-deb --root-owner-group -Z"$2" -b "$work/$1" "$out/$1_${version}_$arch.deb" >/dev/null
    echo "$out/$1_${version}_$arch.deb"
}
describe() { # describe NAME TREE FIELDS...: the control file, and checksums of all files
    local name=$1 root=$work/$1; shift
    mkdir -p "$root/DEBIAN"
    {
        printf 'Package: %s\nVersion: %s\nArchitecture: %s\nMaintainer: %s\n' "$name" "$version" "$arch" "$maintainer"
        printf 'Installed-Size: %s\n' "$(du -sk --exclude=DEBIAN "$root" | cut -f1)"
        printf '%s\n' "$@"
    } >"$root/DEBIAN/control"
    (cd "$root" && find . -path ./DEBIAN -prune -o -type f -printf '%P\0' | LC_ALL=C sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
}

root=$work/rusd doc=$work/rusd/usr/share/doc/rusd man=$work/rusd/usr/share/man/man1
install -D -m 755 "$program" "$root/usr/bin/rusd"
install -D -m 644 packaging/deb/rusd.service "$root/lib/systemd/system/rusd.service"
install -D -m 644 packaging/deb/rusd.default "$root/etc/default/rusd"
install -D -m 644 packaging/deb/copyright "$doc/copyright"
install -D -m 644 packaging/deb/lintian-overrides "$root/usr/share/lintian/overrides/rusd"
for manual in "$docs"/{docs,html}; do [ ! -d "$manual" ] || cp -r "$manual" "$doc"; done
gzip -9n <"$docs/third-party.txt" >"$doc/third-party.txt.gz"
printf 'rusd (%s) stable; urgency=medium\n\n  * See CHANGELOG.md in the source tree.\n\n -- %s  %s\n' \
    "$version" "$maintainer" "$(date -uR -d "@$SOURCE_DATE_EPOCH")" | gzip -9n >"$doc/changelog.gz"
mkdir -p "$man"
gzip -9n <packaging/deb/rusd.1 >"$man/rusd.1.gz"
for name in etcd etcdctl etcdutl; do
    ln -s rusd "$root/usr/bin/$name"
    ln -s rusd.1.gz "$man/$name.1.gz"
done
# It needs only what every Debian has, so that it installs without a package mirror.
describe rusd 'Depends: passwd' 'Suggests: ca-certificates' \
    'Pre-Depends: init-system-helpers (>= 1.54~)' 'Conflicts: etcd-server, etcd-client' \
    'Replaces: etcd-server, etcd-client' "Provides: etcd-server (= $etcd), etcd-client (= $etcd)" 'Section: net' 'Priority: optional' \
    'Description: etcd v3 server and command-line tools' \
    ' A distributed key-value store for configuration, locks and Kubernetes state.' \
    ' rusd is a drop-in replacement for etcd 3.7: it has the same flags, API,' ' metrics and snapshot files, and takes over existing etcd data.' \
    ' .' ' One binary provides the commands etcd, etcdctl and etcdutl.'
echo /etc/default/rusd >"$root/DEBIAN/conffiles"
for script in postinst prerm postrm; do install -m 755 "packaging/deb/$script" "$root/DEBIAN/$script"; done
build rusd xz

if [ -e "${program%/*}/rusd.debug" ]; then
    root=$work/rusd-dbgsym doc=$work/rusd-dbgsym/usr/share/doc
    id=$(readelf -n "$program" 2>/dev/null | sed -n 's/.*Build ID: //p')
    if [ -n "$id" ]; then
        install -D -m 644 "${program%/*}/rusd.debug" "$root/usr/lib/debug/.build-id/${id:0:2}/${id:2}.debug"
    else
        install -D -m 644 "${program%/*}/rusd.debug" "$root/usr/lib/debug/usr/bin/rusd.debug"
    fi
    mkdir -p "$doc"
    ln -s rusd "$doc/rusd-dbgsym"
    describe rusd-dbgsym "Depends: rusd (= $version)" 'Section: debug' 'Priority: optional' 'Auto-Built-Package: debug-symbols' \
        "Build-Ids: $id" 'Description: debug symbols for rusd'
    # Its one large file is compressed already.
    build rusd-dbgsym none
fi

#!/usr/bin/env bash
# Writes the release artifacts to dist/.
#
# package.sh [amd64] [arm64] [macos-amd64] [macos-arm64]
#
# Without arguments it packages every architecture that scripts/package-build.sh has built. IMAGE
# sets the image name.
#
#   rusd-vVERSION-CPU-unknown-linux-musl.tar.gz   the binary, with links under etcd's names, and
#                                                 the manual
#   ...-debug.tar.gz                              rusd.debug, to be unpacked beside it: symbols
#                                                 and line numbers for backtraces and profiles;
#                                                 rusd.profdata, which reproduces the build
#   rusd-vVERSION-CPU-apple-darwin.tar.gz         the binary and links for macOS
#   rusd_VERSION_ARCH.deb, rusd-dbgsym_...        for Debian and Ubuntu
#   rusd-VERSION-image.tar                        multi-architecture container image (OCI)
#   rusd-VERSION-shell-image.tar                  the same with a shell, for start scripts
#   rusd-chart-VERSION.tgz                        for helm
#   kubeadm.yaml                                  for kubeadm
#   rusd-VERSION-ARCH.cdx.json                    software bill of materials (CycloneDX)
#   SHA256SUMS
#
# Needs dpkg-deb, jq and Python. The output is reproducible: the same binaries give the same files.
# The image with a shell also needs mmdebstrap, and depends on Debian's current packages.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
archs=("$@")
if [ $# -eq 0 ]; then
    for arch in amd64 arm64 macos-amd64 macos-arm64; do [ ! -x "target/package/$arch/rusd" ] || archs+=("$arch"); done
fi
[ ${#archs[@]} -gt 0 ] || { echo "package: nothing is built yet: scripts/package-build.sh" >&2; exit 1; }
version=$(scripts/package-version.sh)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
out=$PWD/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
rm -rf "$out"
mkdir -p "$out" "$work/docs" "$work/shells"
pack() { # pack ARCHIVE DIRECTORY: what lies in $work/DIRECTORY
    tar -C "$work" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -cf - "$2" | gzip -n >"$out/$1"
}
write_image() { # write_image NAME
    ROOTS=$work/roots packaging/image.sh "$work/$1" "${images[@]}"
    tar -C "$work/$1" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -cf "$out/rusd-$version-$1.tar" .
}

cp LICENSE README.md CHANGELOG.md "$work/docs"
# Messages name pages such as docs/migration.md, so those come along with the book.
cp -r docs "$work/docs"
SOURCE_URL='' scripts/book.py "$work/docs/html"
chmod -R u=rwX,go=rX "$work/docs"
images=()
for arch in "${archs[@]}"; do
    case $arch in
        amd64) target=x86_64-unknown-linux-musl ;;
        arm64) target=aarch64-unknown-linux-musl ;;
        macos-amd64) target=x86_64-apple-darwin ;;
        macos-arm64) target=aarch64-apple-darwin ;;
        *) echo "package: no such processor: $arch" >&2; exit 1 ;;
    esac
    program=$PWD/target/package/$arch/rusd
    packaging/contents.sh "$target" sbom >"$out/rusd-$version-$arch.cdx.json"
    packaging/contents.sh "$target" licenses | cat packaging/book/third-party.txt - >"$work/docs/third-party.txt"

    name=rusd-v$version-$target # as cargo-binstall looks for it
    mkdir "$work/$name"
    install -m 755 "$program" "$work/$name/rusd"
    for link in etcd etcdctl etcdutl; do ln -s rusd "$work/$name/$link"; done
    cp -r "$work/docs/"* "$work/$name"
    pack "$name.tar.gz" "$name"
    if [ -e "$program.debug" ]; then
        rm -r "${work:?}/$name"
        mkdir "$work/$name"
        cp "$program.debug" "$work/$name"
        [ ! -e "$program.profdata" ] || cp "$program.profdata" "$work/$name"
        pack "$name-debug.tar.gz" "$name"
    fi
    [[ $arch != macos-* ]] || continue
    packaging/deb.sh "$arch" "$program" "$work/docs" "$out" >/dev/null
    images+=("$arch=$program")
done

if [ ${#images[@]} -gt 0 ]; then
    packaging/roots/pem.sh "$work/roots"
    write_image image
    if command -v mmdebstrap >/dev/null; then
        for each in "${images[@]}"; do packaging/shell.sh "$work/shells/${each%%=*}" "${each%%=*}"; done
        SHELLS=$work/shells write_image shell-image
    else
        echo "package: mmdebstrap is missing, so the image with a shell is left out" >&2
    fi
fi

# The version and the image's name are written into the chart and kubeadm's settings only here.
image=${IMAGE:-localhost/rusd/etcd}
image=${image,,}
cp -rL packaging/chart "$work/rusd"
sed -i "s/^\(version\|appVersion\): .*/\1: $version/" "$work/rusd/Chart.yaml"
sed -i "s|^\( *repository\): .*|\1: $image|" "$work/rusd/values.yaml"
sed "s|^\( *imageRepository\): .*|\1: ${image%/etcd}|; s|^\( *imageTag\): .*|\1: $(scripts/package-version.sh etcd)-$version|" \
    packaging/kubeadm/cluster.yaml >"$out/kubeadm.yaml"
pack "rusd-chart-$version.tgz" rusd

(cd "$out" && sha256sum -- * >"$work/sums" && mv "$work/sums" SHA256SUMS)
ls -l "$out"

#!/usr/bin/env bash
# Unpacks the programs that start scripts use, for the second image: bash, grep, awk, curl and the
# basic utilities, from Debian's packages. Needs mmdebstrap, but neither root nor an emulator.
#
# shell.sh OUT ARCH     OUT is a directory that doesn't exist yet
#
# DEBIAN_MIRROR chooses the mirror. The result is as reproducible as that mirror is constant.
set -euo pipefail
root=$(realpath -m "$1") arch=$2
# The packages' own scripts do not run, so they cannot change the host. That is why mmdebstrap's
# refusal of this mode for root is skipped. The packages' records let scanners find the versions.
# shellcheck disable=SC2016 # mmdebstrap expands the hook.
mmdebstrap --quiet --mode=chrootless --variant=extract --architectures="$arch" \
    --include=base-files,bash,coreutils,curl,findutils,gawk,grep,hostname,sed \
    --extract-hook='for deb in "$1"/var/cache/apt/archives/*.deb; do
        dpkg-deb --field "$deb" && printf "Status: install ok installed\n\n"; done >"$1/packages"' \
    --skip=check/chrootless,essential/unlink bookworm "$root" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"}
rm -rf "${root:?}"/{dev,etc/apt,var/{cache,lib,log},usr/share/{info,lintian,locale,man}}
# Only the licenses are kept of the documentation.
find "$root/usr/share/doc" -type f ! -name copyright -delete
mkdir -p "$root/var/lib/dpkg"
mv "$root/packages" "$root/var/lib/dpkg/status"
ln -sf gawk "$root/usr/bin/awk"
ln -sf bash "$root/bin/sh"
# Scripts name both places, as on systems where the one is a link to the other.
for program in "$root"/bin/*; do
    [ -e "$root/usr/bin/${program##*/}" ] || ln -s "../../bin/${program##*/}" "$root/usr/bin/"
done

#!/usr/bin/env bash
# Installs the packages that `make package` wrote to dist/, as a user would, and smoke-tests them.
#
# package-test.sh [archive] [deb] [hosts] [image] [shell] [kubeadm] [chart]     without arguments, all of them
#
#   archive   in an empty directory: every name of the binary, a member, name resolution through
#             /etc/hosts and DNS; the guide's download; other architectures under qemu
#   deb       a fresh Debian (debootstrap) with its own etcd and systemd: install, upgrade (also to
#             a version that doesn't start), purge that etcd, restore, and remove; lintian
#   hosts     the bundles of docs/cluster.md on four such systems, each in its own network
#             namespace, also with users and a member down (packaging/test/hosts.sh)
#   image     unpacked with umoci and run with crun or runc, else in a chroot; its
#             binaries pass multi-node-test.sh
#   shell     the second image: a start script's programs, paths and file test, in a chroot
#   kubeadm   the static pod's command takes over from a real etcd, and what `kubeadm upgrade`
#             does to the data dir
#   chart     rendered by helm, checked against Kubernetes' schemas, and its pods run as
#             processes (packaging/test/pods.py); upgraded against a real apiserver (upgrades.sh)
#
# Needs root: each test has its own network and mount namespaces, so it uses no host port. `chart`
# needs Python with PyYAML, helm (or HELM=PATH), Go to fetch the schemas, and MinIO
# (tools/minio.sh). Skipped tests are listed at the end, and fail in CI.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
if [ "${RUSD_ALONE:-}" != yes ]; then
    [ "$(id -u)" = 0 ] || { echo "package-test: needs root" >&2; exit 1; }
    work=$(mktemp -d)
    trap 'rm -rf --one-file-system "$work"' EXIT
    # All downloads happen here, because the tests' namespaces have no outside network.
    export RUSD_ALONE=yes WORK=$work DEBIAN=${DEBIAN:-${XDG_CACHE_HOME:-$HOME/.cache}/rusd-debian}
    words=("$@")
    [ $# -gt 0 ] || words=(archive deb hosts image shell kubeadm chart)
    if [[ " ${words[*]} " =~ \ (deb|hosts)\  ]] && [ ! -e "$DEBIAN/ready" ] && command -v debootstrap >/dev/null; then
        rm -rf "$DEBIAN"
        debootstrap --variant=minbase --include=adduser,dbus,systemd bookworm "$DEBIAN" "${DEBIAN_MIRROR:-http://deb.debian.org/debian}" >"$work/debootstrap.log" ||
            { tail "$work/debootstrap.log"; exit 1; }
        chroot "$DEBIAN" apt-get -qq --download-only -y install etcd-server etcd-client >/dev/null
        touch "$DEBIAN/ready"
    fi
    [[ " ${words[*]} " != *" image "* ]] || tools/build.sh grpcurl
    if [[ " ${words[*]} " == *" chart "* ]] && command -v go >/dev/null; then
        kubernetes=$(sed -n 's/.*k8s.io\/kubernetes \(v[0-9.]*\).*/\1/p' tools/k8s/go.mod)
        KUBERNETES=$(cd tools/k8s && go mod download -json "k8s.io/kubernetes@$kubernetes" | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p')
        export KUBERNETES
    fi
    unshare --net --mount --propagation private --pid --fork --kill-child "$0" "${words[@]}"
    exit
fi

# The rest runs inside a test's own namespaces.
mount -t proc proc /proc
ip link set lo up
machine=$(dpkg --print-architecture 2>/dev/null || uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
cpu=$(uname -m) version=$(scripts/package-version.sh)
skipped=()
has() { # has WHAT WANTED TEXT
    if ! grep -qE -- "$2" <<<"$3"; then
        printf 'package-test: %s: no "%s" in:\n%s\n' "$1" "$2" "$3" >&2
        tail -n 20 "$WORK"/*.log >&2 2>/dev/null || true
        exit 1
    fi
    echo "  $1"
}
serves() { # serves WHAT COMMAND...: puts and gets a key with this etcdctl, as soon as the member is there
    local what=$1 end=$((SECONDS + 60)); shift
    until [ "$(timeout 10 "$@" put greeting hello 2>/dev/null)" = OK ] || [ $SECONDS -gt $end ]; do sleep 0.5; done
    has "$what" '^hello$' "$(timeout 10 "$@" get greeting --print-value-only 2>&1)"
}
ended() { # ended PID...: stops members, and waits for them
    kill "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}
libraries() { # libraries ROOT PROGRAM: those of a program that isn't static, as a debug build that stands in for it
    local file needed
    needed=$(ldd "$2" 2>/dev/null || true)
    if [[ $needed == *"=> /"* ]]; then
        echo "  $2 isn't static: its libraries are added"
        grep -o '/[^ ]*' <<<"$needed" | while read -r file; do install -D "$file" "$1$file"; done
    fi
}

test_archive() {
    local dir=$WORK/archive root name
    mkdir -p "$dir"
    tar -C "$dir" -xf "dist/rusd-v$version-$cpu-unknown-linux-musl.tar.gz"
    root=$(echo "$dir"/*)
    (cd dist && sha256sum --quiet --check SHA256SUMS)
    libraries "$root" "$root/rusd"
    has "the archive has the manual" 'Migrate from etcd' "$(cat "$root/html/toc.html")"
    has "and the pages that messages name" '^# Migrate from etcd' "$(cat "$root/docs/migration.md")"
    for name in rusd etcd; do has "$name --version" "^rusd Version: $version" "$(chroot "$root" "/$name" --version)"; done
    has "etcd says who it is" 'This etcd is rusd' "$(chroot "$root" /etcd --help 2>&1)"
    has "etcdctl version" 'etcdctl version: 3' "$(chroot "$root" /etcdctl version)"
    has "etcdutl version" 'etcdutl version: 3' "$(chroot "$root" /etcdutl version 2>&1)"
    # A member listens on `localhost` by default, and only this file resolves that name.
    mkdir -p "$root/etc"
    echo "127.0.0.1 localhost from-hosts" >"$root/etc/hosts"
    chroot "$root" /etcd --data-dir /data >"$WORK/archive.log" 2>&1 &
    local member=$!
    serves "a member in an empty directory" chroot "$root" /etcdctl
    serves "a name in /etc/hosts" env ETCDCTL_ENDPOINTS=http://from-hosts:2379 chroot "$root" /etcdctl
    printf 'nameserver 127.0.0.1\nsearch example.test\n' >"$root/etc/resolv.conf"
    python3 packaging/test/names.py >"$WORK/names.log" 2>&1 &
    local names=$!
    serves "a name that a name server knows" env ETCDCTL_ENDPOINTS=http://from-server.example.test:2379 chroot "$root" /etcdctl
    serves "a short one, by resolv.conf's domain" env ETCDCTL_ENDPOINTS=http://from-server:2379 chroot "$root" /etcdctl
    ended "$member" "$names"
    download
    other_archives
}

download() { # the commands of docs/install.md, with an intact archive and with an altered one
    local commands dir=$WORK/download archive=rusd-v$version-$cpu-unknown-linux-musl.tar.gz
    # shellcheck disable=SC2016 # The backticks are Markdown's.
    commands=$(sed -n '/^## Download a release/,/^```$/p' docs/install.md | sed '1,/^```sh/d; $d')
    mkdir -p "$dir"/{intact,altered,files}
    env -C "$dir/intact" FILES="file://$PWD/dist" sh -c "$commands" >"$WORK/download.log"
    has "the guide's download" "^rusd Version: $version" "$("$dir/intact/rusd" --version)"
    cp dist/SHA256SUMS "dist/$archive" "$dir/files"
    # tar ignores zeros after the end of an archive.
    truncate -s +512 "$dir/files/$archive"
    has "an altered archive is noticed" ': FAILED$' "$(env -C "$dir/altered" FILES="file://$dir/files" sh -c "$commands" 2>&1)"
    [ ! -e "$dir/altered/rusd" ] || { echo "package-test: an altered archive is unpacked" >&2; exit 1; }
}

other_archives() { # those for other processors, in an emulator
    local archive other qemu dir member
    for archive in "dist/rusd-v$version"-*-musl.tar.gz; do
        other=${archive#"dist/rusd-v$version-"} other=${other%%-*}
        [ "$other" != "$cpu" ] || continue
        qemu=$(command -v "qemu-$other-static" "qemu-$other" | head -n 1) || true
        [ -n "$qemu" ] || { skipped+=("the archive for $other: qemu-user-static isn't installed"); continue; }
        dir=$WORK/archive-$other
        mkdir "$dir"
        tar -C "$dir" --strip-components=1 -xf "$archive"
        # The largest page size of arm64 kernels. An allocator built for smaller pages aborts at
        # startup.
        [ "$other" != aarch64 ] || export QEMU_PAGESIZE=65536
        "$qemu" "$dir/rusd" --data-dir "$dir/data" >"$WORK/$other.log" 2>&1 &
        member=$!
        serves "a member and its etcdctl for $other" "$qemu" "$dir/rusd" ctl
        ended "$member"
        unset QEMU_PAGESIZE
    done
}

boot() { # boot ROOT [NETNS]: starts a fresh Debian there; `inside` runs commands in it
    local network=()
    [ $# = 1 ] || network=(nsenter "--net=/run/netns/$2")
    mkdir -p "$1" "$1.upper" "$1.work" "$WORK/cgroup"
    mount -t overlay overlay -o "lowerdir=$DEBIAN,upperdir=$1.upper,workdir=$1.work" "$1"
    echo '127.0.0.1 localhost' >"$1/etc/hosts"
    mountpoint -q "$WORK/cgroup" || mount -t cgroup2 none "$WORK/cgroup"
    cgroup=$(mktemp -d "$WORK/cgroup/rusd-test-XXXXXX")
    chmod 755 "$cgroup"
    # shellcheck disable=SC2016
    "${network[@]}" bash -c 'echo $$ >"$0/cgroup.procs"; exec unshare --cgroup --pid --uts --ipc --mount --fork --kill-child bash -c "$1" "$2"' "$cgroup" '
        hostname debian
        mount -t proc proc "$0/proc"
        mount -t sysfs -o ro sysfs "$0/sys"
        mount -t cgroup2 none "$0/sys/fs/cgroup"
        for each in run tmp dev; do mount -t tmpfs tmpfs "$0/$each"; done
        for each in "null 3" "zero 5" "full 7" "random 8" "urandom 9"; do mknod -m 666 "$0/dev/${each% *}" c 1 "${each#* }"; done
        mkdir "$0/dev/pts" "$0/dev/shm"
        ln -s /proc/self/fd "$0/dev/fd"
        exec env -i container=docker PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$0" /lib/systemd/systemd --unit=multi-user.target --log-target=console
    ' "$1" >"$WORK/systemd.log" 2>&1 </dev/null &
    booted=$!
    local end=$((SECONDS + 60)) first=""
    until [ $SECONDS -gt $end ]; do
        first=$(pgrep -P "$booted" || true)
        inside=(nsenter -t "${first:-0}" -m -n -p -u -i -C -r -w env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8)
        if [ -n "$first" ] && "${inside[@]}" systemctl is-system-running 2>/dev/null | grep -E 'running|degraded' >/dev/null; then return; fi
        sleep 0.5
    done
    return 1
}

shut_down() { # shut_down ROOT BOOTED CGROUP
    kill -9 "$(pgrep -P "$2")"
    wait "$2" 2>/dev/null || true
    until find "$3" -depth -type d -exec rmdir {} + 2>/dev/null; do sleep 0.2; done
    umount "$1"
}

# shellcheck source=packaging/test/hosts.sh
. packaging/test/hosts.sh

test_deb() {
    local package=dist/rusd_${version}_$machine.deb root=$WORK/debian later=$WORK/later cgroup booted inside code before
    if command -v lintian >/dev/null; then
        # A debug build that stands in for the release binary is not static.
        local tolerated=()
        if [[ $(ldd "target/package/$machine/rusd" 2>/dev/null) == *"=> /"* ]]; then tolerated=(--suppress-tags missing-dependency-on-libc); fi
        lintian --allow-root --fail-on error,warning "${tolerated[@]}" "$package"
        echo "  lintian"
    else
        skipped+=("lintian isn't installed")
    fi
    has "the package has the manual" '/usr/share/doc/rusd/html/index.html$' "$(dpkg-deb -c "$package")"
    has "and the pages that messages name" '/usr/share/doc/rusd/docs/migration.md$' "$(dpkg-deb -c "$package")"
    if [ ! -e "$DEBIAN/ready" ]; then skipped+=("deb: no debootstrap"); return; fi
    if ! boot "$root"; then
        tail -n 20 "$WORK/systemd.log"
        skipped+=("deb: systemd can't run here")
        return
    fi
    cp "$package" "$root/root/rusd.deb"
    dpkg-deb -R "$package" "$later"
    sed -i "s/^Version: .*/Version: $version+later/" "$later/DEBIAN/control"
    dpkg-deb --root-owner-group -Znone -b "$later" "$root/root/later.deb" >/dev/null
    sed -i "s/^Version: .*/Version: $version+worse/" "$later/DEBIAN/control"
    printf '#!/bin/sh\nexit 1\n' >"$later/usr/bin/rusd"
    dpkg-deb --root-owner-group -Znone -b "$later" "$root/root/worse.deb" >/dev/null
    install_deb() { "${inside[@]}" apt-get -qq -y -o Dpkg::Use-Pty=0 --allow-downgrades "$@" >"$WORK/apt.log" 2>&1; }

    install_deb install --no-download etcd-server etcd-client
    until "${inside[@]}" etcdctl get greeting >/dev/null 2>&1; do sleep 0.5; done
    install_deb install /root/rusd.deb
    serves "rusd takes over from an etcd without keys" "${inside[@]}" etcdctl
    install_deb remove rusd
    install_deb install /root/rusd.deb
    has "it serves again after a reinstall" '^hello$' "$("${inside[@]}" etcdctl get greeting --print-value-only 2>&1)"
    has "and starts at boot" '^enabled$' "$("${inside[@]}" systemctl is-enabled rusd)"
    install_deb remove rusd
    rm -r "$root/var/lib/etcd/default"

    # Debian's own etcd runs here again, with data and a setting.
    install_deb install --no-download etcd-server etcd-client
    echo 'ETCD_NAME=named-before' >>"$root/etc/default/etcd"
    "${inside[@]}" systemctl restart etcd
    serves "Debian's etcd serves" "${inside[@]}" ETCDCTL_API=3 etcdctl
    before=$SECONDS
    install_deb install /root/rusd.deb
    has "apt puts rusd in its place, and it serves at once" '^hello$' "$("${inside[@]}" etcdctl get greeting --print-value-only 2>&1)"
    echo "    after $((SECONDS - before)) s"
    has "with the settings of the etcd before" 'named-before' "$("${inside[@]}" etcdctl member list)"
    has "/var/lib/etcd belongs to the user etcd alone" '^etcd 700$' "$("${inside[@]}" stat -c '%U %a' /var/lib/etcd)"

    echo '# mine' >>"$root/etc/default/rusd"
    before=$("${inside[@]}" systemctl show -p MainPID rusd)
    install_deb install /root/later.deb
    has "an upgrade is done when the new version serves" '^hello$' "$("${inside[@]}" etcdctl get greeting --print-value-only 2>&1)"
    [ "$before" != "$("${inside[@]}" systemctl show -p MainPID rusd)" ] || { echo "package-test: the old program goes on" >&2; exit 1; }
    has "and keeps settings" '# mine' "$(cat "$root/etc/default/rusd")"
    code=0
    install_deb install /root/worse.deb || code=$?
    has "an upgrade to a version that doesn't start fails" '^100$' "$code"
    has "and says so" "Look at this member before you update another one" "$(cat "$WORK/apt.log")"
    install_deb install /root/later.deb
    serves "the way back" "${inside[@]}" etcdctl
    has "the unit answers to its old name" '^active$' "$("${inside[@]}" systemctl is-active etcd)"

    install_deb purge '~c'
    has "the rest of Debian's etcd can be purged" '^$' "$("${inside[@]}" dpkg -l | grep '^rc' || true)"
    "${inside[@]}" systemctl restart etcd
    has "and the member keeps its data" '^hello$' "$("${inside[@]}" etcdctl get greeting --print-value-only 2>&1)"
    has "its settings" 'named-before' "$("${inside[@]}" etcdctl member list)"
    has "and its user" '^etcd 700$' "$("${inside[@]}" stat -c '%U %a' /var/lib/etcd)"

    "${inside[@]}" sh -c 'cd /root && etcdctl snapshot save backup.db && etcdctl put greeting later && systemctl stop rusd' >"$WORK/backup.log" 2>&1
    "${inside[@]}" sh -c "cd /root; $("${inside[@]}" rusd restore --help | sed -n '/(set -a/,/DAEMON_ARGS)/p')" >"$WORK/restore.log" 2>&1
    "${inside[@]}" systemctl start rusd
    has "the command in the help of rusd restore restores this member" '^hello$' "$("${inside[@]}" etcdctl get greeting --print-value-only 2>&1)"

    install_deb purge rusd
    has "no diversion is left" '^$' "$("${inside[@]}" dpkg-divert --list /etc/default/etcd)"
    has "data outlive a purge" 'member' "$(ls "$root/var/lib/etcd/default")"
    has "the rest is gone" '^$' "$(ls "$root/usr/bin/rusd" "$root/usr/bin/etcd" "$root/etc/default/rusd" 2>/dev/null || true)"
    shut_down "$root" "$booted" "$cgroup"
}

unpack_image() { # unpack_image BUNDLE [shell-]: of this machine's processor
    local layout=$WORK/${2:-}layout
    mkdir -p "$layout"
    [ -e "$layout/index.json" ] || tar -C "$layout" -xf "dist/rusd-$version-${2:-}image.tar"
    local blobs=$layout/blobs/sha256 index manifest layer
    index=$(jq -r '.manifests[0].digest' "$layout/index.json")
    manifest=$(jq -r --arg arch "$machine" '.manifests[] | select(.platform.architecture == $arch) | .digest' "$blobs/${index#*:}")
    config=$(jq -r .config.digest "$blobs/${manifest#*:}")
    config=$blobs/${config#*:}
    mkdir -p "$1/rootfs"
    jq -r '.layers[].digest' "$blobs/${manifest#*:}" | while read -r layer; do tar -C "$1/rootfs" -xzf "$blobs/${layer#*:}"; done
    libraries "$1/rootfs" "$1/rootfs/usr/local/bin/etcd"
}

test_image() {
    local bundle=$WORK/bundle root=$WORK/bundle/rootfs config runtime command name
    unpack_image "$bundle"
    name=$(tar -xOf "dist/rusd-chart-$version.tgz" rusd/values.yaml | sed -n 's/^ *repository: //p'):$version
    has "it has the name that the chart uses" "^$name\$" "$(jq -r '.manifests[0].annotations["org.opencontainers.image.ref.name"]' "$WORK/layout/index.json")"
    has "and the tag that kubeadm asks for" ":$(sed -n 's/^ *imageTag: //p' dist/kubeadm.yaml)\$" \
        "$(jq -r '.manifests[1].annotations["io.containerd.image.name"]' "$WORK/layout/index.json")"
    has "its ports, directory and command are those of etcd's image" \
        '^2379/tcp 2380/tcp /var/lib/etcd/ /usr/local/bin/etcd null$' \
        "$(jq -r '[(.config.ExposedPorts | keys[]), .config.WorkingDir, .config.Cmd[], (.config.User | tostring)] | join(" ")' "$config")"
    if command -v skopeo >/dev/null; then
        has "other tools read it" '"Architecture": "'"$machine"'"' "$(skopeo inspect "oci-archive:dist/rusd-$version-image.tar:$name" 2>&1)"
        has "also in Docker's classic format" '"Architecture": "'"$machine"'"' \
            "$(skopeo inspect "docker-archive:dist/rusd-$version-image.tar:$name-$machine" 2>&1)"
    fi
    has "it trusts public CAs" 'ISRG Root' "$(openssl crl2pkcs7 -nocrl -certfile "$root/etc/ssl/certs/ca-certificates.crt" | openssl pkcs7 -print_certs -noout)"
    mapfile -t command < <(jq -r '.config.Cmd[]' "$config")
    runtime=(runc)
    if command -v crun >/dev/null; then
        runtime=(crun --cgroup-manager=disabled)
        # It rejects hosts with both cgroup v1 and v2, so only one is mounted. These mounts are
        # private to the test.
        umount -R /sys/fs/cgroup 2>/dev/null || true
        mount -t cgroup2 none /sys/fs/cgroup || true
    fi
    if command -v "${runtime[0]}" >/dev/null; then runtime+=(--root "$WORK/containers"); fi
    if command -v "${runtime[0]}" >/dev/null && (cd "$bundle" && "${runtime[@]}" spec) &&
        jq --slurpfile image "$config" '.process.terminal = false | .process.args = $image[0].config.Cmd | .process.cwd = $image[0].config.WorkingDir
            | .process.env = $image[0].config.Env | .root.readonly = false | .linux.namespaces |= map(select(.type != "network" and .type != "cgroup"))' \
            "$bundle/config.json" >"$bundle/new" && mv "$bundle/new" "$bundle/config.json" &&
        "${runtime[@]}" run --bundle "$bundle" --detach rusd-test >"$WORK/image.log" 2>&1 </dev/null; then
        serves "a container of ${runtime[0]}" "${runtime[@]}" exec rusd-test /usr/local/bin/etcdctl
        "${runtime[@]}" kill rusd-test TERM
        "${runtime[@]}" delete --force rusd-test
    else
        cat "$WORK/image.log" 2>/dev/null || true
        echo "  no container can run here, so it is a chroot"
        (cd "$root/var/lib/etcd" && exec env PATH=/usr/local/bin:/usr/sbin:/usr/bin chroot "$root" "${command[@]}" --data-dir /var/lib/etcd/default.etcd) >"$WORK/image.log" 2>&1 &
        local member=$!
        serves "the image in a chroot" chroot "$root" /usr/local/bin/etcdctl
        ended "$member"
    fi
    has "its members and its etcdctl pass multi-node-test.sh" ' passed, 0 failed' \
        "$(RUSD_BIN=$root/usr/local/bin/etcd ETCDCTL=$root/usr/local/bin/etcdctl scripts/multi-node-test.sh 2>&1 | tail -n 40)"
}

test_shell() {
    local root=$WORK/shell/rootfs config inside variables member
    if [ ! -e "dist/rusd-$version-shell-image.tar" ]; then skipped+=("shell: no image, because mmdebstrap was missing"); return; fi
    unpack_image "$WORK/shell" shell-
    mapfile -t variables < <(jq -r '.config.Env[]' "$config")
    inside=(env -i "${variables[@]}" "$(command -v chroot)" "$root")
    "${inside[@]}" /bin/sh -c 'exec /usr/bin/etcd --data-dir /var/lib/etcd/data' >"$WORK/shell.log" 2>&1 &
    member=$!
    serves "the image with a shell" "${inside[@]}" /usr/bin/etcdctl
    # shellcheck disable=SC2016 # The image's shell expands it.
    has "a start script finds its programs, and the member's data" '^default true has data$' "$("${inside[@]}" /usr/bin/env bash -c '
        echo "$(etcdctl member list | grep started | awk -F", " "{ print \$3 }")" \
            "$(curl -s http://localhost:2379/health | sed "s/.*\(true\).*/\1/")" "$(test -f /var/lib/etcd/data/member/snap/db && echo has data)"' 2>&1)"
    "${inside[@]}" etcdctl snapshot save /tmp/saved.db >>"$WORK/shell.log" 2>&1
    ended "$member"
    "${inside[@]}" /usr/bin/etcdutl snapshot restore /tmp/saved.db --data-dir /tmp/restored >>"$WORK/shell.log" 2>&1
    has "also after a restore" 'NOT A DATABASE' "$(cat "$root/tmp/restored/member/snap/db")"
}

certificate() { # certificate NAME ADDRESS: as kubeadm makes them
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -subj "/CN=node" -out "$1.csr" 2>/dev/null
    printf 'subjectAltName=DNS:localhost,DNS:node,IP:127.0.0.1,IP:%s\nextendedKeyUsage=serverAuth,clientAuth\n' "$2" >"$1.ext"
    openssl x509 -req -in "$1.csr" -CA ca.crt -CAkey ca.key -CAcreateserial -days 30 -extfile "$1.ext" -out "$1.crt" 2>/dev/null
}

test_kubeadm() {
    local pki=/etc/kubernetes/pki/etcd data=/var/lib/etcd bundle=$WORK/kubeadm member command
    if [ ! -x tools/bin/etcd ]; then skipped+=("kubeadm: tools/build.sh etcd"); return; fi
    # The pod's paths, isolated from the host's.
    mount -t tmpfs tmpfs /var/lib
    mkdir -p "$WORK/kubernetes" "$data"
    cp -r /etc/. "$WORK/kubernetes" 2>/dev/null || true
    mount --bind "$WORK/kubernetes" /etc
    mkdir -p "$pki"
    ip addr add 10.0.0.1/32 dev lo
    (
        cd "$pki"
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -subj /CN=etcd-ca -days 30 -out ca.crt 2>/dev/null
        certificate server 10.0.0.1
        certificate peer 10.0.0.1
    )
    unpack_image "$bundle"
    mapfile -t command < <(sed -n '/- command:/,/image:/s/^ *- \(etcd\|--.*\)$/\1/p' packaging/kubeadm/etcd.yaml)
    local etcdctl=("$bundle/rootfs/usr/local/bin/etcdctl" --endpoints=https://127.0.0.1:2379 --cacert="$pki/ca.crt" --cert="$pki/server.crt" --key="$pki/server.key")
    # shellcheck disable=SC2317 # Called indirectly.
    is_ready() { until curl -fsS http://127.0.0.1:2381/readyz 2>/dev/null && curl -fsS http://127.0.0.1:2381/livez; do sleep 0.2; done; }

    PATH=$PWD/tools/bin:$PATH "${command[@]}" >"$WORK/etcd.log" 2>&1 &
    member=$!
    serves "the pod's command, with etcd's image" "${etcdctl[@]}"
    # `kubeadm upgrade` copies the data dir of the running member, and after a failure
    # copies it back.
    cp -r "$data" "$WORK/backup"
    ended "$member"
    PATH=$bundle/rootfs/usr/local/bin:$PATH "${command[@]}" >"$WORK/rusd.log" 2>&1 &
    member=$!
    has "its probes, with rusd's image" '^ok.*ok' "$(timeout 120 bash -c "$(declare -f is_ready); is_ready" | tr '\n' ' ')"
    has "the data are there" '^hello$' "$("${etcdctl[@]}" get greeting --print-value-only)"
    "${etcdctl[@]}" put written-by rusd >/dev/null
    has "kubeadm reads the version" '3\.7\.' "$("${etcdctl[@]}" endpoint status)"
    rm -rf "$WORK/copy"
    cp -r "$data" "$WORK/copy"
    ended "$member"

    # A copy of a running member's data dir either opens or fails with a reason.
    local alone=()
    for word in "${command[@]}"; do alone+=("${word/#--data-dir=*/--data-dir=$WORK/copy}"); done
    PATH=$bundle/rootfs/usr/local/bin:$PATH timeout 60 "${alone[@]}" >"$WORK/copy.log" 2>&1 &
    member=$!
    for _ in $(seq 200); do
        if ! kill -0 "$member" 2>/dev/null || curl -fsS http://127.0.0.1:2381/readyz >/dev/null 2>&1; then break; fi
        sleep 0.2
    done
    if kill -0 "$member" 2>/dev/null; then
        has "a copy of a running member opens" '^rusd$' "$("${etcdctl[@]}" get written-by --print-value-only)"
    else
        has "a copy of a running member is refused, with a sentence" 'fatal' "$(tail -n 3 "$WORK/copy.log")"
    fi
    ended "$member"

    # kubeadm's own command; it copies the directory into the existing one.
    cp -r "$WORK/backup" "$data"
    PATH=$bundle/rootfs/usr/local/bin:$PATH "${command[@]}" >"$WORK/rusd.log" 2>&1 &
    member=$!
    has "etcd's old files beside the new ones do no harm" '^ok.*ok' "$(timeout 120 bash -c "$(declare -f is_ready); is_ready" | tr '\n' ' ')"
    has "nor change the data" '^rusd$' "$("${etcdctl[@]}" get written-by --print-value-only)"
    ended "$member"
    # A manual copy overwrites the existing files.
    cp -rf "$WORK/backup/." "$data" 2>"$WORK/cp.log" || true
    PATH=$bundle/rootfs/usr/local/bin:$PATH timeout 60 "${command[@]}" >"$WORK/rusd.log" 2>&1 &
    member=$!
    for _ in $(seq 200); do
        if ! kill -0 "$member" 2>/dev/null || curl -fsS http://127.0.0.1:2381/readyz >/dev/null 2>&1; then break; fi
        sleep 0.2
    done
    if kill -0 "$member" 2>/dev/null; then
        has "laid over the new ones, they start as one of the two" '^hello$' "$("${etcdctl[@]}" get greeting --print-value-only)"
    else
        has "laid over the new ones, they are refused with a sentence" 'fatal' "$(tail -n 3 "$WORK/rusd.log")"
    fi
    ended "$member"
    umount /etc /var/lib
}

test_chart() {
    local helm=${HELM:-$(command -v helm || true)} chart=dist/rusd-chart-$version.tgz members settings minio=$PWD/tools/bin/minio
    if [ -z "$helm" ] || ! python3 -c 'import yaml' 2>/dev/null; then skipped+=("chart: helm or PyYAML isn't installed"); return; fi
    "$helm" lint --quiet "$chart"
    for members in 1 3 9; do
        "$helm" template rusd "$chart" -n prod --set members=$members --set monitoring.enabled=true --set monitoring.board=true >"$WORK/$members.yaml"
    done
    has "a small volume" 'needs volumes of 20992Mi' "$("$helm" install rusd "$chart" --dry-run=client --set 'flags={--quota-backend-bytes=8589934592}')"
    # As after `helm upgrade --reuse-values` from a chart without these values.
    "$helm" template rusd "$chart" --set podSecurityContext=null --set securityContext=null >"$WORK/reused.yaml"
    [ "$(grep -c 'runAsNonRoot: true\|readOnlyRootFilesystem: true' "$WORK/reused.yaml")" = 4 ] ||
        { echo "package-test: a pod loses its security context" >&2; exit 1; }
    if "$helm" template rusd "$chart" --set members=4 >/dev/null 2>&1; then echo "package-test: four members are accepted" >&2; exit 1; fi
    settings=backup.url=s3://b/p,backup.keySecret=k,backup.credentialsSecret=c,backup.retention=0,backup.baseInterval=6h
    "$helm" template rusd "$chart" --set "$settings,backup.restore.point=1f-2-3-4,serviceAccountName=s" >"$WORK/backup.yaml"
    has "a retention of 0 is passed on" 'rusd-backup-retention=0"' "$(cat "$WORK/backup.yaml")"
    "$helm" template rusd "$chart" --set backup=null >/dev/null
    for settings in backup.url=s3://b backup.url=file:///b,backup.plaintext=true backup.restore.point=1f-2-3-4 "$settings,backup.restore.point=latest"; do
        has "refused: $settings" 'execution error.*: backup\.' "$("$helm" template rusd "$chart" --set "$settings" 2>&1)"
    done
    if [ -n "${KUBERNETES:-}" ]; then
        python3 packaging/test/schema.py "$KUBERNETES/api/openapi-spec/swagger.json" packaging/kubeadm/etcd.yaml "$WORK"/[139].yaml "$WORK/backup.yaml"
    else
        skipped+=("the schemas of Kubernetes: Go isn't installed")
    fi
    unpack_image "$WORK/chart"
    [ -x "$minio" ] || { minio=""; skipped+=("the chart's continuous backup: tools/minio.sh installs MinIO"); }
    MINIO=$minio unshare --net --mount python3 packaging/test/pods.py "$helm" "$chart" "$WORK/chart/rootfs"
    if [ -x "${KUBE:=tools/bin}/kube-controller-manager" ]; then
        unshare --net --pid --fork --kill-child packaging/test/upgrades.sh "$helm" "$chart" "$WORK/chart/rootfs/usr/local/bin/rusd" "$KUBE"
    else
        skipped+=("the chart's upgrades: tools/build.sh kube-apiserver kube-controller-manager kubectl")
    fi
}

for name in "$@"; do
    begin=$SECONDS
    echo "$name"
    "test_$name"
    echo "  passed in $((SECONDS - begin)) s"
done
if [ ${#skipped[@]} -gt 0 ]; then
    printf 'skipped: %s\n' "${skipped[@]}" | tee -a "${RUSD_SKIPPED:-/dev/null}"
    [ "${CI:-}" != true ]
fi

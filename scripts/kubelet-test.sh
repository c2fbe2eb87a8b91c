#!/usr/bin/env bash
# Runs docs/statefulsets.md under a real kubelet, with a writer that counts lost writes.
#
# kubelet-test.sh [--chart FOLDER] [--members N] [--auth] [--tls] [--megabytes N] [--set VALUE] [SCENARIO...]
#
# packaging/test/kubelet/scenarios.py describes the scenarios. FOLDER is a chart with the values of
# Bitnami's; the default is a small one of our own. The binary under test is RUSD_BIN. FOREIGN_SCRIPTS
# is a copy of /opt/bitnami/scripts from the chart's own image. Those then run instead of our stand-in.
# Put the programs that they need and our image lacks, such as getent and pgrep, into its folder `bin`.
#
# Needs root, mmdebstrap, and these on PATH: containerd, runc, helm, kubectl, kubelet and the three
# programs of the control plane. CNI is the folder of the network plugins (/usr/lib/cni). The node
# has no link to the host's network, and cannot change the kernel's settings. It ends with this script.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
here=packaging/test/kubelet
for program in containerd runc helm kubectl kubelet kube-{apiserver,controller-manager,scheduler} mmdebstrap; do
    command -v "$program" >/dev/null || { echo "$0: $program is not installed" >&2; exit 2; }
done
[ "$(id -u)" = 0 ] || { echo "$0: needs root" >&2; exit 2; }
work=$(mktemp -d) groups=()
clean_up() {
    [ ${#groups[@]} = 0 ] || find "${groups[@]}" -depth -type d -exec rmdir {} + || true
    if [ -n "${KEEP:-}" ]; then echo "kept $work"; else rm -rf --one-file-system "$work"; fi
}
trap clean_up EXIT

arch=$(dpkg --print-architecture)
shell=${XDG_CACHE_HOME:-$HOME/.cache}/rusd-shell-$(sha256sum <packaging/shell.sh | cut -c-8)
[ -d "$shell" ] || { packaging/shell.sh "$work/shell" "$arch" && mkdir -p "${shell%/*}" && mv "$work/shell" "$shell"; }
mkdir "$work/shells" && cp -a "$shell" "$work/shells/$arch"
image() { SOURCE_DATE_EPOCH=1 SHELLS=$work/shells IMAGE=localhost/$1 packaging/image.sh "$work/images/$1" "$arch=$2"; }
strip -o "$work/rusd" "${RUSD_BIN:-target/release/rusd}"
image rusd "$work/rusd"
root=$work/shells/$arch
install -D -t "$root/opt/etcd" tools/bin/etcd{,ctl,utl}
mkdir -p "$root/usr/local/sbin" && ln -s ../bin/etcd "$root/usr/local/sbin/"
if [ -n "${FOREIGN_SCRIPTS:-}" ]; then
    # The image's own hooks have the original place, and lead here.
    mkdir "$root/opt/foreign" && cp -a "$FOREIGN_SCRIPTS/." "$root/opt/foreign/scripts"
    find "$root/opt/foreign" -name '*.sh' -exec sed -i 's|/opt/bitnami/scripts|/opt/foreign/scripts|g' {} +
fi
image etcd $here/stand-in.sh

# With cgroup v2, a group with processes cannot give controllers to its children. So this prints the
# nearest group above that gives them those that a kubelet needs.
with_controllers() { # with_controllers GROUP
    local group=$1
    until [ "$(grep -owE 'cpu|memory|pids' "$group/cgroup.subtree_control" | wc -l)" = 3 ]; do
        group=${group%/*}
        [ -e "$group/cgroup.procs" ] || { echo "$0: no cgroup above $1 delegates cpu, memory and pids" >&2; return 2; }
    done
    echo "$group"
}
# The node gets a cgroup as close to each of ours as possible, so that our limits still apply to it.
while IFS=: read -r _ controller path; do
    parent=$(realpath -m "/sys/fs/cgroup/${controller#name=}$path")
    [ -e "$parent/cgroup.procs" ] || continue
    [ -n "$controller" ] || parent=$(with_controllers "$parent")
    groups+=("$(mktemp -d "$parent/rusd-node-XXXXXX")")
    chmod 755 "${groups[-1]}"
    [ "$controller" != cpuset ] || cp "$parent"/cpuset.{cpus,mems} "${groups[-1]}"
done </proc/self/cgroup
# Only the node's first process joins the groups. The node could not move the waiting `unshare` aside.
# shellcheck disable=SC2016 # The inner shell expands it.
join='for group in $NODE_GROUPS; do echo 0 >"$group/cgroup.procs" || exit; done; exec unshare --cgroup "$@"'
unshare --net --mount --pid --ipc --uts --kill-child --mount-proc \
    env -i PATH="$PATH" HOME="$work" CNI="${CNI:-/usr/lib/cni}" TAG="$(scripts/package-version.sh)-shell" \
    FOREIGN_SCRIPTS="${FOREIGN_SCRIPTS:-}" NODE_GROUPS="${groups[*]}" \
    bash -c "$join" join bash -c 'python3 -uB "$@"; exit' init "${DRIVER:-$here/scenarios.py}" "$@"

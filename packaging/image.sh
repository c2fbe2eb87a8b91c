#!/usr/bin/env bash
# Writes a multi-architecture container image as an OCI layout. Needs no container engine.
#
# image.sh OUT ARCH=PROGRAM...     OUT is a directory that doesn't exist yet
#
# IMAGE is its name, by default the one in the chart. ROOTS is a directory from roots/pem.sh; without
# it the image trusts no CA.
#
# The image is a drop-in replacement for etcd's official one: /usr/local/bin/{etcd,etcdctl,etcdutl},
# ports 2379 and 2380, working directory /var/lib/etcd, command etcd with no entrypoint, user root,
# no shell.
#
# With SHELLS, a directory with a result of shell.sh for each ARCH, it writes the second image. That
# one has a shell, the hooks of Bitnami's chart, and the three commands in /usr/bin too. It sets
# --rusd-drop-in.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
out=$(realpath -m "$1"); shift
version=$(scripts/package-version.sh) time=$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)
name=${IMAGE:-$(sed -n 's/^ *repository: //p' packaging/chart/values.yaml)}
# kubeadm compares the tag with the version of the running etcd.
kubeadm=${name,,}:$(scripts/package-version.sh etcd)-$version
name=${name,,}:$version
if [ -n "${SHELLS:-}" ]; then name+=-shell kubeadm+=-shell; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
mkdir -p "$out/blobs/sha256"

keep() { # keep FILE MEDIA_TYPE: moves it to the blobs, and prints its descriptor
    local sum size
    sum=$(sha256sum "$1" | cut -d' ' -f1) size=$(stat -c %s "$1")
    mv "$1" "$out/blobs/sha256/$sum"
    jq -n --arg type "$2" --arg digest "sha256:$sum" --argjson size "$size" '{ mediaType: $type, digest: $digest, size: $size }'
}

manifests=() legacy=()
for each in "$@"; do
    arch=${each%%=*} root=$work/$arch
    [ -z "${SHELLS:-}" ] || cp -a "$SHELLS/$arch" "$root"
    mkdir -p "$root"/{etc/ssl/certs,root,tmp,usr/local/bin,var/lib/etcd,var/etcd}
    chmod 1777 "$root/tmp"
    chmod 700 "$root/root" "$root/var/lib/etcd" "$root/var/etcd"
    printf 'root:x:0:0:root:/root:/sbin/nologin\nnobody:x:65534:65534:nobody:/nonexistent:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin\n' \
        >"$root/etc/passwd"
    printf 'root:x:0:\nnobody:x:65534:\nnonroot:x:65532:\n' >"$root/etc/group"
    # Container engines overwrite this file. Without it `localhost`, the default listen address,
    # would not resolve.
    printf '127.0.0.1 localhost\n::1 localhost\n' >"$root/etc/hosts"
    # For etcdctl, which uses the system's trust store.
    if [ -n "${ROOTS:-}" ]; then
        install -m 644 "$ROOTS/ca-certificates.crt" "$root/etc/ssl/certs/"
        install -D -m 644 "$ROOTS/LICENSE" "$root/usr/share/doc/ca-certificates/copyright"
    fi
    install -m 755 "${each#*=}" "$root/usr/local/bin/rusd"
    # One file under four names, so that each can be copied out of the image alone.
    for link in etcd etcdctl etcdutl; do ln "$root/usr/local/bin/rusd" "$root/usr/local/bin/$link"; done
    if [ -n "${SHELLS:-}" ]; then
        for link in etcd etcdctl etcdutl; do ln "$root/usr/local/bin/rusd" "$root/usr/bin/$link"; done
        for hook in entrypoint run healthcheck preupgrade prestop snapshot; do
            install -D -m 755 packaging/bitnami/hook.sh "$root/opt/bitnami/scripts/etcd/$hook.sh"
        done
        for file in libetcd etcd-env; do install -m 644 packaging/bitnami/library.sh "$root/opt/bitnami/scripts/$file.sh"; done
        # Charts choose the user, who must be able to enter the working directory.
        chmod 755 "$root/var/lib/etcd"
    fi
    tar -C "$root" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -cf "$work/layer.tar" .
    inside=$(sha256sum "$work/layer.tar" | cut -d' ' -f1)
    gzip -n "$work/layer.tar"
    layer=$(keep "$work/layer.tar.gz" application/vnd.oci.image.layer.v1.tar+gzip)
    jq -n --arg arch "$arch" --arg time "$time" --arg inside "sha256:$inside" --arg version "$version" --arg shell "${SHELLS:+yes}" '{
        created: $time, architecture: $arch, os: "linux",
        config: {
            Env: ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt"],
            ExposedPorts: { "2379/tcp": {}, "2380/tcp": {} },
            WorkingDir: "/var/lib/etcd/",
            Cmd: ["/usr/local/bin/etcd"],
            Labels: { "org.opencontainers.image.title": "rusd", "org.opencontainers.image.version": $version,
                "org.opencontainers.image.licenses": "Apache-2.0" }
        },
        rootfs: { type: "layers", diff_ids: [$inside] },
        history: [{ created: $time, created_by: "packaging/image.sh" }]
    } | if $shell == "yes" then .config.Env += ["ETCD_RUSD_DROP_IN=true"] else . end
      | if $arch == "arm64" then . + { variant: "v8" } else . end' >"$work/config"
    config=$(keep "$work/config" application/vnd.oci.image.config.v1+json)
    jq -n --argjson config "$config" --argjson layer "$layer" \
        '{ schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json", config: $config, layers: [$layer] }' >"$work/manifest"
    manifest=$(keep "$work/manifest" application/vnd.oci.image.manifest.v1+json)
    manifests+=("$(jq --arg arch "$arch" '. + { platform: { architecture: $arch, os: "linux" } }' <<<"$manifest")")
    legacy+=("$(jq -n --argjson config "$config" --argjson layer "$layer" --arg tag "$name-$arch" '
        def path: "blobs/" + (.digest | sub(":"; "/"));
        { Config: ($config | path), RepoTags: [$tag], Layers: [$layer | path] }')")
done
# Docker's classic store reads only this file. It has one architecture per tag, and the first gets the plain one.
printf '%s\n' "${legacy[@]}" | jq -s --arg name "$name" --arg kubeadm "$kubeadm" '.[0].RepoTags += [$name, $kubeadm]' >"$out/manifest.json"
printf '%s\n' "${manifests[@]}" | jq -s '{ schemaVersion: 2, mediaType: "application/vnd.oci.image.index.v1+json", manifests: . }' >"$work/index"
index=$(keep "$work/index" application/vnd.oci.image.index.v1+json)
jq --arg name "$name" --arg kubeadm "$kubeadm" '{ schemaVersion: 2, mediaType: "application/vnd.oci.image.index.v1+json",
    manifests: [. + (($name, $kubeadm) | { annotations: { "org.opencontainers.image.ref.name": ., "io.containerd.image.name": . } })] }' <<<"$index" >"$out/index.json"
echo '{"imageLayoutVersion":"1.0.0"}' >"$out/oci-layout"

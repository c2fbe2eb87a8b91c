# The stage `undo-etcd` of k8s-test.sh, which sources this file: the application of the stage `undo`
# on the real etcd, with encrypted Secrets and another --etcd-prefix.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

# shellcheck source=scripts/k8s/undo.sh
. scripts/k8s/undo.sh

secret_is_encrypted() { tools/bin/etcdctl --endpoints="$(urls)" get /clusters/one/secrets/shop/password | grep -ac '^k8s:enc:aescbc:'; }
interrupt_undo() { # after its first writes
    "$bin" undo --endpoints="$(urls)" --namespace=shop --yes </dev/null &
    pid["undo"]=$!
    eventually 60 k -n shop get deployment web || return 1
    slay undo
}

undo_etcd_stage() {
    local prefix_flag=--etcd-prefix=/clusters/one
    tools/build.sh etcd || exit 1
    cat >"$dir/undo-encryption.yaml" <<EOF
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aescbc: {keys: [{name: one, secret: "$(openssl rand -base64 32)"}]}}]}]
EOF
    programs=([1]=tools/bin/etcd)
    apiserver_flags=("$prefix_flag" --encryption-provider-config="$dir/undo-encryption.yaml")
    set_up_app 1 undo-etcd
    check "Secrets are encrypted, under another prefix" secret_is_encrypted
    check "a snapshot is saved" tools/bin/etcdctl --endpoints="$(urls)" snapshot save "$run/nightly.db"

    say "undo-etcd: from the history"
    delete_app
    check "one command restores it" documented undo-a-namespace.1
    app_survives 15

    say "undo-etcd: an interrupted run"
    delete_app
    check "undo is killed" interrupt_undo
    check "the same command completes it" undo --namespace=shop --yes
    app_survives 15

    say "undo-etcd: from a snapshot with the deletion in its history"
    delete_app
    check "a snapshot is saved" documented on-etcd.1
    check "the history is compacted" compact
    check "one command restores it" documented on-etcd.2
    check "and can be repeated" repeats --snapshot="$run/etcd.db"
    app_survives 15

    say "undo-etcd: from a snapshot taken before"
    delete_app
    check "one command restores it" undo --namespace=shop --snapshot="$run/nightly.db" --yes
    check "and can be repeated" repeats --snapshot="$run/nightly.db"
    app_survives 15
}

# shellcheck shell=bash
# etcdutl command lines that both binaries run. The working directory holds an etcd data dir,
# `data`, and the snapshot `snap.db`.

# ---- help and arguments
etcdutl
etcdutl --help
etcdutl help
etcdutl help snapshot restore
etcdutl snapshot
etcdutl snapshot --help
etcdutl snapshot restore --help
etcdutl snapshot status -h
etcdutl hashkv --help
etcdutl defrag --help
etcdutl migrate --help
etcdutl version --help
etcdutl completion --help
etcdutl version
etcdutl vers
etcdutl version --wrong
etcdutl nonsense
etcdutl snapshott
etcdutl snapshot nonsense
etcdutl completion
etcdutl completion tcsh
etcdutl --timeout=x version
etcdutl -w json version

# ---- a snapshot
etcdutl snapshot status snap.db
etcdutl snapshot status snap.db -w simple
etcdutl snapshot status snap.db -w json
etcdutl snapshot status snap.db -wtable
etcdutl --write-out=fields snapshot status snap.db
etcdutl snapshot status snap.db -w protobuf
etcdutl snapshot status snap.db -w nonsense
etcdutl snapshot status
etcdutl snapshot status a b
etcdutl snapshot status nowhere
etcdutl snapshot status nowhere -w nonsense
etcdutl snapshot status data/member/snap/db

# ---- hashes
etcdutl hashkv
etcdutl hashkv a b
etcdutl hashkv nowhere
etcdutl hashkv data/member/snap/db
etcdutl hashkv data/member/snap/db -w json
etcdutl hashkv data/member/snap/db -w fields
etcdutl hashkv data/member/snap/db -w table
etcdutl hashkv data/member/snap/db -w protobuf
etcdutl hashkv data/member/snap/db -w nonsense
etcdutl hashkv data/member/snap/db --rev 15
etcdutl hashkv data/member/snap/db --rev 14
etcdutl hashkv data/member/snap/db --rev 10
etcdutl hashkv data/member/snap/db --rev 7
etcdutl hashkv data/member/snap/db --rev 6
etcdutl hashkv data/member/snap/db --rev 16
etcdutl hashkv data/member/snap/db --rev=-1
etcdutl hashkv data/member/snap/db --rev=x

# ---- restoring
etcdutl snapshot restore
etcdutl snapshot restore a b
etcdutl snapshot restore nowhere --data-dir r0
etcdutl snapshot restore snap.db --bump-revision 10
etcdutl snapshot restore snap.db --mark-compacted
etcdutl snapshot restore snap.db --bump-revision=-1
etcdutl snapshot restore snap.db --data-dir r1; echo; test -d r1/member
etcdutl snapshot restore snap.db --data-dir r1
etcdutl snapshot restore snap.db; test -d default.etcd/member
etcdutl snapshot restore snap.db --name x
etcdutl snapshot restore snap.db --name x --initial-cluster x=http://localhost:2380; test -d x.etcd/member
etcdutl snapshot restore snap.db --data-dir r2 --initial-cluster x=nonsense
etcdutl snapshot restore snap.db --data-dir r2 --initial-advertise-peer-urls http://10.0.0.1:2380
# Upstream leaves its partial output behind.
etcdutl snapshot restore data/member/snap/db --data-dir r3a
etcdutl snapshot restore data/member/snap/db --data-dir r3 --skip-hash-check; test -d r3/member
etcdutl snapshot restore snap.db --data-dir r4 --bump-revision 1000 --mark-compacted; test -d r4/member
etcdutl snapshot restore snap.db --data-dir r5 --wal-dir data

# ---- an etcd data dir, whose database file shrinks or grows by a few pages
etcdutl defrag
etcdutl defrag --data-dir nowhere
etcdutl defrag --data-dir data
etcdutl hashkv data/member/snap/db
etcdutl snapshot status data/member/snap/db | cut -d, -f1-3,5
etcdutl migrate
etcdutl migrate --data-dir data
etcdutl migrate --data-dir data --target-version 3
etcdutl migrate --data-dir data --target-version 3.6.0
etcdutl migrate --data-dir data --target-version x.y
etcdutl migrate --data-dir data --target-version 3.4
etcdutl migrate --data-dir data --target-version 3.8
etcdutl migrate --data-dir data --target-version 4.0
etcdutl migrate --data-dir nowhere --target-version 3.6
etcdutl migrate --data-dir data --target-version 3.7
etcdutl migrate --data-dir data --target-version 3.6
etcdutl snapshot status data/member/snap/db | cut -d, -f1-3,5
etcdutl migrate --data-dir data --target-version 3.5
etcdutl snapshot status data/member/snap/db | cut -d, -f1-3,5
etcdutl migrate --data-dir data --target-version 3.7
etcdutl snapshot status data/member/snap/db | cut -d, -f1-3,5
etcdutl migrate --data-dir data --target-version 3.8 --force
etcdutl migrate --data-dir data --target-version 3.7
etcdutl migrate --data-dir data --target-version 3.7 --force
etcdutl snapshot status data/member/snap/db | cut -d, -f1-3,5

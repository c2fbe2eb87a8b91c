# shellcheck shell=bash disable=SC2086,SC2046,SC2016,SC1007
# The variables hold no spaces, and the odd quoting is the input under test.
# Command lines that both binaries run, each in its own shell. `ctl` is `etcdctl` with the endpoint
# of the binary's own server, $E. Nothing listens on $DEAD, and $D is an empty directory. Each line
# sees the effects of earlier lines.

# ---- reading and writing keys
ctl put a 1
ctl put a 2 --prev-kv
ctl put a 3 --prev-kv -w json
ctl put a 4 --prev-kv -w fields
ctl put a 5 --prev-kv -w protobuf
ctl put a 6 -w table
ctl put a 6 --prev-kv --hex
ctl put ab 'two words'
ctl put b ''
ctl put 'a<b>&c' 'x<y>&z'
ctl put $'line\nbreak' $'tab\tand\nbreak'
ctl put $'\xff\x01bin' $'\x80\xfe'
ctl put 'ünïcode' 'wörld ☃'
ctl put -- -dash -value
ctl put dash -- -value
ctl put ''  x
ctl put '' ''
ctl put
ctl put onlykey </dev/null
printf 'from stdin' | ctl put stdin
printf 'line\n' | ctl put stdin2
ctl put a b c
ctl put a x --ignore-value
ctl put a --ignore-value
ctl put nokey --ignore-value
ctl put nokey v --ignore-lease
ctl put a v --ignore-lease --prev-kv
ctl put a v --lease 123
ctl put a v --lease=zz
ctl put a v --lease=
ctl put a v --lease=ffffffffffffffffff
ctl put a v --ignore-lease --lease=12
ctl get a
ctl get ab a
ctl get a b
ctl get a b c d
ctl get nope
ctl get nope -w json
ctl get nope -w fields
ctl get nope -w protobuf
ctl get ''
ctl get
ctl get '' --prefix
ctl get '' --from-key --keys-only
ctl get a --prefix -w json
ctl get a --prefix -w fields
ctl get a --prefix -w fields --hex
ctl get a --prefix -w protobuf
ctl get a --prefix --hex
ctl get a -w table
ctl get a -w nonsense
ctl get a -wjson
ctl get a -w=json
ctl -w json get a
ctl get --write-out json a
ctl get --write-out=json a
ctl get $'\xff\x01bin'
ctl get $'\xff\x01bin' --hex
ctl get $'\xff\x01bin' -w fields
ctl get $'\xff\x01bin' -w json
ctl get $'line\nbreak' -w fields
ctl get ünïcode -w fields
ctl get 'a<b>&c' -w json
ctl get -- -dash
ctl get a --limit 1 --prefix
ctl get a --limit 1 --prefix -w json
ctl get a --limit=-1 --prefix
ctl get a --limit=0x1 --prefix
ctl get a --limit=99999999999999999999 --prefix
ctl get a --prefix --order=DESCEND
ctl get a --prefix --order=descend --sort-by=version
ctl get a --prefix --order=ascend --sort-by=create
ctl get a --prefix --order=ascend --sort-by=modify
ctl get a --prefix --order=descend --sort-by=value
ctl get a --prefix --sort-by=key --order ASCEND
ctl get a --order=up
ctl get a --sort-by=size
ctl get a --consistency=s
ctl get a --consistency=l
ctl get a --consistency=x
ctl get a --rev 2
ctl get a --rev 3 -w json
ctl get a --rev 1
ctl get a --rev 99999
ctl get a --rev=-3
ctl get a --prefix --keys-only
ctl get a --prefix --keys-only -w json
ctl get a --prefix --count-only
ctl get a --prefix --count-only -w fields
ctl get a --prefix --count-only -w json
ctl get a --count-only --keys-only
ctl get a --prefix --print-value-only
ctl get a --print-value-only -w json
ctl get a --print-value-only --hex
ctl get a --prefix --from-key
ctl get a b --prefix
ctl get a b --from-key
ctl get a --prefix --min-create-rev=8
ctl get a --prefix --max-create-rev=8
ctl get a --prefix --min-mod-rev=8 --max-mod-rev=9
ctl get a --min-mod-rev=9 --max-mod-rev=8
ctl get a --min-create-rev=9 --max-create-rev=8
ctl get a --prefix --stream
ctl get a --prefix --stream -w json
ctl get nope --stream
ctl get '' --stream
ctl get b a
ctl get z a --prefix=false
ctl get --prefix=0 a
ctl get --prefix=T a --keys-only
ctl get --prefix=maybe a
ctl get --nope a
ctl get --nope=1 a
ctl get -x a
ctl get -wx a
ctl get -w
ctl get --limit
ctl get --limit x a
ctl get --limit= a
ctl get --=x a
ctl get ---x a
ctl get - -
ctl --dial-timeout=5 get a
ctl --dial-timeout=5x get a
ctl --dial-timeout=x get a
ctl --dial-timeout=1m2.5s get a
ctl --command-timeout=10s get a
ctl --keepalive-time=1s --keepalive-timeout=1s get a
ctl --max-request-bytes=10 put a 12345678901234567890
ctl --max-request-bytes=20 --max-recv-bytes=10 put a 1
ctl --insecure-transport=true get a
ctl --debug=false get a
ctl --hex=false get a
ctl del nope
ctl del nope -w json
ctl del nope -w fields
ctl del b --prev-kv
ctl put b 1 && ctl del b --prev-kv -w json
ctl put b 1 && ctl del b --prev-kv -w fields
ctl put b 1 && ctl del b --prev-kv -w protobuf
ctl put b 1 && ctl del b -w table
ctl put b1 1 && ctl put b2 2 && ctl del b1 b3 --range --prev-kv
ctl put b1 1 && ctl put b2 2 && ctl del b --prefix --prev-kv --hex
ctl put zz 1 && ctl del zz --from-key
ctl put p 1 && ctl del p q
ctl del
ctl del a b c
ctl del ''
ctl del a --prefix --from-key
ctl del a b --prefix
ctl del a b --from-key
ctl del a --limit=1

# ---- transactions
printf 'mod("a") > "0"\n\nput t 1\nget t\ndel t\n\nget a\n\n' | ctl txn
printf 'mod("a") > "0"\n\nput t 1 --prev-kv\nget t\ndel t --prev-kv\n\nget a\n\n' | ctl txn -w json
printf 'mod("a") > "0"\n\nput t 1\nget t\ndel t --prev-kv\n\nget a\n\n' | ctl txn -w fields
printf 'mod("a") > "0"\n\nput t 1\nget t\n\nget a\n\n' | ctl txn -w protobuf
printf 'mod("a") > "0"\n\nput t 1\n\n\n' | ctl txn -w table
printf 'value("a") = "no"\n\nput t 1\n\nget a\nget nope\n\n' | ctl txn -i
printf 'val("a") != "no"\nver("a") > "1"\nversion("a") > "1"\nc("a") = "2"\ncreate("a") = "2"\nm("a") < "9999"\n\nget a\n\n\n' | ctl txn
printf '\n\n\n' | ctl txn
printf '\n\n\n' | ctl txn -w json
printf '\nput "q k" "v \\"q\\" \\x41"\nget '"'q k'"'\n\n\n' | ctl txn
printf '\nget a --prefix --limit 1\ndel nope nopf --range\n\n\n' | ctl txn
printf '\nget t --rev 1\n\n\n' | ctl txn
printf '\nput t 1\nput t 2\n\n\n' | ctl txn
printf '\nput t 1 --lease 99\n\n\n' | ctl txn
printf 'x("a") = "0"\n\nput a 5\n\n\n' | ctl txn
printf 'mod(a) = "0"\n\nput a 5\n\n\n' | ctl txn
printf 'mod("a") = 0\n\nput a 5\n\n\n' | ctl txn
printf 'mod("a")= "0"\n\nput a 5\n\n\n' | ctl txn
printf 'mod("a") ="0"\n\nput a 5\n\n\n' | ctl txn
printf 'mod("a") = "x"\n\nput a 5\n\n\n' | ctl txn
printf 'nonsense\n\n\n\n' | ctl txn
printf '\nput a\n\n\n' | ctl txn
printf '\nput\n\n\n' | ctl txn
printf '\nputt a b\n\n\n' | ctl txn
printf '\nget a --foo\n\n\n' | ctl txn
printf '\nget a --limit x\n\n\n' | ctl txn
printf '\nget a b --prefix\n\n\n' | ctl txn
printf '\nput "\\q" 5\n\n\n' | ctl txn
printf '\nput a 5' | ctl txn
ctl txn </dev/null
ctl txn extra </dev/null

# ---- watches
ctl put w 1 && ctl put w 2 && ctl del w && ctl put w 3
ctl watch w --rev=2 -- sh -c 'echo "$ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"; exit 3'
ctl watch w --rev=2 --prev-kv -w json -- sh -c 'exit 3'
ctl watch w --rev=2 --prev-kv -w fields -- sh -c 'exit 3'
ctl watch w --rev=2 --prev-kv --hex -- sh -c 'exit 3'
ctl watch w --rev=2 -w protobuf -- sh -c 'exit 3'
ctl watch --prefix w --rev=2 -- sh -c 'exit 3'
ctl watch w x --rev=2 -- sh -c 'exit 3'
ctl watch w --rev=2 -- sh -c 'exit 3'
ctl watch w --rev=2 -- no-such-program
ctl watch w --rev=2 -w table
ctl watch x w
ctl watch w --rev=-5
ctl watch
ctl watch --rev 3
ctl watch w --
ctl watch --prefix a b
ctl watch w --nope
ETCDCTL_WATCH_KEY=w ctl watch --rev=2 -- sh -c 'exit 3'
ETCDCTL_WATCH_KEY=w ETCDCTL_WATCH_RANGE_END=x ctl watch --rev=2 -- sh -c 'exit 3'
ETCDCTL_WATCH_KEY=w ctl watch w
ETCDCTL_WATCH_RANGE_END=w ctl watch
printf 'foo\nwatch\n\n"x\nwatch --prefix a b\n' | ctl watch -i
printf 'watch a --nope\n' | ctl watch -i
printf 'watch a --\n' | ctl watch -i
ctl watch -i </dev/null
mkfifo $D/p; exec 3<>$D/p; printf 'watch w --rev=2 -- sh -c "exit 3"\n' >&3; ctl watch -i <$D/p
mkfifo $D/p; exec 3<>$D/p; printf 'watch w --rev=2 --prev-kv -- sh -c "exit 3"\n' >&3; ctl watch -i -w json <$D/p

# ---- compaction
ctl compaction
ctl compaction x
ctl compaction 1 2
ctl compaction 99999
ctl compaction 5
ctl compaction 5
ctl compaction 6 --physical
ctl compact 6
ctl get a --rev 2
ctl watch a --rev 2
ctl watch a --rev 2 -w json
ctl watch a --rev 2 -w fields

# ---- leases; $LEASE is the newest
ctl lease grant 1000
ctl lease grant 1000 -w json
ctl lease grant 1000 -w fields
ctl lease grant 1000 -w fields --hex
ctl lease grant
ctl lease grant x
ctl lease grant 10 20
ctl lease grant 99999999999
ctl lease grant 1000 -w table
ctl put leased x --lease=$LEASE
ctl get leased -w json
ctl get leased -w fields
ctl get leased -w fields --hex
ctl lease timetolive $LEASE
ctl lease timetolive $LEASE --keys
ctl lease timetolive $LEASE --keys -w json
ctl lease timetolive $LEASE -w json
ctl lease timetolive $LEASE --keys -w fields
ctl lease timetolive $LEASE -w protobuf
ctl lease timetolive 1234
ctl lease timetolive 1234 -w json
ctl lease timetolive -- -1
ctl lease timetolive
ctl lease timetolive zz
ctl lease list | head -n 1
ctl lease list extra | head -n 1
ctl lease keep-alive --once $LEASE
ctl lease keep-alive --once $LEASE -w json
ctl lease keep-alive --once $LEASE -w fields
ctl lease keep-alive --once 1234
ctl lease keep-alive 1234
ctl lease keep-alive 1234 -w json
ctl lease keep-alive
mkfifo $D/p; ctl lease keep-alive $LEASE >$D/p & exec 3<$D/p; head -n 1 <&3; kill $!; wait $!
ctl lease revoke $LEASE
ctl lease revoke $LEASE
ctl lease revoke
ctl lease revoke zz
ctl lease revoke 1234 -w json
ctl get leased
ctl lease
ctl lease nope
ctl lease grant --nope 3

# ---- members and maintenance
ctl member list
ctl member list -w json
ctl member list -w json --hex
ctl member list -w fields
ctl member list -w fields --hex
ctl member list -w table
ctl member list -w protobuf
ctl member list --consistency=s
ctl member list --consistency=x
ctl member add
ctl member add x
ctl member add x --peer-urls=nonsense
ctl member add x --peer-urls=127.0.0.1:1
ctl member add x --peer-urls=http://127.0.0.1
ctl member add x --peer-urls=http://127.0.0.1:1/path
ctl member add x http://127.0.0.1:1 --peer-urls=http://127.0.0.1:1
ctl member add x y
ctl member remove
ctl member remove zz
ctl member remove 1234
ctl member update 1234
ctl member update 1234 --peer-urls=http://127.0.0.1:1
ctl member update zz --peer-urls=http://127.0.0.1:1
ctl member promote
ctl member promote zz
ctl member promote 1234
ctl member promote $MEMBER
ctl member update $MEMBER --peer-urls=http://127.0.0.1:9998
ctl member update $MEMBER --peer-urls=http://127.0.0.1:9999 -w json
ctl member update $MEMBER --peer-urls=http://127.0.0.1:9999 -w json --hex
ctl member update $MEMBER --peer-urls=http://127.0.0.1:9999 -w fields
ctl endpoint health
ctl endpoint health -w json
ctl endpoint health -w fields
ctl endpoint health -w table | sed -n 4p
ctl endpoint health -w protobuf
ctl endpoint health --cluster
ctl endpoint status | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/; s/([Bb]Size(InUse)?" ?: ?)[0-9]+/\1SIZE/g'
ctl endpoint status -w json | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/; s/([Bb]Size(InUse)?" ?: ?)[0-9]+/\1SIZE/g'
ctl endpoint status -w fields | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/; s/([Bb]Size(InUse)?" ?: ?)[0-9]+/\1SIZE/g'
ctl endpoint status -w fields --hex | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/; s/([Bb]Size(InUse)?" ?: ?)[0-9]+/\1SIZE/g'
ctl endpoint status -w table | tr -s ' -' | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/; s/([Bb]Size(InUse)?" ?: ?)[0-9]+/\1SIZE/g'
ctl endpoint status --cluster | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/; s/([Bb]Size(InUse)?" ?: ?)[0-9]+/\1SIZE/g'
ctl endpoint hashkv | cut -d, -f1
ctl endpoint hashkv --rev 99999
ctl endpoint hashkv --rev 99999 -w json
ctl endpoint
ctl endpoint nope
ctl end hea
ctl alarm list
ctl alarm list -w json
ctl alarm list -w fields
ctl alarm list -w table
ctl alarm list x
ctl alarm disarm
ctl alarm disarm -w json
ctl alarm disarm -w fields
ctl alarm disarm x
ctl alarm
ctl defrag
ctl defrag --cluster
ctl move-leader
ctl move-leader zz
ctl move-leader 1234
ctl move-leader $MEMBER
ctl move-leader $MEMBER -w json
ctl move-leader $MEMBER -w fields
ctl downgrade validate
ctl downgrade validate 1 2
ctl downgrade validate ''
ctl downgrade validate x
ctl downgrade validate 3.5
ctl downgrade validate 3.6
ctl downgrade validate 3.6 -w json
ctl downgrade validate 3.6 -w fields
ctl downgrade enable
ctl downgrade enable 3.5
ctl downgrade cancel
ctl downgrade
ctl snapshot save
ctl snapshot save $D/s && stat -c %a $D/s && ls $D
ctl snapshot save $D/no/such/s
ctl snapshot save $D/s --command-timeout=30s
etcdctl --endpoints=$E,$DEAD snapshot save $D/s
ctl snapshot
ctl snapshot nope

# ---- locks and elections
ctl lock l echo inside
ctl lock l sh -c 'exit 3'
ctl lock l -- sh -c 'exit 3'
ctl lock l -- sh -c 'kill -9 $$'
ctl lock l no-such-program
ctl lock l /no/such/program
ctl lock l -- sh -c 'test -n "$ETCD_LOCK_KEY" && test "$ETCD_LOCK_REV" -gt 1 && echo both'
ctl lock
ctl lock l --ttl=x
ctl lock l --ttl=5 true
mkfifo $D/p; ctl lock l >$D/p & exec 3<$D/p; head -n 1 <&3; kill $!; wait $!
mkfifo $D/p; ctl lock l -w fields >$D/p & exec 3<$D/p; head -n 12 <&3 >$D/out; cat $D/out; kill -INT $!; wait $!
mkfifo $D/p $D/q; ctl lock l >$D/p & one=$!; exec 3<$D/p; head -n 1 <&3; ctl lock l echo second & kill $one; wait $one; wait $!
# The signal arrives while the key is being printed, because the key exceeds the pipe buffer.
mkfifo $D/p; ctl lock l$(printf %0100000d 0) >$D/p & exec 3<$D/p; head -c 1 <&3; kill $!; wc -l <&3; wait $!
ctl lock l -- sh -c 'kill -TERM $PPID; echo goes on'
ctl get l --prefix
ctl elect
ctl elect e
ctl elect e x y
ctl elect e x -l
mkfifo $D/p; ctl elect e me >$D/p & exec 3<$D/p; head -n 2 <&3; kill $!; wait $!
mkfifo $D/p $D/q; ctl elect e me >$D/p & one=$!; exec 3<$D/p; head -n 2 <&3; ctl elect e -l >$D/q & exec 4<$D/q; head -n 2 <&4; kill $!; wait $!; echo $?; kill $one; wait $one
mkfifo $D/p; ctl elect e $(printf %0100000d 0) >$D/p & exec 3<$D/p; head -c 1 <&3; kill $!; wc -l <&3; wait $!
ctl get e --prefix

# ---- users and roles
ctl auth status
ctl auth status -w json
ctl auth status -w fields
ctl auth status x
ctl auth enable
ctl auth enable x
ctl auth disable
ctl auth disable x
ctl auth
ctl user list
ctl user add root:secret
ctl user add root:secret
ctl user add :x
ctl user add ''  --new-user-password=x
ctl user add
ctl user add u1 --new-user-password=p1
ctl user add u2 --no-password
ctl user add u3:p3 -w json
ctl user add u4:p4 -w fields
ctl user add u5:p5 -w table
echo p6 | ctl user add u6 --interactive=false
printf '' | ctl user add u7 --interactive=false
printf 'a\na\n' | ctl user add u8
printf 'a\nb\n' | ctl user add u9
printf '\n' | ctl user add u9
ctl user list
ctl user list -w json
ctl user list -w fields
ctl user list x
ctl user get u1
ctl user get u1 -w json
ctl user get u1 -w fields
ctl user get nobody
ctl user get
echo new | ctl user passwd u1 --interactive=false
ctl user passwd
ctl role add r1
ctl role add r1
ctl role add r2 -w json
ctl role add ''
ctl role add
ctl role list
ctl role list -w json
ctl role list -w fields
ctl role list x
ctl role grant-permission r1 read a
ctl role grant-permission r1 write a b
ctl role grant-permission r1 readwrite p --prefix
ctl role grant-permission r1 READWRITE q --from-key
ctl role grant-permission r1 read '' --prefix
ctl role grant-permission r1 nonsense a
ctl role grant-permission r1 read
ctl role grant-permission r1 read a b --prefix
ctl role grant-permission r1 read a b --from-key
ctl role grant-permission r1 read a --prefix --from-key
ctl role grant-permission r1 read '' --prefix --from-key
ctl role grant-permission r1 read b a
ctl role grant-permission nobody read a
ctl role get r1
ctl role get r1 -w json
ctl role get r1 -w fields
ctl role get r1 -w protobuf
ctl role get r2
ctl role get nobody
ctl role get
ctl user grant-role u1 r1
ctl user grant-role u1 r1
ctl user grant-role u1 nobody
ctl user grant-role u1
ctl user get u1
ctl user get u1 --detail
ctl user get u1 --detail -w json
ctl role revoke-permission r1 a
ctl role revoke-permission r1 a b
ctl role revoke-permission r1 p --prefix
ctl role revoke-permission r1 q --from-key
ctl role revoke-permission r1 nope
ctl role revoke-permission r1
ctl auth enable
ctl auth status
ctl get a
ctl endpoint health
ctl member list
ctl --user=root:secret get a
ctl --user=root --password=secret get a
ctl --user=root:wrong get a
ctl --user=nobody:x get a
printf 'secret\n' | ctl --user=root get a
ctl --user=root: get a
ctl --user=u3:p3 get a
ctl --user=u3:p3 put a x
ctl --user=u3:p3 watch a
ctl --user=u3:p3 snapshot save $D/s
ctl --user=u3:p3 endpoint health
ctl --user=root:secret role get root
ctl --user=root:secret user get root
ctl --user=root:secret user delete root
ctl --user=root:secret put auth x -w json
ctl --password=x get a
ctl --auth-jwt-token=x get a
ETCDCTL_USER=root:secret ctl get a
ctl --user=root:secret auth disable
ctl user revoke-role u1 r1
ctl user revoke-role u1 r1
ctl user revoke-role u1
ctl user delete u1
ctl user delete u1
ctl user delete
ctl role delete r1
ctl role delete r1 -w json
ctl role delete
ctl user
ctl role

# ---- endpoints, variables and TLS
etcdctl --endpoints= get a
etcdctl --endpoints=$DEAD --command-timeout=1s get a
etcdctl --endpoints=$DEAD --command-timeout=1s put a b
etcdctl --endpoints=$DEAD --command-timeout=1s member list
etcdctl --endpoints=$DEAD --command-timeout=1s endpoint health
etcdctl --endpoints=$DEAD --command-timeout=1s endpoint status
etcdctl --endpoints=$DEAD --command-timeout=1s endpoint status -w json
etcdctl --endpoints=$DEAD --command-timeout=1s endpoint status -w table
etcdctl --endpoints=$DEAD --command-timeout=1s endpoint hashkv
etcdctl --endpoints=$DEAD --command-timeout=1s defrag
etcdctl --endpoints=$DEAD --command-timeout=1s endpoint health --cluster
etcdctl --endpoints=$DEAD --command-timeout=1s lease grant 5
etcdctl --endpoints=$DEAD --dial-timeout=1s --user=a:b get a
etcdctl --endpoints=$DEAD,$E get a
etcdctl --endpoints=$DEAD --endpoints=$E get a
etcdctl --endpoints=http://$E get a
etcdctl --endpoints=" $E " get a
etcdctl --endpoints=":${E#*:}" get a
etcdctl --endpoints=",$E," get a
etcdctl --endpoints="\"$DEAD\",\"$E\"" get a
etcdctl --endpoints='a"b' get a
etcdctl --endpoints='"a"b' get a
etcdctl --endpoints='"a' get a
etcdctl --endpoints=$DEAD,$E --command-timeout=3s endpoint health -w json
etcdctl --endpoints=$DEAD,$E --command-timeout=3s endpoint status | cut -d, -f1-11 | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/'
etcdctl --endpoints=$DEAD,$E --command-timeout=3s defrag
etcdctl --endpoints=$E,$E endpoint status | cut -d, -f1-11 | sed -E 's/[0-9.]+ k?B/SIZE/g; s/[0-9]+%/PART/'
ETCDCTL_ENDPOINTS=$E etcdctl get a
ETCDCTL_ENDPOINTS=$E etcdctl --endpoints=$E get a
ETCDCTL_ENDPOINTS= ctl get a
ETCDCTL_API=3 ctl get a
ETCDCTL_NONSENSE=1 ctl get a
ETCDCTL_WRITE_OUT=json ctl get a
ETCDCTL_WRITE_OUT=nonsense ctl get a
ETCDCTL_WRITE_OUT=json ctl get a -w fields
ETCDCTL_HEX=true ctl get a
ETCDCTL_HEX=maybe ctl get a
ETCDCTL_DEBUG=true ctl get a 2>&1 | grep '^ETCDCTL_[HIKMW]'
ETCDCTL_CERT=/no/such ctl get a
ETCDCTL_CLUSTER=true ctl endpoint health
ctl --cacert= get a
ctl --cert= get a
ctl --cacert=/no/such get a
ctl --cert=/no/such get a
ctl --cert=/no/such --key=/no/such get a
ctl --insecure-transport=false --command-timeout=3s get a
ctl --insecure-skip-tls-verify --command-timeout=3s get a

# ---- help, and unknown commands
etcdctl
etcdctl help
etcdctl --help
etcdctl -h
etcdctl help get
etcdctl help endpoint health
etcdctl help nope
etcdctl get --help
etcdctl get -h
etcdctl put --help
etcdctl del --help
etcdctl txn --help
etcdctl watch --help
etcdctl compaction --help
etcdctl lease --help
etcdctl lease grant --help
etcdctl lease timetolive --help
etcdctl lease keep-alive --help
etcdctl member --help
etcdctl member add --help
etcdctl member update --help
etcdctl member list --help
etcdctl endpoint --help
etcdctl endpoint health --help
etcdctl endpoint status --help
etcdctl endpoint hashkv --help
etcdctl defrag --help
etcdctl alarm --help
etcdctl snapshot --help
etcdctl snapshot save --help
etcdctl lock --help
etcdctl elect --help
etcdctl auth --help
etcdctl user --help
etcdctl user add --help
etcdctl role --help
etcdctl role grant-permission --help
etcdctl make-mirror --help
etcdctl check --help
etcdctl check perf --help
etcdctl check datascale --help
etcdctl downgrade --help
etcdctl completion --help
etcdctl move-leader --help
etcdctl options
etcdctl version
etcdctl version --help
etcdctl ver
etcdctl gett a
etcdctl nonsense
etcdctl m
etcdctl me list --help
etcdctl --nope
etcdctl --version
etcdctl --nope get a
etcdctl --prefix get a
etcdctl ''
etcdctl -- get a
etcdctl completion
etcdctl completion nonsense
etcdctl check perf --load=huge
etcdctl check datascale --load=huge
ctl make-mirror
ctl put from/1 a; ctl put from/2 b; ctl make-mirror $E --prefix=from/ --dest-prefix=to/ & until ctl get to/2 | grep -q b; do :; done; kill $!; ctl get to/ --prefix
ctl make-mirror $E --prefix=from/ --dest-prefix=on/ & until ctl get on/2 | grep -q b; do :; done; ctl put from/3 c; until ctl get on/3 | grep -q c; do :; done; kill $!
for t in $(seq 10 20); do { echo; seq -f "put pages/$t%g x" 100 199; echo; echo; } | ctl txn >/dev/null; done; ctl make-mirror $E --prefix=pages/ --dest-prefix=paged/ >/dev/null & until ctl get paged/20199 | grep -q x; do sleep 0.2; done; kill $!; ctl get paged/ --prefix --print-value-only | wc -l
r=$(ctl put was/old x -w fields | awk '/"Revision"/ {print $3}'); printf '\nput was/is1 a\nput was/is2 b\nput was/is3 c\n\n\n' | ctl txn; ctl del was/is1; ctl put was/is4 d; ctl make-mirror $E --prefix=was/ --no-dest-prefix --rev=$((r + 1)) --max-txn-ops=2 & until ctl get is4 | grep -q d; do :; done; kill $!; ctl get old; ctl get is --prefix -w json
ctl make-mirror $DEAD --dest-prefix=a --no-dest-prefix

// Command authrules generates golden data: it applies random grants and revocations to etcd's auth
// store and records the resulting permission checks.
//
//	cd tools && go run ./authrules [SEED [STEPS]] >../storage/tests/store/grants.txt
//
// storage/tests/store/grants.rs checks rusd against the output. Each line is a change to one of two
// roles, followed by which ranges in `questions` their user may read and write, four ranges per
// digit. Occasional lines list a role's permissions in order.
package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"time"

	"go.uber.org/zap"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/schema"
)

// A zero byte is written as 0, and nothing as -.
var keys, ends = []string{"0", "a", "a0", "ab", "b", "c", "d"}, []string{"-", "0", "a", "ab", "b", "ba", "c", "d", "e"}

func raw(word string) []byte {
	if word == "-" {
		return nil
	}
	return bytes.ReplaceAll([]byte(word), []byte("0"), []byte{0})
}

func word(raw []byte) string {
	if len(raw) == 0 {
		return "-"
	}
	return string(bytes.ReplaceAll(raw, []byte{0}, []byte("0")))
}

func number(at, otherwise int) int {
	if len(os.Args) <= at {
		return otherwise
	}
	given, err := strconv.Atoi(os.Args[at])
	must(err)
	return given
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	seed, steps := number(1, 1), number(2, 240)
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	directory, err := os.MkdirTemp("", "authrules")
	must(err)
	defer os.RemoveAll(directory)
	log := zap.NewNop()
	config := backend.DefaultBackendConfig(log)
	config.Path = directory + "/db"
	disk := backend.New(config)
	defer disk.Close()
	tokens, err := auth.NewTokenProvider(log, "simple", nil, time.Minute)
	must(err)
	store := auth.NewAuthStore(log, schema.NewAuthBackend(log, disk), tokens, 4)
	defer store.Close()
	for _, user := range []string{"root", "u"} {
		_, err = store.UserAdd(&pb.AuthUserAddRequest{Name: user, Options: &authpb.UserAddOptions{NoPassword: true}})
		must(err)
	}
	_, err = store.UserGrantRole(&pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	must(err)
	for _, role := range []string{"r", "s"} {
		_, err = store.RoleAdd(&pb.AuthRoleAddRequest{Name: role})
		must(err)
		_, err = store.UserGrantRole(&pb.AuthUserGrantRoleRequest{User: "u", Role: role})
		must(err)
	}
	must(store.AuthEnable())
	for step := range steps {
		role := []string{"r", "r", "s"}[random.IntN(3)]
		key, end := keys[random.IntN(len(keys))], ends[random.IntN(len(ends))]
		current, err := store.RoleGet(&pb.AuthRoleGetRequest{Role: role})
		must(err)
		// In a larger role the outcome of a grant is arbitrary.
		isFull := len(current.Perm) == 12
		if isFull {
			old := current.Perm[random.IntN(len(current.Perm))]
			key, end = word(old.Key), word(old.RangeEnd)
		}
		if isFull || random.IntN(4) == 0 {
			_, err = store.RoleRevokePermission(&pb.AuthRoleRevokePermissionRequest{Role: role, Key: raw(key), RangeEnd: raw(end)})
			fmt.Printf("revoke %s %s %s", role, key, end)
		} else {
			kind := authpb.Permission_Type(random.IntN(3))
			permission := &authpb.Permission{PermType: kind, Key: raw(key), RangeEnd: raw(end)}
			_, err = store.RoleGrantPermission(&pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission})
			fmt.Printf("grant %s %s %s %d", role, key, end, kind)
		}
		fmt.Printf(" %t %s\n", err == nil, answers(store))
		if step%12 == 11 {
			got, err := store.RoleGet(&pb.AuthRoleGetRequest{Role: role})
			must(err)
			fmt.Printf("role %s", role)
			for _, permission := range got.Perm {
				fmt.Printf(" %s,%s,%d", word(permission.Key), word(permission.RangeEnd), permission.PermType)
			}
			fmt.Println()
		}
	}
}

// answers checks the permissions for every range.
func answers(store auth.AuthStore) string {
	who := &auth.AuthInfo{Username: "u", Revision: store.Revision()}
	text, bits, count := "", 0, 0
	for _, key := range keys {
		for _, end := range ends {
			// For an inverted range rusd checks only its start.
			if end != "0" && bytes.Compare(raw(end), raw(key)) <= 0 {
				end = "-"
			}
			for _, refusal := range []error{store.IsRangePermitted(who, raw(key), raw(end)), store.IsDeleteRangePermitted(who, raw(key), raw(end))} {
				bits *= 2
				if refusal == nil {
					bits++
				}
				if count++; count%4 == 0 {
					text += strconv.FormatInt(int64(bits), 16)
					bits = 0
				}
			}
		}
	}
	return text + strconv.FormatInt(int64(bits), 16)
}

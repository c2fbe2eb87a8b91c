// Package gotests runs black-box tests against a live cluster with etcd's official Go client. It
// expects etcd's behaviour, and tests/clusters/go_client also runs it against real etcd.
//
// RUSD_ENDPOINTS holds the client URLs, separated by commas. Every test uses its own keys, so tests may run in parallel and repeatedly.
package gotests

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// waitTimeout bounds operations that should complete at once. It is generous, because the machine
// may be busy.
const waitTimeout = 60 * time.Second

// endpoints returns the client URLs of the cluster under test.
func endpoints(t *testing.T) []string {
	t.Helper()
	urls := os.Getenv("RUSD_ENDPOINTS")
	if urls == "" {
		t.Fatal("RUSD_ENDPOINTS is not set")
	}
	return strings.Split(urls, ",")
}

// connect makes a client of the given endpoints, which is closed at the end of the test.
func connect(t *testing.T, urls ...string) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{
		Endpoints:          urls,
		DialTimeout:        waitTimeout,
		MaxCallSendMsgSize: 16 << 20,
		Logger:             zap.NewNop(),
	})
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// cluster makes a client of all members.
func cluster(t *testing.T) *clientv3.Client {
	t.Helper()
	return connect(t, endpoints(t)...)
}

// members makes a client for each member.
func members(t *testing.T) []*clientv3.Client {
	t.Helper()
	var clients []*clientv3.Client
	for _, url := range endpoints(t) {
		clients = append(clients, connect(t, url))
	}
	return clients
}

// scope returns a context and a key prefix for one test.
func scope(t *testing.T) (context.Context, string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	t.Cleanup(cancel)
	return ctx, fmt.Sprintf("%s/%s/", t.Name(), rand.Text()[:8])
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("unexpected error: %v", err)
	}
}

// equal compares the printed forms, which works for revisions, lists and messages alike.
func equal(t *testing.T, what string, got, want any) {
	t.Helper()
	if g, w := fmt.Sprint(got), fmt.Sprint(want); g != w {
		t.Fatalf("%s: got %s, want %s", what, g, w)
	}
}

// words prints all parts, separated by spaces.
func words(parts ...any) string {
	return strings.TrimSuffix(fmt.Sprintln(parts...), "\n")
}

// put writes and returns the revision.
func put(t *testing.T, ctx context.Context, kv clientv3.KV, key, value string, options ...clientv3.OpOption) int64 {
	t.Helper()
	done, err := kv.Put(ctx, key, value, options...)
	must(t, err)
	return done.Header.Revision
}

// show prints keys without their prefix, and their values: "a=1 b=2".
func show(prefix string, found *clientv3.GetResponse) string {
	var pairs []string
	for _, kv := range found.Kvs {
		pairs = append(pairs, fmt.Sprintf("%s=%s", strings.TrimPrefix(string(kv.Key), prefix), kv.Value))
	}
	return strings.Join(pairs, " ")
}

// get reads keys, and prints them like show.
func get(t *testing.T, ctx context.Context, kv clientv3.KV, prefix, key string, options ...clientv3.OpOption) string {
	t.Helper()
	found, err := kv.Get(ctx, prefix+key, options...)
	must(t, err)
	return show(prefix, found)
}

// eventually waits for a condition.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still not true: %s", what)
		}
	}
}

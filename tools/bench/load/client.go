// Package load holds the clients that generate load, and the pacing of their requests.
package load

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// CallTimeout is the limit for single calls that should take milliseconds.
const CallTimeout = 30 * time.Second

// Client returns etcd's official client without its log, because errors are returned.
func Client(who Credentials, endpoints ...string) (*clientv3.Client, error) {
	var options []grpc.DialOption
	if who.Dial != nil {
		options = append(options, grpc.WithContextDialer(who.Dial))
	}
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints, DialTimeout: CallTimeout, Logger: zap.NewNop(), TLS: who.tls, Username: who.User, Password: who.Password,
		DialOptions: options,
	})
}

// RetryingKV returns a client that repeats a request that an overloaded server has timed out, and counts the retries.
func RetryingKV(client *clientv3.Client, retries *atomic.Int64) etcdserverpb.KVClient {
	return etcdserverpb.NewKVClient(retryingConn{client.ActiveConnection(), retries})
}

type retryingConn struct {
	grpc.ClientConnInterface
	retries *atomic.Int64
}

func (c retryingConn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	const attemptsMax = 10
	options = append(slices.Clip(options), grpc.WaitForReady(false)) // a dead server must fail the workload
	for attempt := 1; ; attempt++ {
		err := c.ClientConnInterface.Invoke(ctx, method, request, response, options...)
		// etcd reports some of its own timeouts as Unknown.
		transient := slices.Contains([]codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Unknown}, status.Code(err))
		if !transient || attempt == attemptsMax || ctx.Err() != nil {
			return err
		}
		c.retries.Add(1)
		time.Sleep(200 * time.Millisecond)
	}
}

// EagerConn returns a connection that retries every few milliseconds instead of backing off.
func EagerConn(endpoint string) (*grpc.ClientConn, error) {
	eager := grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 2 * time.Millisecond, Multiplier: 1, MaxDelay: 5 * time.Millisecond},
		MinConnectTimeout: time.Minute,
	}
	return grpc.NewClient(strings.TrimPrefix(endpoint, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithConnectParams(eager))
}

// FirstGet returns when the server has answered a linearizable get. Until the server listens, it retries every few milliseconds.
func FirstGet(ctx context.Context, endpoint string) error {
	conn, err := EagerConn(endpoint)
	if err != nil {
		return err
	}
	defer conn.Close()
	kv := etcdserverpb.NewKVClient(conn)
	for {
		_, err := kv.Range(ctx, &etcdserverpb.RangeRequest{Key: []byte("first")}, grpc.WaitForReady(true))
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(time.Millisecond)
	}
}

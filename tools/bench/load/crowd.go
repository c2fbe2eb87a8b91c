package load

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	crowdTimeout = 5 * time.Minute // for clients that come together with many others
	crowdPause   = 100 * time.Millisecond
)

// Arrive simulates a connection storm of this many clients. Each connects, authenticates if it has
// a user, and makes a linearizable get. All disconnect when the last one is done. A client that
// hits the server's handshake timeout retries.
func Arrive(ctx context.Context, who Credentials, endpoint string, clients int) error {
	ctx, cancel := context.WithTimeout(ctx, crowdTimeout)
	defer cancel()
	all := make([]*Raw, clients)
	err := atOnce(clients, func(i int) (err error) {
		for {
			if all[i], err = arrive(who, endpoint); err == nil {
				return nil
			}
			select {
			case <-ctx.Done():
				return err
			case <-time.After(crowdPause):
			}
		}
	})
	for _, raw := range all {
		if raw != nil {
			raw.Close()
		}
	}
	return err
}

func arrive(who Credentials, endpoint string) (*Raw, error) {
	raw, err := DialRaw(who, endpoint, DefaultWindow)
	if err != nil {
		return nil, err
	}
	if err := raw.Call("/etcdserverpb.KV/Range", &etcdserverpb.RangeRequest{Key: []byte("arrival")}, &etcdserverpb.RangeResponse{}); err != nil {
		raw.Close()
		return nil, err
	}
	return raw, nil
}

// atOnce calls f for all numbers below n at the same time, and returns one of the errors.
func atOnce(n int, f func(int) error) error {
	errs := make(chan error, n)
	for i := range n {
		go func() { errs <- f(i) }()
	}
	var failed error
	for range n {
		if err := <-errs; err != nil {
			failed = err
		}
	}
	return failed
}

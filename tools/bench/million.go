package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

const (
	millionKeys  = 1000000
	millionKey   = 50
	millionValue = 512
	pagedKeys    = 200000
	pageLimit    = 500
	listWindow   = 16 << 20 // the size to which Go's gRPC clients increase their window
	probePace    = 5 * time.Millisecond
)

// million measures a store the size of a large Kubernetes cluster's. It is filled once per server, and each round starts with a copy,
// in the state that a kill -9 has left.
func million() Scenario {
	probes := "A concurrent probe process sends a put and a get every 5 ms."
	return Scenario{
		ID: "million", Long: true, Members: 1, Flags: []string{"--quota-backend-bytes=8589934592"}, Prepare: fillMillion,
		Workloads: []Workload{
			{ID: "fill", Title: "1M keys of 50 + 512 B: memory and disk usage after loading",
				Note: "Keys are written in random order, in transactions of 10 operations, and the last 20,000 as individual puts. Loaded once per server.", Run: fillCost},
			{ID: "restart", Title: "restart after kill -9 with 1M keys, until the first linearizable get", Run: func(r *Round) (report.Sample, error) {
				return r.boot, nil
			}},
			{ID: "list-whole", Title: "unpaginated LIST of 1M keys", Note: probes + " The client counts the keys and discards them.", Run: func(r *Round) (report.Sample, error) {
				return r.list("/etcdserverpb.KV/Range", false)
			}},
			{ID: "list-stream", Title: "RangeStream of 1M keys", Note: probes + " The client counts the keys and discards them.", Run: func(r *Round) (report.Sample, error) {
				return r.list("/etcdserverpb.KV/RangeStream", true)
			}},
			{ID: "list-pages", Title: "paginated LIST of 200k of 1M keys, page size 500", Note: probes + " All pages are read at the revision of the first one.", Run: listPages},
			{ID: "snapshot-save", Title: "snapshot save, 1M keys of 50 + 512 B", Note: probes, Run: saveSnapshot},
			{ID: "snapshot-restore", Title: "snapshot restore, until the first linearizable get", Needs: "snapshot-save",
				Note: "With `etcdutl snapshot restore`, and with `rusd snapshot restore`.", Run: restoreSnapshot},
			{ID: "compact", Title: "physical compaction after overwriting half of 1M keys",
				Note: probes + " \"Idle\" is the same probe on an otherwise idle server.", Run: compactHalf},
			{ID: "million", Title: "1M keys of 50 + 512 B: memory and disk usage after restart, LISTs and compaction",
				Needs: "compact", Note: "Measured after `compact`, once the directory size is stable.", Run: settled},
		},
	}
}

func millionName(i int) string { return fmt.Sprintf("/registry/pods/%035d", i) }

func (r *Round) million() int { return r.N(millionKeys, 1) / 20 * 20 }

func fillMillion(r *Round) error {
	begin := time.Now()
	n := r.million()
	alone := min(20000, n)
	if err := r.putMany(n-alone, 10, fillers, itself, millionName, millionValue); err != nil {
		return err
	}
	if err := r.putMany(alone, 1, fillers, func(i int) int { return n - alone + i }, millionName, millionValue); err != nil {
		return err
	}
	took := time.Since(begin)
	sleep(r.ctx, 2*time.Second)
	usage, err := r.cluster.Usage()
	if err != nil {
		return err
	}
	disk, err := r.cluster.DiskBytes()
	if err != nil {
		return err
	}
	r.filled = report.Sample{
		"time_s": took.Seconds(), "cpu_s": usage.CPU.Seconds(), "rss_mib": mib(usage.ResidentByte), "peak_mib": mib(usage.PeakBytes),
		"disk_mib": mib(disk), "logical_mib": logicalMib(n),
	}
	return nil
}

func logicalMib(keys int) float64 { return mib(int64(keys) * (millionKey + millionValue)) }

// fillCost returns the measurements of the initial load, once per server.
func fillCost(r *Round) (report.Sample, error) {
	if r.turn > 0 {
		return nil, nil
	}
	return r.filled, nil
}

// fillers is the number of concurrent callers that fill a store.
const fillers = 128

// putMany puts n keys with incompressible values in transactions of `batch`, by this many concurrent callers.
func (r *Round) putMany(n, batch, callers int, index func(int) int, name func(int) string, size int) error {
	return r.send((n+batch-1)/batch, callers, inBatches(n, batch, func(c *client, i int) clientv3.Op {
		return clientv3.OpPut(name(index(i)), c.value(size))
	}))
}

// inBatches sends n operations in a fixed random order, as users write keys. Keys that are written in key order are adjacent on disk and
// in memory, which would make all later workloads look faster than they are.
func inBatches(n, batch int, op func(c *client, i int) clientv3.Op) request {
	order := rand.New(rand.NewPCG(3, uint64(n))).Perm(n)
	return func(ctx context.Context, c *client, i int) error {
		var ops []clientv3.Op
		for _, j := range order[i*batch : min((i+1)*batch, n)] {
			ops = append(ops, op(c, j))
		}
		all := ops[0]
		if len(ops) > 1 {
			all = clientv3.OpTxn(nil, ops, nil)
		}
		_, err := c.Do(ctx, all)
		return err
	}
}

// withProbes runs f while probes put and get, and adds their latency and the server's memory usage to the sample.
func (r *Round) withProbes(f func() error) (report.Sample, error) {
	before, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	endpoint := r.endpoints()[0]
	puts, err := load.StartProbe(r.env.Self, r.who, endpoint, "put", probePace)
	if err != nil {
		return nil, err
	}
	gets, err := load.StartProbe(r.env.Self, r.who, endpoint, "get", probePace)
	if err != nil {
		_, _ = puts.Stop()
		return nil, err
	}
	var took time.Duration
	cost, err := r.Cost(func() (float64, error) {
		begin := time.Now()
		err := f()
		took = time.Since(begin)
		return 1, err
	})
	put, putErr := puts.Stop()
	get, getErr := gets.Stop()
	for _, e := range []error{err, putErr, getErr} {
		if e != nil {
			return nil, e
		}
	}
	return report.Sample{
		"time_s": took.Seconds(), "cpu_s": cost["cpu_ms"] / 1e6, "peak_mib": cost["peak_mib"],
		"extra_mib": cost["peak_mib"] - mib(before.ResidentByte), "put_p99_ms": put.P99, "put_max_ms": put.Max, "get_max_ms": get.Max,
		"errors": float64(put.Errors + get.Errors),
	}, nil
}

// list measures an unpaginated LIST of all keys, while probes put and get.
func (r *Round) list(path string, nested bool) (report.Sample, error) {
	return r.withProbes(func() error { return r.listAll(path, nested, r.million()) })
}

// listAll requests all keys in one RPC, and fails unless the expected number is returned.
func (r *Round) listAll(path string, nested bool, want int) error {
	request, err := proto.Marshal(&etcdserverpb.RangeRequest{Key: []byte("/registry/pods/"), RangeEnd: []byte("/registry/pods0")})
	if err != nil {
		return err
	}
	raw, err := load.DialRaw(r.who, r.endpoints()[0], listWindow)
	if err != nil {
		return err
	}
	defer raw.Close()
	seen := 0
	call, err := raw.Open(path, func(number int, _ uint64, _ int) {
		if number == 2 {
			seen++
		}
	}, func() {})
	if err != nil {
		return err
	}
	call.Nested(nested)
	if err := call.Send(true, request); err != nil {
		return err
	}
	if err := call.Wait(2 * time.Minute); err != nil {
		return err
	}
	if seen != want {
		return fmt.Errorf("%s: %d keys instead of %d", path, seen, want)
	}
	return nil
}

func listPages(r *Round) (report.Sample, error) {
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	want := min(pagedKeys, r.million())
	end := millionName(want)
	return r.withProbes(func() error {
		ctx, cancel := context.WithTimeout(r.ctx, 3*time.Minute)
		defer cancel()
		seen, from, revision := 0, millionName(0), int64(0)
		for more := true; more; {
			page, err := client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageLimit), clientv3.WithRev(revision))
			if err != nil {
				return err
			}
			if page.Count != int64(want-seen) {
				return fmt.Errorf("a page counts %d keys from %q instead of %d", page.Count, from, want-seen)
			}
			if revision == 0 {
				revision = page.Header.Revision
			}
			seen, more = seen+len(page.Kvs), page.More
			from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		}
		if seen != want {
			return fmt.Errorf("%d keys in pages instead of %d", seen, want)
		}
		return nil
	})
}

func compactHalf(r *Round) (report.Sample, error) {
	if err := r.putMany(r.million()/2, 10, fillers, func(i int) int { return 2 * i }, millionName, millionValue); err != nil {
		return nil, err
	}
	sleep(r.ctx, 2*time.Second)
	idle, err := r.withProbes(func() error { sleep(r.ctx, 3*time.Second); return nil })
	if err != nil {
		return nil, err
	}
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	sample, err := r.withProbes(func() error { return r.compactAll(client) })
	if err != nil {
		return nil, err
	}
	sample["idle_put_p99_ms"], sample["idle_put_max_ms"] = idle["put_p99_ms"], idle["put_max_ms"]
	return sample, nil
}

func settled(r *Round) (report.Sample, error) {
	disk, err := r.cluster.WaitDiskSettled(r.ctx, time.Minute)
	if err != nil {
		return nil, err
	}
	usage, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	return report.Sample{"rss_mib": mib(usage.ResidentByte), "disk_mib": mib(disk), "logical_mib": logicalMib(r.million())}, nil
}

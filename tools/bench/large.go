package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/kube"
	"rusd/tools/bench/report"
)

const (
	manyKeys      = 5000000
	manyKeysValue = 256
	manyKeysPage  = 5000
	hugePods      = 600000
	changedKeys   = 10000
	// repeatedUpdates is how often a pod is updated in a row, to find the cost of a cached one.
	repeatedUpdates = 4
)

// manySmallKeys measures whether the cost of a request or a change depends on the size of the store.
func manySmallKeys() Scenario {
	restarted := "After a restart, with a warm page cache. An operation is one key."
	return Scenario{
		ID: "keys", Members: 1, Growth: true, Flags: []string{largeQuota},
		Setup: func(r *Round) error { return r.putMany(r.keys(), 100, 16, itself, millionName, manyKeysValue) },
		Workloads: []Workload{
			{ID: "keys-compact", Title: "many keys of 256 B: physical compaction after 10,000 puts", Note: "An operation is one put.", Run: compactChanges(false)},
			{ID: "keys-compact-hash", Title: "many keys of 256 B: the same during a HashKV", Run: compactChanges(true)},
			{ID: "keys-get", Title: "many keys of 256 B: random gets", Note: restarted, Run: getRandomKeys},
			{ID: "keys-list", Title: "many keys of 256 B: LIST in pages of 5,000", Note: restarted, Run: listShares(1)},
			{ID: "keys-list-50", Title: "many keys of 256 B: 50 paged LISTs at once, each of a fiftieth", Note: restarted, Run: listShares(50)},
		},
	}
}

func (r *Round) keys() int {
	tenth := r.N(r.env.Keys/10, 100) / 100 * 100
	if r.server.Name == report.Tenth {
		return tenth
	}
	return 10 * tenth
}

// readCost returns the CPU and the bytes read for each of the operations of f.
func (r *Round) readCost(operations int, f func() error) (report.Sample, error) {
	before, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	if err := f(); err != nil {
		return nil, err
	}
	after, err := r.cluster.Usage()
	n := float64(operations)
	return report.Sample{"keys": float64(r.keys()), "cpu_ms": 1000 * ms(after.CPU-before.CPU) / n, "read_b": float64(after.ReadBytes-before.ReadBytes) / n}, err
}

func compactChanges(duringHash bool) func(*Round) (report.Sample, error) {
	return func(r *Round) (report.Sample, error) {
		client, err := r.Client()
		if err != nil {
			return nil, err
		}
		defer client.Close()
		if _, err := client.Put(r.ctx, "revision", "new"); err != nil {
			return nil, err
		}
		if err := r.compactAll(client); err != nil {
			return nil, err
		}
		n := r.N(changedKeys, 1)
		if err := r.putMany(n, 1, 64, func(i int) int { return (i*r.keys()/n + r.pools) % r.keys() }, millionName, manyKeysValue); err != nil {
			return nil, err
		}
		if !duringHash {
			return r.readCost(n, func() error { return r.compactAll(client) })
		}
		begin := time.Now()
		var hashTime time.Duration
		hashed := make(chan error, 1)
		go func() {
			_, err := client.HashKV(r.ctx, r.endpoints()[0], 0)
			hashTime = time.Since(begin)
			hashed <- err
		}()
		sleep(r.ctx, 20*time.Millisecond)
		requested := time.Now()
		err = r.compactAll(client)
		took := time.Since(requested)
		err = cmp.Or(<-hashed, err)
		return report.Sample{"keys": float64(r.keys()), "compact_s": took.Seconds(), "hash_s": hashTime.Seconds()}, err
	}
}

// uncachedCost restarts the cluster, and measures these requests, which read so many keys in all.
func (r *Round) uncachedCost(keys, requests, clients int, send request) (report.Sample, error) {
	if err := r.cluster.Stop(r.ctx); err != nil {
		return nil, err
	}
	if err := r.startWithin(phaseTimeout); err != nil {
		return nil, err
	}
	return r.readCost(keys, func() error { return r.send(requests, clients, send) })
}

func getRandomKeys(r *Round) (report.Sample, error) {
	n := r.N(20000, 1)
	return r.uncachedCost(n, n, 16, func(ctx context.Context, c *client, _ int) error {
		key := millionName(c.choose(r.keys()))
		found, err := c.Get(ctx, key)
		if err == nil && len(found.Kvs) != 1 {
			return fmt.Errorf("%s is missing", key)
		}
		return err
	})
}

func listShares(readers int) func(*Round) (report.Sample, error) {
	return func(r *Round) (report.Sample, error) {
		share := r.keys() / readers
		return r.uncachedCost(r.keys(), readers, readers, func(ctx context.Context, c *client, i int) error {
			for from, end := i*share, (i+1)*share; from < end; from += manyKeysPage {
				page, err := c.Get(ctx, millionName(from), clientv3.WithRange(millionName(end)), clientv3.WithLimit(manyKeysPage))
				if err != nil {
					return err
				}
				if len(page.Kvs) != min(manyKeysPage, end-from) {
					return fmt.Errorf("the page from key %d has %d keys", from, len(page.Kvs))
				}
			}
			return nil
		})
	}
}

// uncachedUpdates compares updates whose previous value is on disk with those that find it in memory.
func uncachedUpdates() Scenario {
	return Scenario{ID: "uncached", Members: 1, ByName: true, Flags: []string{largeQuota}, Workloads: []Workload{{
		ID: "uncached-update", Title: "updates of random pods after a restart", Run: updateRandomPods,
		Note: "The baseline is a cached update. Other pods are updated four times in a row, and the cost of one uncached update is subtracted.",
	}}}
}

func updateRandomPods(r *Round) (report.Sample, error) {
	r.kube = kube.New(r.podConfig(r.pods(scalePods), 1+repeatedUpdates))
	if _, err := r.podPhase(0, func(ctx context.Context) error { return r.kube.WritePods(ctx, 0) }); err != nil {
		return nil, err
	}
	if _, err := restartCleanly(r); err != nil {
		return nil, err
	}
	order := rand.New(rand.NewPCG(r.env.Seed, 5)).Perm(r.kube.Pods)
	var perPod [2]float64
	for i, times := range []int{1, repeatedUpdates} {
		pods := order[i*len(order)/2:][:len(order)/4/times]
		phase, err := r.podPhase(backgroundDelay, func(ctx context.Context) error { return r.kube.UpdatePods(ctx, pods, times) })
		if err != nil {
			return nil, err
		}
		perPod[i] = 1e6 * phase["cpu_s"] / float64(len(pods))
	}
	cached := (perPod[1] - perPod[0]) / (repeatedUpdates - 1)
	return report.Sample{"pods": float64(len(order)), "cpu_ms": perPod[0], "plain_cpu_ms": cached, "cpu_factor": perPod[0] / cached}, nil
}

// largeStore measures a store of pods that need not fit in memory.
func largeStore() Scenario {
	return Scenario{ID: "large", Members: 1, ByName: true, Flags: []string{"--quota-backend-bytes=137438953472"}, Workloads: []Workload{
		{ID: "large-fill", Title: "large store: create all pods", Run: fillStore(scalePods)},
		{ID: "large-load", Title: "large store: update 150,000 random pods, with a watch, LISTs of a namespace and compaction", Needs: "large-fill", Run: loadLargeStore},
		{ID: "large-start", Title: "large store: start with a cold page cache, until the first linearizable get", Needs: "large-fill", Run: startCold},
		{ID: "large-join", Title: "large store: a second member joins under writes", Needs: "large-fill", Run: joinUnderWrites},
	}}
}

// hugeJoin has a name of its own, so that the page can have the joins of two sizes.
func hugeJoin() Scenario {
	return Scenario{ID: "huge", Members: 1, ByName: true, Flags: []string{largeQuota}, Workloads: []Workload{
		{ID: "huge-fill", Title: "store of 8 GB: create all pods", Run: fillStore(hugePods)},
		{ID: "huge-join", Title: "store of 8 GB: a second member joins under writes", Needs: "huge-fill", Run: joinUnderWrites},
	}}
}

func joinUnderWrites(r *Round) (report.Sample, error) {
	sample, err := r.joinSecond(func(join func(context.Context) error) (report.Sample, error) {
		ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
		defer cancel()
		return r.withProbes(func() error { return join(ctx) })
	})
	if err != nil {
		return nil, err
	}
	disk, err := r.cluster.DiskBytes()
	sample["pods"], sample["store_mb"], sample["disk_mib"] = float64(r.kube.Pods), float64(r.kube.LiveBytes())/1e6, mib(disk)
	return sample, err
}

func fillStore(pods int) func(*Round) (report.Sample, error) {
	return func(r *Round) (report.Sample, error) {
		r.kube = kube.New(r.podConfig(r.pods(pods), 2))
		return r.podPhase(0, func(ctx context.Context) error { return r.kube.WritePods(ctx, 0) })
	}
}

func loadLargeStore(r *Round) (report.Sample, error) {
	updated := rand.New(rand.NewPCG(r.env.Seed, 6)).Perm(r.kube.Pods)[:min(r.kube.Pods, scalePods)]
	var result *kube.Result
	sample, err := r.podPhase(0, func(ctx context.Context) (err error) {
		result, err = r.kube.Churn(ctx, r.endpoints()[0], updated)
		return err
	})
	if err != nil {
		return nil, err
	}
	compacted, err := compactPods(r)
	sample["p99_ms"], sample["max_ms"] = report.Percentile(result.Writes, 99), report.Percentile(result.Writes, 100)
	sample["disk_mib"], sample["logical_mib"] = compacted["disk_mib"], compacted["logical_mib"]
	return sample, err
}

func startCold(r *Round) (report.Sample, error) {
	if err := r.cluster.Stop(r.ctx); err != nil {
		return nil, err
	}
	disk, err := r.cluster.DiskBytes()
	if err = cmp.Or(err, r.cluster.DropPageCache()); err != nil {
		return nil, err
	}
	if err := r.startWithin(phaseTimeout); err != nil {
		return nil, err
	}
	usage, err := r.cluster.Usage()
	r.boot["disk_mib"], r.boot["read_share"] = mib(disk), 100*float64(usage.ReadBytes)/float64(disk)
	return r.boot, err
}

package main

import (
	"fmt"
	"time"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

const (
	rewrittenBytes = 5000000
	rewrites       = 20
	// restAfterRewrites gives both allocators time to return what is free.
	restAfterRewrites = 10 * time.Second
)

// memory returns the scenarios that measure resident memory. Each has a new member, because a Go heap that has grown earlier takes
// several MiB of new objects without growing again.
func memory() []Scenario {
	return []Scenario{
		{ID: "watch-memory", Members: 1, Setup: warmUp, Workloads: []Workload{{
			ID: "watch-memory", Title: "200,000 idle watchers, one key each: memory", Run: watcherMemory,
			Note: "100 streams with 2,000 watches each. The growth of the whole process is divided by the number of watchers.",
		}}},
		rewritten("rewritten-small", 500),
		rewritten("rewritten-large", 10000),
	}
}

func watcherMemory(r *Round) (report.Sample, error) {
	const conns, streams = 10, 10
	each := r.N(2000, 10)
	empty, err := r.cluster.Usage()
	if err != nil {
		return nil, err
	}
	watchers, err := r.Watch(conns, streams, each, load.WideWindow, 0, func(i int) string { return fmt.Sprintf("idle/%06d", i) })
	if err != nil {
		return nil, err
	}
	defer watchers.Close()
	sleep(r.ctx, r.scaled(2*time.Second))
	full, err := r.cluster.Usage()
	grownKib := float64(full.ResidentByte-empty.ResidentByte) / 1024
	return report.Sample{"watcher_kib": grownKib / float64(conns*streams*each)}, err
}

// rewritten measures the memory that stays after a burst of writes to a small store.
func rewritten(id string, valueBytes int) Scenario {
	run := func(r *Round) (report.Sample, error) {
		client, err := r.Client()
		if err != nil {
			return nil, err
		}
		defer client.Close()
		keys := r.N(rewrittenBytes/valueBytes, 10)
		for range rewrites {
			if err := r.putMany(keys, 10, 16, func(i int) int { return i }, millionName, valueBytes); err != nil {
				return nil, err
			}
			if err := r.compactAll(client); err != nil {
				return nil, err
			}
		}
		sleep(r.ctx, r.scaled(restAfterRewrites))
		usage, err := r.cluster.Usage()
		if err != nil {
			return nil, err
		}
		disk, err := r.cluster.DiskBytes()
		return report.Sample{"rss_mib": mib(usage.ResidentByte), "disk_mib": mib(disk)}, err
	}
	return Scenario{ID: id, Members: 1, Workloads: []Workload{{
		ID: id, Title: fmt.Sprintf("5 MB in values of %s B, rewritten and compacted twenty times: memory afterwards", report.Count(valueBytes)), Run: run,
		Note: "The values are random, and are written in transactions of 10. Measured ten seconds after the last compaction.",
	}}}
}

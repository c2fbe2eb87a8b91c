package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

// thinkTime is long enough for all server threads to go idle between two puts, as they do in most clusters.
const thinkTime = time.Millisecond

func politeWorkload() Workload {
	return Workload{ID: "put-polite", Title: "put 256 B, 1 client, 1 ms think time", Run: func(r *Round) (report.Sample, error) {
		n, made := r.N(3000, 1), 0
		return r.pacedPuts(func() bool { made++; return made <= n })
	}}
}

// pacedPuts sends sequential puts separated by thinkTime while `keepGoing` returns true.
func (r *Round) pacedPuts(keepGoing func() bool) (report.Sample, error) {
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	put := func(i int) error {
		ctx, cancel := context.WithTimeout(r.ctx, load.CallTimeout)
		defer cancel()
		_, err := client.Put(ctx, fmt.Sprintf("polite/%03d", i%1000), valueAt(i, valueSize))
		return err
	}
	if err := put(0); err != nil { // establishes the connection
		return nil, err
	}
	var times []float64
	sample, err := r.Cost(func() (float64, error) {
		for len(times) == 0 || keepGoing() {
			time.Sleep(thinkTime)
			begin := time.Now()
			if err := put(len(times)); err != nil {
				return 0, err
			}
			times = append(times, ms(time.Since(begin)))
		}
		return float64(len(times)), nil
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(times)
	sample["p50_ms"], sample["p99_ms"], sample["max_ms"] = report.Percentile(times, 50), report.Percentile(times, 99), times[len(times)-1]
	return sample, nil
}

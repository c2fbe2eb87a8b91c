package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"rusd/tools/bench/report"
)

// measureFailovers runs one trial of each server in each cell, and returns their table. There is no verdict, but rusd must pass every phase.
func measureFailovers(ctx context.Context, o options, cells []cell) (table string, failed, err error) {
	results := make([][]*result, len(cells))
	slots := make(chan struct{}, o.parallel)
	err = concurrently(len(cells), func(i int) (err error) {
		_ = pause(ctx, time.Duration(i)*time.Second) // staggered, so that the cells' bursts of CPU don't coincide
		slots <- struct{}{}
		defer func() { <-slots }()
		if ctx.Err() == nil {
			results[i], err = runRound(ctx, o, cells[i], 1)
		}
		return cmp.Or(ctx.Err(), err)
	})
	if err != nil {
		return "", nil, err
	}
	for i, c := range cells {
		rusd := results[i][len(o.servers)-1]
		for _, f := range rusd.failed {
			failed = errors.Join(failed, fmt.Errorf("%s: %s failed: %s", c.name, f.phase, f.reason))
		}
		for _, violation := range rusd.violations {
			failed = errors.Join(failed, fmt.Errorf("%s: %s", c.name, violation))
		}
	}
	return failoverTable(o.servers, cells, results), failed, nil
}

// failoverTable has a row for each server in each cell. The first server is etcd.
func failoverTable(servers []server, cells []cell, results [][]*result) string {
	var rows strings.Builder
	rows.WriteString("| cell | conditions | server | failovers | median s (range) | elections | median / etcd's |\n|---|---|---|---:|---:|---:|---:|\n")
	for i, c := range cells {
		etcd := results[i][0].failoverSecs()
		for j, s := range servers {
			secs := results[i][j].failoverSecs()
			head, ratio := "| | |", ""
			if j == 0 {
				head = fmt.Sprintf("| %s | %s |", c.name, c.conditions())
			} else if len(etcd) > 0 && len(secs) > 0 {
				ratio = fmt.Sprintf("%.2f ", report.Median(secs)/report.Median(etcd))
			}
			fmt.Fprintf(&rows, "%s %s | %d | %s | %d | %s|\n", head, s.name, len(secs), medianAndRange("%.2f", secs), results[i][j].elections.failover, ratio)
		}
	}
	return rows.String()
}

func (r *result) failoverSecs() (secs []float64) {
	for _, took := range r.failovers {
		secs = append(secs, took.Seconds())
	}
	return secs
}

func medianAndRange(format string, values []float64) string {
	if len(values) < 2 {
		return median(format, values)
	}
	return fmt.Sprintf("%s ("+format+"-"+format+")", median(format, values), slices.Min(values), slices.Max(values))
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"strings"
	"time"

	"rusd/tools/bench/report"
)

const publishedFailoversMin = 7

// losses are the two ways in which the leader goes.
var losses = []struct{ phase, title string }{{phaseFailover, "kill"}, {phaseSilentLoss, "silent loss"}}

// measureFailovers runs one trial of each server in each cell, and returns their table. There is no verdict, but rusd must pass every phase.
func measureFailovers(ctx context.Context, o options, cells []cell) (table string, failed, err error) {
	results := make([][]*result, len(cells))
	err = eachCell(ctx, o, cells, func(ctx context.Context, i int) (err error) {
		began := time.Now()
		results[i], err = runRound(ctx, o, cells[i], 1)
		log.Printf("%s: %.0f s", cells[i].name, time.Since(began).Seconds())
		return err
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

// failoverTable has a row for each cell, and names those in which rusd's median is above etcd's.
func failoverTable(servers []server, cells []cell, results [][]*result) string {
	var rows, notes strings.Builder
	fmt.Fprintf(&rows, "Each figure is the median of %d failovers, with their range.\n\n| cell |", cells[0].failovers)
	for _, loss := range losses {
		for _, s := range servers {
			fmt.Fprintf(&rows, " %s: %s |", loss.title, s.name)
		}
	}
	fmt.Fprintf(&rows, "\n|---|%s\n", strings.Repeat("---:|", len(losses)*len(servers)))
	slower, elections := map[string][]string{}, make([]int, len(servers))
	for i, c := range cells {
		fmt.Fprintf(&rows, "| %s |", c.name)
		for _, loss := range losses {
			etcd := results[i][0].failoverSecs[loss.phase]
			for j, s := range servers {
				secs := results[i][j].failoverSecs[loss.phase]
				text := medianAndRange("%.2f", secs)
				if s.name == "rusd" && len(etcd) > 0 && (len(secs) == 0 || report.Median(secs) > report.Median(etcd)) {
					text, slower[loss.phase] = "**"+text+"**", append(slower[loss.phase], "`"+c.name+"`")
				}
				if len(secs) < c.failovers {
					fmt.Fprintf(&notes, "- In `%s`, %s completed only %d after a %s.\n", c.name, s.name, len(secs), loss.title)
				}
				fmt.Fprintf(&rows, " %s |", text)
			}
		}
		rows.WriteString("\n")
		for j := range servers {
			elections[j] += results[i][j].elections.failover
		}
	}
	for _, loss := range losses {
		fmt.Fprintf(&rows, "\n- After a %s, rusd is slower in %s.", loss.title, cmp.Or(strings.Join(slower[loss.phase], ", "), "no cell"))
	}
	fmt.Fprintf(&rows, "\n- etcd needed %d elections, and rusd %d.\n", elections[0], elections[len(servers)-1])
	return rows.String() + notes.String()
}

func medianAndRange(format string, values []float64) string {
	if len(values) < 2 {
		return median(format, values)
	}
	return fmt.Sprintf("%s ("+format+"-"+format+")", median(format, values), slices.Min(values), slices.Max(values))
}

package report

import (
	"fmt"
	"math"
	"strings"
)

var estimatedRows = []publishedRow{
	{"saturated-put", "thread_us", "one 256 B value, 1 member", false},
	{"saturated-3m-put", "thread_us", "one 1 KiB value, busiest of 3 members", false},
	{"saturated-3m-random", "thread_us", "random 1 KiB values, busiest of 3 members", false},
}

const estimateFormat = `
## Estimate for larger machines

**The limit is not a measurement.** At that rate, the busiest serial stage would fill one core with its measured CPU time for each put.
Locks, the disk or the network may set a lower limit.

| puts | consensus threads (µs) | writer thread (µs) | busiest stage (µs) | estimated limit (puts/s) |
|---|---:|---:|---|---:|
%s`

// estimateSection renders the rates at which rusd's serial stages would saturate.
func estimateSection(r *Results) string {
	var rows strings.Builder
	for _, row := range estimatedRows {
		w := r.Workloads[row.workload]
		if w == nil {
			continue
		}
		busiest := w.Values("rusd", row.metric)
		if Median(busiest) <= 0 {
			continue
		}
		fmt.Fprintf(&rows, "| %s | %s | %s | %s (%s) | %s |\n", row.title, median(w.Values("rusd", "consensus_us")),
			median(w.Values("rusd", "writer_us")), median(busiest), valueRange(busiest), saturatingRate(Median(busiest)))
	}
	if rows.Len() == 0 {
		return ""
	}
	return fmt.Sprintf(estimateFormat, rows.String())
}

// saturatingRate returns how many operations of this cost fit in a second, rounded down to two significant digits.
func saturatingRate(microseconds float64) string {
	rate := 1e6 / microseconds
	step := math.Pow10(int(math.Log10(rate)) - 1)
	return Count(int(math.Floor(rate/step) * step))
}

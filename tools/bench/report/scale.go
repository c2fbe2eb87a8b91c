package report

import (
	"fmt"
	"slices"
	"strings"
)

// scaleRows take much longer than the others, so they are measured only by name.
var scaleRows = []publishedRow{
	{"overload-1m-large-slow", "rate", "acknowledged puts of 500 KB under overload, syncs of 300 ms", false},
	{"overload-1m-large-slow", "plain_rate", "their peak rate without overload", false},
	{"overload-1m-large-slow", "recovery_s", "a small put afterwards", false},
	{"overload-3m-small-fast", "rate", "acknowledged puts of 256 B under overload, 3 members", false},
	{"overload-3m-small-fast", "plain_rate", "their peak rate without overload", false},
	{"overload-3m-small-fast", "offered", "load that the client could offer / that peak", false},
	{"overload-3m-small-fast", "recovery_s", "a small put afterwards", false},
	{"saturated-leader", "cpu_ms", "leader's CPU per 1,000 puts of 1 KiB, 1,000 in flight", false},
	{"keys-get", "read_b", "file reads of an uncached get of 256 B", false},
	{"keys-list", "cpu_ms", "CPU per 1,000 keys of a paged LIST", false},
	{"keys-list", "read_b", "file reads per key of that LIST", false},
	{"keys-list-50", "cpu_ms", "CPU per 1,000 keys of 50 paged LISTs at once", false},
	{"keys-compact", "cpu_ms", "CPU of a compaction per 1,000 changed keys", false},
	{"keys-compact-hash", "compact_s", "physical compaction during a hash", false},
	{"lease-expiry", "rate", "expiry of 200,000 leases", false},
	{"uncached-update", "cpu_ms", "CPU per 1,000 updates of uncached pods", false},
	{"uncached-update", "plain_cpu_ms", "the same for cached pods", false},
	{"large-load", "max_ms", "slowest update of a random pod", false},
	{"large-start", "time_s", "start with a cold page cache", false},
	{"large-join", "time_s", "join of a member under writes", false},
}

const scaleFormat = `
## Overload and large stores

These rounds run one after the other and differ more, so each figure is the range of the rounds.
[At scale](performance.md#at-scale) describes the workloads.

| measure | size | etcd | rusd | rusd / etcd | rusd with a tenth of the size | workload |
|---|---|---:|---:|---|---:|---|
%s`

// scaleSection renders the rows that were measured, and returns their workloads.
func scaleSection(r *Results) (section string, measured []*Workload) {
	var rows strings.Builder
	for _, row := range scaleRows {
		w, metric := r.Workloads[row.workload], MetricOf(row.metric)
		if w == nil {
			continue
		}
		etcd, rusd := w.Values("etcd", row.metric), w.Values("rusd", row.metric)
		if row.metric == "read_b" { // etcd reads through a memory map, which the kernel does not count
			etcd = nil
		}
		result := "-"
		if ratio, ok := Ratios(etcd, rusd); ok && row.metric != "offered" { // that describes the client
			if result = ratio.String(); isLoss(ratio, metric) {
				result += ", **loss**"
			}
		}
		fmt.Fprintf(&rows, "| %s (%s) | %s | %s | %s | %s | %s | `%s` |\n", row.title, metric.Unit, w.load(),
			valueRange(etcd), valueRange(rusd), result, valueRange(w.Values(Tenth, row.metric)), w.ID)
		measured = append(measured, w)
	}
	if len(measured) == 0 {
		return "", nil
	}
	return fmt.Sprintf(scaleFormat, rows.String()), measured
}

func valueRange(values []float64) string {
	if len(values) == 0 {
		return "-"
	}
	return strings.Join(slices.Compact([]string{Format(slices.Min(values)), Format(slices.Max(values))}), "-")
}

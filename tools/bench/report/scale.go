package report

import (
	"fmt"
	"slices"
	"strings"
)

// flooded stands in a title for the words that say how much load the client offered.
const flooded = "{flooded}"

// scaleRows take much longer than the others, so they are measured only by name. Any of them may appear alone in the README.
var scaleRows = []publishedRow{
	{"overload-1m-large-slow", "plain_rate", "peak rate of puts of 500 KB, syncs of 300 ms", false},
	{"overload-1m-large-slow", "offered", "load that the client could offer / that peak", false},
	{"overload-1m-large-slow", "rate", "acknowledged puts of 500 KB " + flooded + ", syncs of 300 ms", false},
	{"overload-1m-large-slow", "recovery_s", "time of a small put after puts of 500 KB " + flooded, false},
	{"overload-3m-small-fast", "plain_rate", "peak rate of puts of 256 B, 3 members", false},
	{"overload-3m-small-fast", "offered", "load that the client could offer / that peak", false},
	{"overload-3m-small-fast", "rate", "acknowledged puts of 256 B " + flooded + ", 3 members", false},
	{"overload-3m-small-fast", "recovery_s", "time of a small put after puts of 256 B " + flooded, false},
	{"saturated-leader", "cpu_ms", "leader's CPU per 1,000 puts of 1 KiB, 1,000 in flight", false},
	{"keys-get", "read_b", "file reads of an uncached get of 256 B", false},
	{"keys-list", "cpu_ms", "CPU per 1,000 keys of a paged LIST", false},
	{"keys-list", "read_b", "file reads per key of a paged LIST", false},
	{"keys-list-50", "cpu_ms", "CPU per 1,000 keys of 50 paged LISTs at once", false},
	{"keys-compact", "cpu_ms", "CPU of a compaction per 1,000 changed keys", false},
	{"keys-compact-hash", "compact_s", "physical compaction during a hash", false},
	{"lease-expiry", "rate", "expiry rate of 200,000 leases", false},
	{"uncached-update", "cpu_ms", "CPU per 1,000 updates of uncached pods", false},
	{"uncached-update", "plain_cpu_ms", "CPU per 1,000 updates of cached pods", false},
	{"uncached-update", "cpu_factor", "CPU of an uncached update / a cached one", false},
	{"large-load", "max_ms", "slowest update of a random pod", false},
	{"large-start", "time_s", "start with a cold page cache", false},
	{"large-join", "time_s", "join of a member under writes", false},
	{"huge-join", "time_s", "join of a member under writes", false},
	{"huge-join", "put_max_ms", "slowest put during a join", false},
	{"node-leases", "nodes", "most node leases at a p99 under 100 ms, 3 members, TLS", false},
	{"idle-control-plane", "daily_mib", "disk writes of an idle control plane", false},
	{"idle-control-plane", "daily_syncs", "syncs of an idle control plane", false},
}

const scaleFormat = `
## Overload and large stores

Each figure is the range of the rounds.

| measure | size | etcd | rusd | rusd / etcd | rusd with a tenth of the size |
|---|---|---:|---:|---|---:|
%s`

// scaleSection renders the rows that were measured.
func scaleSection(r *Results) string {
	var rows strings.Builder
	for _, row := range scaleRows {
		w := r.Workloads[row.workload]
		if w == nil {
			continue
		}
		row.title = strings.ReplaceAll(row.title, flooded, w.offeredLoad())
		etcd, rusd := w.Values("etcd", row.metric), w.Values("rusd", row.metric)
		c, _ := row.compare(w)
		switch {
		case row.metric == "read_b": // etcd reads through a memory map, which the kernel does not count
			etcd, c.text = nil, "-"
		case row.metric == "offered" || row.metric == "cpu_factor": // these do not compare the servers
			c.text = "-"
		}
		fmt.Fprintf(&rows, "| %s (%s) | %s | %s | %s | %s | %s |\n", row.title, c.metric.Unit, w.load(),
			w.atLeast("etcd", row.metric)+valueRange(etcd), w.atLeast("rusd", row.metric)+valueRange(rusd), c.result(),
			valueRange(w.Values(Tenth, row.metric)))
	}
	if rows.Len() == 0 {
		return ""
	}
	return fmt.Sprintf(scaleFormat, rows.String())
}

// offeredLoad names what a flood of requests achieved. The client shares the cores, and may be too slow to overload a server.
func (w *Workload) offeredLoad() string {
	for _, server := range []string{"etcd", "rusd"} {
		if offered := w.Values(server, "offered"); len(offered) == 0 || slices.Min(offered) <= 1 {
			return "at the client's highest rate"
		}
	}
	return "under overload"
}

func valueRange(values []float64) string {
	if len(values) == 0 {
		return "-"
	}
	return strings.Join(slices.Compact([]string{Format(slices.Min(values)), Format(slices.Max(values))}), "-")
}

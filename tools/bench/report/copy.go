package report

import (
	"fmt"
	"strings"
)

// copyRows compare the tools that come with the servers.
var copyRows = []publishedRow{
	{"copy-first", "copy_rate", "throughput of the first copy", false},
	{"copy-first", "copier_mib", "peak resident memory of the copier", false},
	{"copy-follow", "lag_p99_ms", "lag behind pod updates, p99", false},
	{"copy-follow", "lag_max_ms", "lag behind pod updates, maximum", false},
}

const copyFormat = `
## Copying between clusters

` + "`etcdctl make-mirror` copies pods between two etcds, and `rusd copy --follow`" + ` between two rusds.
Each figure is the range of the rounds.

| measure | load | make-mirror | rusd copy | rusd copy / make-mirror |
|---|---|---:|---:|---|
%s`

// copySection renders the rows that were measured.
func copySection(r *Results) string {
	var rows strings.Builder
	for _, row := range copyRows {
		if w := r.Workloads[row.workload]; w != nil {
			c, _ := row.compare(w)
			rusd := w.Values("rusd", row.metric)
			fmt.Fprintf(&rows, "| %s (%s) | %s | %s | %s | %s |\n", row.title, c.metric.Unit, w.load(),
				valueRange(w.Values("etcd", row.metric)), valueRange(rusd), c.result())
		}
	}
	if rows.Len() == 0 {
		return ""
	}
	return fmt.Sprintf(copyFormat, rows.String())
}

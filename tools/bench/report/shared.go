package report

import (
	"fmt"
	"strings"
)

// sharedRows show head-of-line blocking.
var sharedRows = []publishedRow{
	{"shared-large-puts", "get_p99_ms", "p99 of a small get beside puts of 1 MB on one connection", false},
	{"shared-large-puts", "put_p99_ms", "p99 of a small put beside puts of 1 MB on one connection", false},
	{"shared-lists", "get_p99_ms", "p99 of a small get beside LISTs of 20 MB on one connection", false},
	{"shared-lists", "put_p99_ms", "p99 of a small put beside LISTs of 20 MB on one connection", false},
}

const sharedFormat = `
## Small requests beside large ones

Each figure is the range of the rounds. The second connection carries no large requests.

| measure | large requests | etcd | rusd | rusd / etcd | etcd, second connection | rusd, second connection |
|---|---|---:|---:|---|---:|---:|
%s`

// sharedSection renders the rows that were measured.
func sharedSection(r *Results) string {
	var rows strings.Builder
	for _, row := range sharedRows {
		w := r.Workloads[row.workload]
		if w == nil {
			continue
		}
		c, _ := row.compare(w)
		if c.text == "-" {
			continue
		}
		rusd, plain := w.Values("rusd", row.metric), "plain_"+row.metric
		fmt.Fprintf(&rows, "| %s (%s) | %s | %s | %s | %s | %s | %s |\n", row.title, c.metric.Unit, w.load(),
			valueRange(w.Values("etcd", row.metric)), valueRange(rusd), c.result(),
			valueRange(w.Values("etcd", plain)), valueRange(w.Values("rusd", plain)))
	}
	if rows.Len() == 0 {
		return ""
	}
	return fmt.Sprintf(sharedFormat, rows.String())
}

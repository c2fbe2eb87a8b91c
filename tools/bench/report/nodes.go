package report

import (
	"cmp"
	"slices"
)

// formerNodesMax was the bound of the search in the results that do not record theirs.
const formerNodesMax = 100000

// isAtBound reports whether the search for a server's figure ended at its bound in any round, so that the true figure may be higher.
func (w *Workload) isAtBound(server, metric string) bool {
	return metric == "nodes" && slices.ContainsFunc(w.Samples[server], func(s Sample) bool {
		return s["nodes"] >= cmp.Or(s["nodes_max"], formerNodesMax)
	})
}

// atLeast returns the words that must precede a server's figure.
func (w *Workload) atLeast(server, metric string) string {
	if w.isAtBound(server, metric) {
		return "at least "
	}
	return ""
}

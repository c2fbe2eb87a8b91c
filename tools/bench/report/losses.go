package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// toleranceFactor is how far apart two figures may be and still count as equal.
const toleranceFactor = 1.05

var (
	// uncomparedMetrics are never a win or a loss.
	uncomparedMetrics = []string{
		"held_s", "offered", "paced_rate", "keys", "pods", "store_mb", "logical_mib", "client_cpu_ms", "nodes_max", // These describe the load.
		"cpu_factor", "put_kept", // These compare a server with itself.
		"disk_per_live", "peak_per_live", // These repeat the ratio of the disk usage.
		"read_b", // etcd reads through a memory map, which the kernel does not count.
	}
	// peakMetrics grow with the rate, because a faster server has more data in flight.
	peakMetrics = []string{"peak_mib", "anon_mib", "extra_mib", "peak_disk_mib"}
	// unpacedWorkloads write as fast as the server answers, but report no rate.
	unpacedWorkloads = []string{"small-store", "fill", "large-fill", "large-load", "huge-fill"}
)

// isResult reports whether both servers have a value of the metric, and one of them can be better.
func (w *Workload) isResult(metric string) bool {
	etcd, rusd := w.Values("etcd", metric), w.Values("rusd", metric)
	if len(etcd) == 0 || len(rusd) == 0 || slices.Contains(uncomparedMetrics, metric) {
		return false
	}
	if len(w.Values("rusd", "nodes")) > 0 { // The other figures belong to different numbers of nodes.
		return metric == "nodes"
	}
	largest := slices.Max(slices.Concat(etcd, rusd))
	if metric == "written_b" {
		return largest >= 1 // A read writes nothing, but the server's background work may.
	}
	return largest > 0
}

// ratesDiffer reports whether the servers got their requests at different rates.
func (w *Workload) ratesDiffer() bool {
	if paced, ok := Ratios(w.Values("etcd", "paced_rate"), w.Values("rusd", "paced_rate")); ok {
		return paced.High > toleranceFactor || paced.Low < 1/toleranceFactor
	}
	return slices.Contains(unpacedWorkloads, w.ID) || len(w.Values("rusd", "rate")) > 0 || len(w.Values("rusd", "events_rate")) > 0
}

// isLoss reports whether rusd is worse than etcd in more than two thirds of the rounds, and by more than the tolerance in the median.
// If it had to be worse in all of them, running more rounds would hide a loss.
func (c comparison) isLoss() bool {
	if !c.workload.isResult(c.metric.ID) {
		return false
	}
	etcd, rusd := c.workload.Values("etcd", c.metric.ID), c.workload.Values("rusd", c.metric.ID)
	var factors []float64
	lost := 0
	for round := range min(len(etcd), len(rusd)) {
		larger, smaller := rusd[round], etcd[round]
		if c.metric.Higher {
			larger, smaller = smaller, larger
		}
		factor := 1.0 // The median is among the lost rounds, so the size of a win does not matter.
		if larger > max(smaller, 0) {
			factor = larger / max(smaller, 0) // Division by zero gives infinity.
			lost++
		}
		factors = append(factors, factor)
	}
	return 3*lost > 2*len(factors) && Median(factors) > toleranceFactor
}

// tally compares every result of every stored workload, whether or not it has a published row.
type tally struct {
	suite             Suite
	ratios, workloads int
	losses            []comparison // Some may have no ratio.
	peaksOmitted      int
	missing           int // of the suite's standard workloads
}

func newTally(r *Results, suite Suite) tally {
	t := tally{suite: suite}
	for _, id := range slices.Sorted(maps.Keys(r.Workloads)) {
		w, before := r.Workloads[id], t.ratios
		for _, metric := range Metrics {
			if !w.isResult(metric.ID) {
				continue
			}
			if slices.Contains(peakMetrics, metric.ID) && w.ratesDiffer() {
				t.peaksOmitted++
				continue
			}
			c, hasRatio := rowOf(w, metric).compare(w)
			if hasRatio {
				t.ratios++
			}
			if c.isLoss() {
				t.losses = append(t.losses, c)
			}
		}
		if t.ratios > before {
			t.workloads++
		}
	}
	for _, id := range suite.Standard {
		if r.Workloads[id] == nil {
			t.missing++
		}
	}
	return t
}

// rowOf returns the published row of a metric, or makes one.
func rowOf(w *Workload, metric Metric) publishedRow {
	for _, row := range slices.Concat(publishedRows, sharedRows, copyRows, scaleRows) {
		if row.workload == w.ID && row.metric == metric.ID {
			row.title = strings.ReplaceAll(row.title, flooded, w.offeredLoad())
			return row
		}
	}
	return publishedRow{w.ID, metric.ID, metric.Title + ", " + w.ID, false}
}

func (t tally) lostRatios() []comparison {
	return slices.DeleteFunc(slices.Clone(t.losses), func(c comparison) bool { return !c.hasRatio() })
}

// sentences are what the README says about the losses.
func (t tally) sentences() string {
	count, ending := "none", "."
	lost := len(t.lostRatios())
	if lost > 0 {
		count, ending = fmt.Sprint(lost), ", and the table includes the worst."
	}
	text := fmt.Sprintf("rusd loses to etcd in [%s of the %d ratios](docs/%s#losses) of %d workloads%s", count, t.ratios, pageFile, t.workloads, ending)
	if others := len(t.losses) - lost; others > 0 {
		text += fmt.Sprintf("\nLosses without a ratio: %d.", others)
	}
	return text + t.aboutMissing()
}

func (t tally) aboutMissing() string {
	if t.missing == 0 {
		return ""
	}
	return fmt.Sprintf("\nThe stored results lack %d of the %d workloads that `make bench` compares, so there may be more losses.", t.missing, len(t.suite.Standard))
}

// section renders all losses with their causes.
func (t tally) section() string {
	text := fmt.Sprintf("\n## Losses\n\nA loss is any stored result that is worse than etcd's in more than two thirds of the rounds, "+
		"and by more than %.0f %% in the median.", 100*(toleranceFactor-1))
	if t.peaksOmitted > 0 {
		text += fmt.Sprintf("\nOf the peaks of memory and disk usage, %d are not compared, because the servers ran at different rates.", t.peaksOmitted)
	}
	text += t.aboutMissing() + "\n\n"
	if len(t.losses) == 0 {
		return text + "The stored results have no loss.\n"
	}
	text += "| workload | measure | etcd | rusd | rusd / etcd | cause |\n|---|---|---:|---:|---|---|\n"
	previous := ""
	for _, c := range t.losses {
		w, measure := c.workload, strings.TrimSuffix(c.title, ", "+c.workload.ID) // The workload has its own column.
		if c.metric.Unit != "" {
			measure += " (" + c.metric.Unit + ")"
		}
		reason := t.suite.Reasons[w.ID+" "+c.metric.ID]
		cause := strings.ReplaceAll(cmp.Or(reason, "cause not measured"), "|", "&#124;")
		if reason != "" && reason == previous {
			cause = "As above."
		}
		previous = reason
		text += fmt.Sprintf("| `%s` | %s | %s | %s | %s | %s |\n", w.ID, measure,
			w.atLeast("etcd", c.metric.ID)+repeated(w.Values("etcd", c.metric.ID)), repeated(w.Values("rusd", c.metric.ID)), c.text, cause)
	}
	return text
}

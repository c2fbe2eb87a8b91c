package report

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

const (
	// SpreadMax is how far the highest round of a published figure may be above its lowest. Beyond that, the page gives its range.
	SpreadMax = 0.15
	// PublishedRoundsMin is the number of rounds that show whether a figure repeats.
	PublishedRoundsMin = 2
	// etcdSpreadMax is the factor by which etcd's rounds may differ. Beyond it, a ratio would depend on which rounds happened to run.
	etcdSpreadMax = 2
	// unstableText stands in place of such a ratio.
	unstableText = "etcd varies"
)

// publishedRow is one row of the page. The README has the headline rows and the worst loss.
type publishedRow struct {
	workload, metric, title string
	headline                bool
}

// publishedRows are chosen for what users ask, not for their results.
var publishedRows = []publishedRow{
	{"k8s-steady-load", "cpu_ms", "CPU per 1,000 pod updates", false},
	{"k8s-1m-load", "cpu_ms", "CPU per 1,000 pod updates, bursts of 64", false},
	{"k8s-burst-load", "cpu_ms", "CPU per 1,000 pod updates, bursts of 32, TLS", false},
	{"k8s-3m-load", "cpu_ms", "CPU per 1,000 pod updates, 3 members, TLS", true},
	{"k8s-3m-load", "replicated_b", "bytes sent to followers per pod update", false},
	{"k8s-steady-load", "event_p50_ms", "watch event delay, p50", false},
	{"k8s-steady-load", "written_b", "disk writes per pod update", false},
	{"k8s-1m-load", "written_b", "disk writes per pod update, bursts of 64", false},
	{"k8s-1m-load", "peak_disk_mib", "peak disk usage under pod updates", true},
	{"k8s-1m-load", "anon_mib", "peak anonymous memory under pod updates", false},
	{"k8s-1m-list", "cpu_s", "CPU of the first LIST after a restart", false},
	{"incompressible", "peak_per_live", "peak disk usage / live data, incompressible values", false},
	{"incompressible", "cpu_ms", "CPU per 1,000 incompressible puts", false},
	{"incompressible", "written_b", "disk writes per incompressible put", false},
	{"idle-members", "idle_cpu_ms", "CPU of 3 idle members, TLS", false},
	{"idle-connections", "idle_cpu_ms", "CPU with 10,000 idle connections", false},
	{"put-polite", "p50_ms", "latency of a lone small put, p50", false},
	{"put-polite", "p99_ms", "latency of a lone small put, p99", false},
	{"put-64-cost", "cpu_ms", "CPU per 1,000 small puts, 64 clients", false},
	{"put-64-cost", "peak_mib", "peak resident memory under small puts", false},
	{"range-l-64-cost", "cpu_ms", "CPU per 1,000 linearizable reads, 64 clients", false},
	{"saturated-put", "cpu_ms", "CPU per 1,000 puts of one 256 B value, 1,000 clients", false},
	{"saturated-3m-put", "cpu_ms", "CPU per 1,000 puts of one 1 KiB value, 3 members, 1,000 clients", false},
	{"saturated-3m-random", "cpu_ms", "CPU per 1,000 puts of random 1 KiB values, 3 members, 1,000 clients", true},
	{"saturated-get", "cpu_ms", "CPU per 1,000 linearizable reads, 1,000 clients", false},
	{"3m-put-64", "rate", "throughput of small puts, 3 members, 64 clients", true},
	{"3m-range-l-64", "rate", "throughput of linearizable reads, 3 members, 64 clients", true},
}

// PublishedWorkloads returns the ids of the workloads on the page.
func PublishedWorkloads() []string {
	return workloadsOf(slices.Concat(publishedRows, sharedRows, copyRows))
}

// ScaleWorkloads returns the ids of the workloads that the page has only if they were measured by name.
func ScaleWorkloads() []string { return workloadsOf(scaleRows) }

func workloadsOf(rows []publishedRow) (ids []string) {
	for _, row := range rows {
		ids = append(ids, row.workload)
	}
	return distinct(ids)
}

func distinct(all []string) []string { return slices.Compact(slices.Sorted(slices.Values(all))) }

const pageFormat = `# Benchmarks

This page is generated from [benchmarks.json](benchmarks.json), which has every round and more metrics.
[The method](../tools/bench/README.md#published-figures) explains each table, and names the workloads.

%s

Figures are medians, or ranges where the rounds differ by more than %.0f %%. Lower is better, except for throughput, rates and nodes.
There is no ratio where etcd varies by more than a factor of %d.

| measure | load | etcd | rusd | rusd / etcd | earlier rusd / etcd |
|---|---|---:|---:|---|---|
%s`

// documents are the texts that the results are rendered to.
type documents struct {
	page, summary string
	chart         string   // empty without figures
	again         []string // workloads that are missing, or have a ratio that varies
}

// comparison is one metric of a workload on both servers.
type comparison struct {
	title    string
	workload *Workload
	metric   Metric
	ratio    Ratio
	text     string // as the page shows it
}

// compare returns the comparison for a row, and false if it has no ratio.
func (row publishedRow) compare(w *Workload) (comparison, bool) {
	etcd, rusd := w.Values("etcd", row.metric), w.Values("rusd", row.metric)
	ratio, ok := publishedRatio(etcd, rusd)
	c := comparison{title: row.title, workload: w, metric: MetricOf(row.metric), ratio: ratio, text: "-"}
	etcdAtBound, rusdAtBound := w.isAtBound("etcd", row.metric), w.isAtBound("rusd", row.metric)
	switch {
	case len(rusd) > 0 && isUnstable(etcd):
		c.text = unstableText
	case !ok || etcdAtBound && rusdAtBound: // Two lower limits say nothing about their ratio.
	case etcdAtBound:
		c.text = "at most " + ratio.String()
	default:
		c.text = w.atLeast("rusd", row.metric) + ratio.String()
	}
	return c, c.hasRatio()
}

// isUnstable reports whether etcd's rounds are too far apart for a ratio. That includes a round of zero beside any that is larger.
func isUnstable(etcd []float64) bool {
	return len(etcd) > 1 && slices.Max(etcd) > etcdSpreadMax*slices.Min(etcd)
}

// publishedRatio is like Ratios, but has no result if etcd's rounds are unstable.
func publishedRatio(etcd, other []float64) (Ratio, bool) {
	if isUnstable(etcd) {
		return Ratio{}, false
	}
	return Ratios(etcd, other)
}

func (c comparison) hasRatio() bool { return c.text != "-" && c.text != unstableText }

func (c comparison) result() string {
	if c.isLoss() {
		return c.text + ", **loss**"
	}
	return c.text
}

func markdown(r *Results, suite Suite) documents {
	var rows strings.Builder
	var headlines []comparison
	var again []string
	for _, row := range publishedRows {
		w, metric := r.Workloads[row.workload], MetricOf(row.metric)
		if w == nil {
			fmt.Fprintf(&rows, "| %s (%s) | | | | not measured | |\n", row.title, metric.Unit)
			continue
		}
		etcd, rusd := w.Values("etcd", row.metric), w.Values("rusd", row.metric)
		c, ok := row.compare(w)
		if c.ratio.High > (1+SpreadMax)*c.ratio.Low || isUnstable(etcd) {
			again = append(again, row.workload)
		}
		if ok && row.headline {
			headlines = append(headlines, c)
		}
		fmt.Fprintf(&rows, "| %s (%s) | %s | %s | %s | %s | %s |\n", row.title, metric.Unit, w.load(), repeated(etcd), repeated(rusd),
			c.result(), ratioText(etcd, w.Values("before", row.metric)))
	}
	for _, id := range PublishedWorkloads() {
		if r.Workloads[id] == nil {
			again = append(again, id)
		}
	}
	measured := slices.Collect(maps.Values(r.Workloads))
	var build Build // all workloads have the same
	if len(measured) > 0 {
		build = measured[0].Build
	}
	all := newTally(r, suite)
	cargo, aboutCargo := cargoSection(r, build)
	page := fmt.Sprintf(pageFormat, build.sentence()+runs(measured), 100*SpreadMax, etcdSpreadMax, rows.String())
	summary, chart := summarize(headlines, all, aboutCargo)
	page += all.section() + cargo + sharedSection(r) + copySection(r) + estimateSection(r) + scaleSection(r)
	return documents{withoutEmptyColumns(page), summary, chart, distinct(again)}
}

// runs says what was measured, where and how.
func runs(measured []*Workload) string {
	if len(measured) == 0 {
		return ""
	}
	rounds := map[string][]int{}
	for _, w := range measured {
		run := fmt.Sprintf("| %s | `%s` | %s |", w.Date, w.Command, w.Before)
		rounds[run] = append(rounds[run], len(w.Samples["rusd"]))
	}
	w := measured[0]
	text := fmt.Sprintf("\nVersion %s ran beside etcd %s and the load generator on %s.\n\n", w.Rusd, w.Etcd, w.Machine.Place()) +
		"| date | command | earlier rusd | rounds |\n|---|---|---|---:|"
	for _, run := range slices.Sorted(maps.Keys(rounds)) {
		text += fmt.Sprintf("\n%s %s |", run, span(fmt.Sprint(slices.Min(rounds[run])), fmt.Sprint(slices.Max(rounds[run]))))
	}
	return text
}

var tablePattern = regexp.MustCompile(`(?m)(^\|.*\n){3,}`)

// withoutEmptyColumns removes the columns of a page's tables that have no figure.
func withoutEmptyColumns(page string) string {
	return tablePattern.ReplaceAllStringFunc(page, func(table string) (kept string) {
		var rows [][]string
		for line := range strings.Lines(table) {
			rows = append(rows, strings.Split(strings.Trim(line, "|\n"), "|"))
		}
		for _, row := range rows {
			for column, cell := range row {
				if slices.ContainsFunc(rows[2:], func(other []string) bool { return strings.Trim(other[column], " -") != "" }) {
					kept += "|" + cell
				}
			}
			kept += "|\n"
		}
		return kept
	})
}

func repeated(values []float64) string {
	if len(values) > 0 && slices.Max(values) > (1+SpreadMax)*slices.Min(values) {
		return valueRange(values)
	}
	return median(values)
}

func ratioText(etcd, other []float64) string {
	r, ok := publishedRatio(etcd, other)
	if !ok {
		return "-"
	}
	return r.String()
}

// load describes the size and the rate of a workload, and names the servers that failed requests or closed connections.
func (w *Workload) load() string {
	var parts []string
	for _, part := range [][2]string{{"keys", " keys"}, {"pods", " pods"}, {"store_mb", " MB"}, {"paced_rate", "/s"}, {"held_s", " s measured"}} {
		if values := w.Values("rusd", part[0]); len(values) > 0 {
			parts = append(parts, fmt.Sprint(Count(int(min(Median(values), Median(w.Values("etcd", part[0])))+0.5)), part[1]))
		}
	}
	for _, server := range []string{"etcd", "rusd"} {
		if closed := slices.Max(append(w.Values(server, "closed"), 0)); closed > 0 {
			parts = append(parts, fmt.Sprintf("%s closed up to %.0f", server, closed))
		}
		if len(w.Values(server, "retries")) > 0 {
			parts = append(parts, "retries on "+server)
		}
	}
	return strings.Join(parts, ", ")
}

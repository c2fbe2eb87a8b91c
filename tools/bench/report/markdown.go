package report

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// SpreadMax is how much etcd's own rounds may differ before a published row is marked as noisy.
	SpreadMax = 0.2
	// PublishedRoundsMin is the number of rounds from which the spread means something.
	PublishedRoundsMin = 3
)

// PublishedRow is one row of the page.
type PublishedRow struct{ Workload, Metric, Title string }

// Section is one table of the page.
type Section struct {
	Title, Text string
	Rows        []PublishedRow
}

// Published is the content of the page. Rows are chosen for what users ask, not for their results.
var Published = []Section{
	{
		Title: "Kubernetes",
		Text: `64 writers create pods of 4 to 70 KB (median 12 KB) and write each ten times by compare-and-swap, along with two events and one
node lease renewal per pod. Each prefix is watched with ` + "`prev_kv`" + `, history is compacted periodically, and pods are listed in pages of
500. A physical compaction, a restart and a LIST with RangeStream follow. The values are synthetic, and each shrinks about three times
with zstd. Every event and every LIST is verified. etcd is not defragmented. One member, unless a row names more.`,
		Rows: []PublishedRow{
			{"k8s-1m-load", "rate", "updates"},
			{"k8s-1m-load", "cpu_ms", "server CPU per 1,000 updates"},
			{"k8s-1m-load", "event_p50_ms", "watch event delay, p50"},
			{"k8s-1m-load", "progress_p50_ms", "watch progress request, p50"},
			{"k8s-1m-load", "list_s", "LIST under load"},
			{"k8s-1m-load", "written_b", "disk writes per update"},
			{"k8s-1m-load", "peak_disk_mib", "peak disk usage"},
			{"k8s-1m-compact", "disk_mib", "disk usage after the last compaction"},
			{"k8s-1m-compact", "cpu_s", "CPU of the last compaction"},
			{"k8s-1m-list", "cpu_s", "CPU of the first LIST after a restart"},
			{"k8s-1m-list", "anon_mib", "peak anonymous memory of that restart and LIST"},
			{"k8s-3m-load", "rate", "updates, 3 members"},
			{"k8s-3m-load", "cpu_ms", "server CPU per 1,000 updates, 3 members"},
			{"k8s-encrypted-load", "cpu_ms", "server CPU per 1,000 updates, half of the objects encrypted"},
			{"k8s-encrypted-load", "written_b", "disk writes per update, half of the objects encrypted"},
		},
	},
	{
		Title: "Small values",
		Text: `Values have 256 bytes, and 512 in the snapshot. The puts come from etcd's own benchmark tool, which repeats one value, so rusd
compresses them unusually well; the snapshot's values are random. The write outage is the longest interval between acknowledged puts.`,
		Rows: []PublishedRow{
			{"put-64", "rate", "puts, 64 clients"},
			{"put-64", "peak_mib", "peak resident memory under those puts"},
			{"3m-put-1", "rate", "puts, 3 members, 1 client"},
			{"3m-put-64", "rate", "puts, 3 members, 64 clients"},
			{"3m-range-l-64", "rate", "linearizable reads, 3 members, 64 clients"},
			{"usual-snapshot", "time_s", "`snapshot save` of 200,000 keys written in random order"},
			{"kill-leader", "gap_ms", "write outage after `kill -9` of the leader, 3 members"},
		},
	},
}

// PublishedWorkloads returns the ids of the workloads on the page.
func PublishedWorkloads() []string {
	var ids []string
	for _, section := range Published {
		for _, row := range section.Rows {
			if !slices.Contains(ids, row.Workload) {
				ids = append(ids, row.Workload)
			}
		}
	}
	return ids
}

const pageHead = `# Benchmarks

rusd and etcd ran alternately on one machine, with the same flags and fresh data directories on a real disk. The load generator
shared its cores with them. This page is generated; do not edit it. [benchmarks.json](benchmarks.json) has every round and more
metrics, and [performance.md](performance.md#how-to-measure) explains how to run these and other workloads.

| rusd | etcd | machine | date | command |
|---|---|---|---|---|
`

const legend = `
- The figures are medians of at least %d rounds. **rusd / etcd** is rusd's figure divided by etcd's, in every row.
- **Spread** is how far a server's highest round is above its lowest.
- A **loss** is a row in which rusd is worse than etcd.
- A row is **noisy** if etcd's spread exceeds %.0f %%. Do not rely on its ratio.
`

const tableHead = `
| measure | better | etcd | rusd | rusd / etcd | etcd's spread | rusd's spread | workload | note |
|---|---|---:|---:|---:|---:|---:|---|---|
`

// Markdown renders the page, and returns the rows that are marked as noisy. It fails unless every row has enough rounds.
func Markdown(r *Results) (text string, noisy []PublishedRow, err error) {
	var tables strings.Builder
	for _, section := range Published {
		fmt.Fprintf(&tables, "\n## %s\n\n%s\n%s", section.Title, section.Text, tableHead)
		for _, row := range section.Rows {
			line, isNoisy, err := row.render(r.Workloads[row.Workload])
			if err != nil {
				return "", nil, err
			}
			if tables.WriteString(line); isNoisy {
				noisy = append(noisy, row)
			}
		}
	}
	var dates, commands []string
	var from origin
	for _, id := range PublishedWorkloads() {
		w := r.Workloads[id]
		from, dates, commands = w.origin(), append(dates, w.Date), append(commands, "`"+w.Command+"`")
	}
	distinct := func(all []string) string {
		return strings.Join(slices.Compact(slices.Sorted(slices.Values(all))), ", ")
	}
	return pageHead + fmt.Sprintf("| %s | %s | %s | %s | %s |\n", from.rusd, from.etcd, from.machine, distinct(dates), distinct(commands)) +
		fmt.Sprintf(legend, PublishedRoundsMin, 100*SpreadMax) + tables.String(), noisy, nil
}

func (row PublishedRow) render(w *Workload) (line string, noisy bool, err error) {
	if w == nil {
		return "", false, fmt.Errorf("%s was not measured", row.Workload)
	}
	if len(w.Failed) > 0 {
		return "", false, fmt.Errorf("%s failed", row.Workload)
	}
	etcd, rusd, metric := w.Values("etcd", row.Metric), w.Values("rusd", row.Metric), MetricOf(row.Metric)
	if rounds := min(len(etcd), len(rusd)); rounds < PublishedRoundsMin {
		return "", false, fmt.Errorf("%s has %d rounds of %s, but needs %d", row.Workload, rounds, row.Metric, PublishedRoundsMin)
	}
	etcdSpread, etcdOK := NoiseFloor(etcd)
	rusdSpread, rusdOK := NoiseFloor(rusd)
	if !etcdOK || !rusdOK {
		return "", false, fmt.Errorf("%s has a round in which %s is not positive", row.Workload, row.Metric)
	}
	ratio := Median(rusd) / Median(etcd)
	better, loss := "lower", ratio > 1
	if metric.Higher {
		better, loss = "higher", ratio < 1
	}
	var notes []string
	if loss {
		notes = append(notes, "**loss**")
	}
	if noisy = etcdSpread > SpreadMax; noisy {
		notes = append(notes, "**noisy**")
	}
	workload := "`" + w.ID + "`"
	if pods := Median(w.Values("rusd", "pods")); pods > 0 {
		workload += ", " + Count(int(pods)) + " pods"
	}
	return fmt.Sprintf("| %s (%s) | %s | %s | %s | %s | %.0f %% | %.0f %% | %s | %s |\n", row.Title, metric.Unit, better, Format(Median(etcd)),
		Format(Median(rusd)), Format(ratio), 100*etcdSpread, 100*rusdSpread, workload, strings.Join(notes, ", ")), noisy, nil
}

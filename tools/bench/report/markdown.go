package report

import (
	"fmt"
	"slices"
	"strings"
)

const pageHead = `# Benchmarks

rusd and etcd ran alternately on one machine, with the same flags and fresh data directories on a real disk.
[performance.md](performance.md#how-to-measure) explains how to run the benchmarks. This page is generated; do not edit it.
[benchmarks.json](benchmarks.json) has the raw results, including metrics not shown here.

| rusd | etcd | machine | date | command |
|---|---|---|---|---|
`

const legend = `
![Improvement factor over etcd](benchmarks.svg)

- **Ratio** is rusd's value divided by etcd's in the same round: the median across rounds, with the min-max range if there
  was more than one. If a target names another reference, the ratio is relative to that: "baseline" is the same workload without
  TLS or authentication, "idle" is an otherwise idle server, and "logical size" is the total size of keys and values.
- A **bold** target was missed. The number after it refers to [the reason](#why-targets-are-missed).
- **CPU** is the CPU time of all members per 1,000 operations. The load generator shares its cores with the members.
- **Concurrent put** latency comes from a probe that sends puts during the workload.
- **Write outage** is the longest interval between acknowledged puts.

`

// page is the Markdown page under construction.
type page struct {
	strings.Builder
	explained   map[string]string // docs/benchmarks-missed.json
	reasons     []string          // reasons in use; the page refers to them by number
	unexplained []string
}

// Markdown renders the page, and returns the missed targets that have no explanation.
func Markdown(r *Results, reasons map[string]string) (text string, unexplained []string) {
	p := &page{explained: reasons}
	p.WriteString(pageHead)
	p.origin(r.ordered())
	p.WriteString(legend)
	p.countTargets(r)
	p.disturbed(r.ordered())
	p.WriteString("\n| workload | metric | etcd | rusd | ratio | target |\n|---|---|---:|---:|---:|---|\n")
	for _, w := range r.ordered() {
		p.workload(w)
	}
	p.WriteString("\n## Why targets are missed\n\n")
	for i, reason := range p.reasons {
		fmt.Fprintf(p, "%d. %s\n", i+1, reason)
	}
	return p.String(), p.unexplained
}

func (r *Results) ordered() []*Workload {
	var all []*Workload
	for _, w := range r.Workloads {
		all = append(all, w)
	}
	slices.SortFunc(all, func(a, b *Workload) int {
		if a.Order != b.Order {
			return a.Order - b.Order
		}
		return strings.Compare(a.ID, b.ID)
	})
	return all
}

// origin writes the versions and the machine, which all workloads share, and the dates and commands of the runs.
func (p *page) origin(all []*Workload) {
	var dates, commands []string
	for _, w := range all {
		dates, commands = append(dates, w.Date), append(commands, "`"+w.Command+"`")
	}
	slices.Sort(dates)
	slices.Sort(commands)
	dates, commands = slices.Compact(dates), slices.Compact(commands)
	if len(all) > 0 {
		from := all[0].origin()
		fmt.Fprintf(p, "| %s | %s | %s | %s | %s |\n", from.rusd, from.etcd, from.machine, strings.Join(dates, ", "), strings.Join(commands, ", "))
	}
}

func (p *page) countTargets(r *Results) {
	met, missed := 0, 0
	for _, target := range Targets {
		switch j := target.Judge(r.Workloads[target.Workload]); {
		case j.Met:
			met++
		case j.Known:
			missed++
		}
	}
	fmt.Fprintf(p, "Of %d targets, %d are met, %d missed and %d not measured.\n", len(Targets), met, missed, len(Targets)-met-missed)
}

// disturbed lists the workloads that ran on a noisy machine.
func (p *page) disturbed(all []*Workload) {
	var ids []string
	most := 0.0
	for _, w := range all {
		if w.Disturbed > DisturbedMax {
			ids, most = append(ids, "`"+w.ID+"`"), max(most, w.Disturbed)
		}
	}
	if len(ids) > 0 {
		fmt.Fprintf(p, "Just before a round, other processes used up to %.0f %% of the CPUs: %s.\n", 100*most, strings.Join(ids, ", "))
	}
}

// workload writes a row for each metric that has a target, or one for the first metric if none has.
func (p *page) workload(w *Workload) {
	rows := Rows(w)
	judged := slices.DeleteFunc(slices.Clone(rows), func(row Row) bool { return row.Target == "" })
	if len(judged) == 0 {
		judged = rows[:min(1, len(rows))]
	}
	name := describe(w) + " "
	for _, row := range judged {
		ratio, limits := row.Ratio, ""
		for _, target := range Targets {
			if target.Workload != w.ID || target.Metric != row.Metric.ID {
				continue
			}
			j, limit := target.Judge(w), target.Limit()
			if j.Known && !j.Met {
				limit = fmt.Sprintf("**%s** (%d)", limit, p.reason(target))
			}
			limits += limit + " "
			if target.Kind != Own && target.Kind != OverSync {
				ratio = j.Measured
			}
		}
		row.Metric.Title = shorten(row.Metric.Title)
		fmt.Fprintf(p, "| %s| %s | %s | %s | %s | %s|\n", name, row.title(), row.Etcd, row.Rusd, ratio, limits)
		name = ""
	}
}

// reason returns the number of the reason why a target is missed.
func (p *page) reason(missed Target) int {
	key := missed.Workload + " " + missed.Metric
	reason := p.explained[key]
	if reason == "" {
		reason = "Cause not yet known."
		p.unexplained = append(p.unexplained, key)
	}
	if !slices.Contains(p.reasons, reason) {
		p.reasons = append(p.reasons, reason)
	}
	return 1 + slices.Index(p.reasons, reason)
}

// describe returns the title and the id of a workload, and any failures.
func describe(w *Workload) string {
	text := fmt.Sprintf("%s (`%s`)", w.Title, w.ID)
	for _, server := range []string{"etcd", "rusd"} {
		if why := w.Failed[server]; why != "" {
			text += fmt.Sprintf("; %s failed: %s", server, firstLine(why))
		}
	}
	return text
}

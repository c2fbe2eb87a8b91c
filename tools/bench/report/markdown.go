package report

import (
	"fmt"
	"slices"
	"strings"
)

const pageHead = `# Benchmarks

rusd and etcd ran in turns on one machine, with the same flags, and each time with fresh directories on a real disk.
[performance.md](performance.md#how-to-measure) says how to measure. The command writes this page; don't edit it.
[benchmarks.json](benchmarks.json) has all other measured values.

| rusd | etcd | machine | date | command |
|---|---|---|---|---|
`

const legend = `
![how much better than etcd](benchmarks.svg)

- **Ratio** is rusd's value divided by etcd's in the same round: the median over the rounds, and the lowest and the highest,
  unless there was only one. Where a budget names something else, the ratio is to that: "plain" is without TLS or users,
  "before" is while nothing else runs.
- A **bold** budget is missed. The number behind it is that of [the reason](#why-budgets-are-missed).
- CPU is that of all members for 1,000 operations. The load runs on the same cores as the members.

`

// page is what has been written so far.
type page struct {
	strings.Builder
	explained   map[string]string // docs/benchmarks-missed.json
	reasons     []string          // those that were needed; the page names them by their number
	unexplained []string
}

// Markdown makes the page, and returns the missed budgets that have no explanation.
func Markdown(r *Results, reasons map[string]string) (text string, unexplained []string) {
	p := &page{explained: reasons}
	p.WriteString(pageHead)
	p.origin(r.ordered())
	p.WriteString(legend)
	p.countBudgets(r)
	p.disturbed(r.ordered())
	p.WriteString("\n| workload | what | etcd | rusd | ratio | budget |\n|---|---|---:|---:|---:|---|\n")
	for _, w := range r.ordered() {
		p.workload(w)
	}
	p.WriteString("\n## Why budgets are missed\n\n")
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

// origin writes what was measured where, which is the same for all workloads, and when and by which commands.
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

func (p *page) countBudgets(r *Results) {
	met, missed := 0, 0
	for _, budget := range Budgets {
		switch j := budget.Judge(r.Workloads[budget.Workload]); {
		case j.Met:
			met++
		case j.Known:
			missed++
		}
	}
	fmt.Fprintf(p, "Of %d budgets %d are met, %d missed, and %d not measured.\n", len(Budgets), met, missed, len(Budgets)-met-missed)
}

// disturbed says which workloads ran on a machine that wasn't quiet.
func (p *page) disturbed(all []*Workload) {
	var ids []string
	most := 0.0
	for _, w := range all {
		if w.Disturbed > DisturbedMax {
			ids, most = append(ids, "`"+w.ID+"`"), max(most, w.Disturbed)
		}
	}
	if len(ids) > 0 {
		fmt.Fprintf(p, "Just before a round, other programs used up to %.0f %% of the CPUs: %s.\n", 100*most, strings.Join(ids, ", "))
	}
}

// workload writes a row for each metric that has a budget, or one for the first metric if none has.
func (p *page) workload(w *Workload) {
	rows := Rows(w)
	judged := slices.DeleteFunc(slices.Clone(rows), func(row Row) bool { return row.Budget == "" })
	if len(judged) == 0 {
		judged = rows[:min(1, len(rows))]
	}
	name := describe(w) + " "
	for _, row := range judged {
		ratio, limits := row.Ratio, ""
		for _, budget := range Budgets {
			if budget.Workload != w.ID || budget.Metric != row.Metric.ID {
				continue
			}
			j, limit := budget.Judge(w), budget.Limit()
			if j.Known && !j.Met {
				limit = fmt.Sprintf("**%s** (%d)", limit, p.reason(budget))
			}
			limits += limit + " "
			if budget.Kind != Own && budget.Kind != OverSync {
				ratio = j.Measured
			}
		}
		row.Metric.Title = shorten(row.Metric.Title)
		fmt.Fprintf(p, "| %s| %s | %s | %s | %s | %s|\n", name, row.title(), row.Etcd, row.Rusd, ratio, limits)
		name = ""
	}
}

// reason returns the number of the reason why a budget is missed.
func (p *page) reason(missed Budget) int {
	key := missed.Workload + " " + missed.Metric
	reason := p.explained[key]
	if reason == "" {
		reason = "No reason is known yet."
		p.unexplained = append(p.unexplained, key)
	}
	if !slices.Contains(p.reasons, reason) {
		p.reasons = append(p.reasons, reason)
	}
	return 1 + slices.Index(p.reasons, reason)
}

// describe returns the title and the id of a workload, and what went wrong with it.
func describe(w *Workload) string {
	text := fmt.Sprintf("%s (`%s`)", w.Title, w.ID)
	for _, server := range []string{"etcd", "rusd"} {
		if why := w.Failed[server]; why != "" {
			text += fmt.Sprintf("; %s failed: %s", server, firstLine(why))
		}
	}
	return text
}

package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const summaryFormat = `![The table below as costs relative to etcd; shorter bars are better](docs/` + chartFile + `)

Measured beside etcd %s on one machine (%s), which also ran the load generator.
%s
%sEach ratio is the median of %s rounds. Lower is better, except for throughput and rates.

| measure | load | rusd / etcd (range of the rounds) |
|---|---|---|
%s
%s
`

// summarize renders the headline rows and the worst of all ratios, as the README's text and as a chart.
func summarize(shown []comparison, all tally, aboutCargo string) (summary, chart string) {
	if lost := all.lostRatios(); len(lost) > 0 {
		worst := slices.MaxFunc(lost, func(a, b comparison) int { return cmp.Compare(a.factor(), b.factor()) })
		if !slices.Contains(shown, worst) {
			// A reader of the README does not know the names of the workloads.
			if measure, isUnpublished := strings.CutSuffix(worst.title, ", "+worst.workload.ID); isUnpublished {
				worst.title = fmt.Sprintf("%s (%s)", worst.workload.Title, measure)
			}
			shown = append(shown, worst)
		}
	}
	if len(shown) == 0 {
		return "No figures are published for this version.\n", ""
	}
	var rows strings.Builder
	var rounds []int
	for _, c := range shown {
		fmt.Fprintf(&rows, "| %s | %s | %s |\n", c.title, c.workload.load(), c.result())
		rounds = append(rounds, len(c.workload.Values("rusd", c.metric.ID)))
	}
	w := shown[0].workload
	return fmt.Sprintf(summaryFormat, w.Etcd, w.Machine.Place(), w.Build.sentence(), aboutCargo,
		span(fmt.Sprint(slices.Min(rounds)), fmt.Sprint(slices.Max(rounds))), rows.String(), all.sentences()), drawChart(shown)
}

// factor is how far the ratio is from 1, in either direction.
func (c comparison) factor() float64 { return max(c.ratio.Median, 1/c.ratio.Median) }

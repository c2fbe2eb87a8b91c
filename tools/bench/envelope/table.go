package main

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"rusd/tools/bench/report"
)

// markers enclose a generated part of the page.
type markers struct{ begin, end string }

var (
	gridMarkers     = markers{"<!-- envelope: begin -->\n", "<!-- envelope: end -->"}
	failoverMarkers = markers{"<!-- failovers: begin -->\n", "<!-- failovers: end -->"}
)

// table returns the results in Markdown: a row for each cell, and a list of every failure in any round.
func table(outcomes []outcome) string {
	var rows, notes strings.Builder
	rows.WriteString("| cell | conditions | elections | write ms |\n|---|---|---|---:|\n")
	passed := 0
	for _, o := range outcomes {
		var etcd, rusd []*result
		note := func(format string, args ...any) {
			fmt.Fprintf(&notes, "- `%s`%s\n", o.cell.name, fmt.Sprintf(format, args...))
		}
		if v, reason := judge(o.rounds); v == pass {
			passed++
		} else {
			note(": **FAIL**: %s", reason)
		}
		for i, r := range o.rounds {
			etcd, rusd = append(etcd, r.etcd), append(rusd, r.rusd)
			for _, deficit := range r.deficits() {
				note(", round %d, rusd: %s", i+1, deficit)
			}
			for _, violation := range r.etcd.violations[:min(1, len(r.etcd.violations))] {
				note(", round %d, etcd: %s", i+1, violation)
			}
		}
		var elections, writes []string
		for i, results := range [][]*result{etcd, rusd} {
			failed, counts, writeMs := columns(results, len(o.cell.phases()))
			if failed != "none" {
				note(": %s failed %s.", []string{"etcd", "rusd"}[i], failed)
			}
			elections, writes = append(elections, counts), append(writes, writeMs)
		}
		both := func(figures []string) string { return strings.Join(slices.Compact(figures), " / ") }
		fmt.Fprintf(&rows, "| %s | %s | %s | %s |\n", o.cell.name, o.cell.conditions(), both(elections), both(writes))
	}
	more, fewer, _ := electionBias(outcomes)
	fmt.Fprintf(&rows, "\n%d of %d cells pass. In the first rounds, rusd needed more elections than etcd in %d, and fewer in %d.\n", passed, len(outcomes), more, fewer)
	if notes.Len() > 0 {
		rows.WriteString("\n" + notes.String())
	}
	return rows.String()
}

// columns returns the failed phases and the elections of each round, and the median write latency of all rounds.
func columns(results []*result, phaseCount int) (phases, elections, write string) {
	var failed, counts []string
	var writeMs []float64
	anyFailed := false
	for _, r := range results {
		names := []string{"none"}
		if len(r.failed) > 0 {
			names, anyFailed = nil, true
		}
		for _, f := range r.failed {
			names = append(names, f.phase)
		}
		if len(r.passed)+len(r.failed) < phaseCount {
			names = append(names, "rest skipped")
		}
		failed = append(failed, strings.Join(names, ", "))
		count := fmt.Sprintf("%d+%d+%d", r.elections.founding, r.elections.failover, r.elections.unprovoked)
		if r.elections.total() == 0 {
			count = "-" // no member reported a term
		}
		counts = append(counts, count)
		writeMs = append(writeMs, r.writeMs...)
	}
	if !anyFailed {
		failed = failed[:1]
	}
	return strings.Join(failed, "; "), strings.Join(counts, "; "), median("%.0f", writeMs)
}

func median(format string, values []float64) string {
	if len(values) == 0 {
		return "-"
	}
	return fmt.Sprintf(format, report.Median(values))
}

// splitPage returns the text of the page up to the begin marker, and from the end marker on.
func (m markers) splitPage(path string) (head, tail string, err error) {
	page, err := os.ReadFile(path)
	if err != nil {
		return "", "", err
	}
	head, rest, _ := strings.Cut(string(page), m.begin)
	_, tail, found := strings.Cut(rest, m.end)
	if !found {
		return "", "", fmt.Errorf("%s lacks the lines %q and %q", path, strings.TrimSpace(m.begin), m.end)
	}
	return head + m.begin, m.end + tail, nil
}

// updatePage replaces the text between the markers.
func (m markers) updatePage(path, text string) error {
	head, tail, err := m.splitPage(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(head+text+tail), 0o644)
}

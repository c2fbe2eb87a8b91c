package report

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// DisturbedMax is the share of the CPUs that other processes may use before the report mentions it.
const DisturbedMax = 0.1

// Row is one metric of a workload, as tables show it.
type Row struct {
	Metric         Metric
	Etcd, Rusd     string   // medians of the rounds, or "-"
	Ratio          string   // "1.52x (1.49-1.60)"
	Before, Change string   // the median of an earlier build of rusd, and rusd's ratio to it
	Targets        []string // ">= 1.5x met"
	Missed         bool     // any of them
}

// Rows returns the metrics that any server has reported for a workload.
func Rows(w *Workload) []Row {
	var rows []Row
	for _, m := range Metrics {
		etcd, rusd := w.Values("etcd", m.ID), w.Values("rusd", m.ID)
		if len(etcd) == 0 && len(rusd) == 0 {
			continue
		}
		if Median(etcd) == 0 && Median(rusd) == 0 && (m.ID == "errors" || m.ID == "written_b") {
			continue // there is nothing to report
		}
		row := Row{Metric: m, Etcd: median(etcd), Rusd: median(rusd), Ratio: "-"}
		if ratio, ok := Ratios(etcd, rusd); ok {
			row.Ratio = ratio.String()
		}
		before := w.Values("before", m.ID)
		row.Before, row.Change = median(before), "-"
		if ratio, ok := Ratios(before, rusd); ok {
			row.Change = ratio.String()
		}
		for _, j := range w.Judge(m.ID) {
			text := j.Target.Limit() + " " + j.Verdict()
			if baselines[j.Target.Kind].server == "rusd" {
				text += " with " + j.Measured // no other column has this ratio
			}
			row.Targets, row.Missed = append(row.Targets, text), row.Missed || !j.Met
		}
		rows = append(rows, row)
	}
	return rows
}

func median(values []float64) string {
	if len(values) == 0 {
		return "-"
	}
	return Format(Median(values))
}

// String returns the median and, with several rounds, the spread.
func (r Ratio) String() string {
	if r.Low == r.High {
		return ratio(r.Median)
	}
	return fmt.Sprintf("%s (%s-%s)", ratio(r.Median), Format(r.Low), Format(r.High))
}

func ratio(v float64) string { return Format(v) + "x" }

// PrintTable prints a workload on a terminal, with its targets and the known reasons why some are missed.
func PrintTable(out io.Writer, w *Workload, reasons map[string]string) {
	fmt.Fprintf(out, "\n%s  [%s]\n", w.Title, w.ID)
	if w.Disturbed > DisturbedMax {
		fmt.Fprintf(out, "  other processes used up to %.0f %% of the CPUs before its rounds\n", 100*w.Disturbed)
	}
	for server, why := range w.Failed {
		fmt.Fprintf(out, "  %s: %s\n", server, firstLine(why))
	}
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	line := func(title, etcd, before, rusd, change string, rest ...string) {
		cells := []string{title, etcd, rusd}
		if len(w.Samples["before"]) > 0 {
			cells = []string{title, etcd, before, rusd, change}
		}
		fmt.Fprintln(t, strings.Join(append(cells, rest...), "\t")+"\t")
	}
	line("", "etcd", "before", "rusd", "rusd / before (range)", "rusd / etcd (range)", "target")
	rows := Rows(w)
	for _, row := range rows {
		line(row.title(), row.Etcd, row.Before, row.Rusd, row.Change, row.Ratio, strings.Join(row.Targets, ", "))
	}
	t.Flush()
	for _, row := range rows {
		if reason := reasons[w.ID+" "+row.Metric.ID]; row.Missed && reason != "" {
			fmt.Fprintf(out, "  missed %s: %s\n", row.Metric.Title, reason)
		}
	}
}

// PrintGrowth compares the times of the workloads that also ran with a tenth of the data, and fails if one grew too much.
func PrintGrowth(out io.Writer, measured []*Workload) (err error) {
	var lines string
	verdict := "met"
	for _, w := range measured {
		if j := (Target{w.ID, "time_s", false, growthMax, RatioToTenth}).Judge(w); j.Known {
			lines += fmt.Sprintf("  %-15s %6s s for %s pods, %6s s for %s: %s %s\n", w.ID, median(w.Values(Tenth, "time_s")), median(w.Values(Tenth, "pods")),
				median(w.Values("rusd", "time_s")), median(w.Values("rusd", "pods")), j.Measured, j.Verdict())
			if !j.Met {
				verdict = j.Verdict()
				err = errors.Join(err, fmt.Errorf("%s takes %s as long with ten times the data", w.ID, j.Measured))
			}
		}
	}
	if lines != "" {
		fmt.Fprintf(out, "\nTen times the data costs rusd at most %d times the time: %s\n%s", growthMax, verdict, lines)
	}
	return err
}

func (r Row) title() string {
	if r.Metric.Unit == "" {
		return r.Metric.Title
	}
	return r.Metric.Title + ", " + r.Metric.Unit
}

// Brief returns the most important numbers of a sample in one line, to show the progress.
func (s Sample) Brief() string {
	var parts []string
	for _, m := range Metrics {
		if v, ok := s[m.ID]; ok && len(parts) < 6 {
			parts = append(parts, fmt.Sprintf("%s %s", strings.TrimSuffix(m.ID, "_"+strings.TrimPrefix(m.Unit, "/")), Format(v)))
		}
	}
	return strings.Join(parts, "  ")
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

package report

import (
	"fmt"
	"slices"
	"strings"
)

// These are the kinds of build. Cargo is also the name of the server that is such a build beside the packaged binary.
const (
	Packaged               = "packaged"
	PackagedWithoutProfile = "packaged-no-pgo"
	Cargo                  = "cargo"
)

var buildNames = map[string]string{
	Packaged:               "the packaged binary, with profile-guided optimization",
	PackagedWithoutProfile: "the packaged binary, built without profile-guided optimization",
	Cargo:                  "a `cargo` release build, without profile-guided optimization",
}

// Build says how the measured rusd was compiled.
type Build struct {
	Kind   string `json:"kind"`
	Target string `json:"target"`
}

// NewBuild checks the stated kind against the line "Build:" of `rusd --version`. That line does not tell whether a profile was used.
func NewBuild(kind, reported string) (Build, error) {
	target, isOptimized := strings.CutSuffix(reported, ", optimized")
	switch {
	case buildNames[kind] == "":
		return Build{}, fmt.Errorf("the kind of build must be %s, %s or %s (BUILD= or -build), not %q", Packaged, PackagedWithoutProfile, Cargo, kind)
	case !isOptimized:
		return Build{}, fmt.Errorf("only an optimized rusd is published, but this one reports the build %q", reported)
	case kind != Cargo && !strings.HasSuffix(target, "-musl"):
		return Build{}, fmt.Errorf("a packaged binary is built for musl, but this one for %s", target)
	}
	return Build{kind, target}, nil
}

func (b Build) sentence() string {
	if b.Kind == "" {
		return "The kind of build was not recorded."
	}
	return fmt.Sprintf("rusd is %s (`%s`).", buildNames[b.Kind], b.Target)
}

const cargoFormat = `
## A cargo build

A ` + "`cargo`" + ` release build of the same commit ran in the same rounds, without profile-guided optimization.

| measure | packaged | cargo | cargo / packaged | cargo / etcd |
|---|---:|---:|---|---|
%s`

// cargoSection compares a cargo build with the packaged binary. It returns a section for the page and a sentence for the README.
func cargoSection(r *Results, build Build) (section, sentence string) {
	if build.Kind == "" || build.Kind == Cargo {
		return "", ""
	}
	var rows strings.Builder
	var cpuRatios []float64
	for _, row := range publishedRows {
		w := r.Workloads[row.workload]
		if w == nil {
			continue
		}
		packaged, cargo := w.Values("rusd", row.metric), w.Values(Cargo, row.metric)
		ratio, ok := Ratios(packaged, cargo)
		if !ok {
			continue
		}
		toEtcd := ratioText(w.Values("etcd", row.metric), cargo)
		fmt.Fprintf(&rows, "| %s (%s) | %s | %s | %s | %s |\n", row.title, MetricOf(row.metric).Unit, median(packaged), median(cargo), ratio, toEtcd)
		if row.metric == "cpu_ms" {
			cpuRatios = append(cpuRatios, ratio.Median)
		}
	}
	if len(cpuRatios) == 0 {
		return "\nNo `cargo` build was measured beside the packaged binary.\n", ""
	}
	factors := span(Format(slices.Min(cpuRatios)), Format(slices.Max(cpuRatios)))
	return fmt.Sprintf(cargoFormat, rows.String()), fmt.Sprintf("A `cargo` build needs %s times its CPU for small requests.\n", factors)
}

// span returns "LOW to HIGH", or one of them if they are equal.
func span(low, high string) string { return strings.Join(slices.Compact([]string{low, high}), " to ") }

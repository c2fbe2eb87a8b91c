// Package report turns measured rounds into comparable numbers, and writes these as tables, JSON and Markdown.
package report

import (
	"math"
	"slices"
)

// Percentile returns the nearest-rank percentile of sorted values: the smallest value that is not exceeded by p % of all. It returns 0
// without values.
func Percentile(sorted []float64, p float64) float64 {
	if len(sorted) == 0 {
		return 0
	}
	rank := int(math.Ceil(p / 100 * float64(len(sorted))))
	return sorted[min(max(rank, 1), len(sorted))-1]
}

// Median returns the middle value, or the mean of the two values in the middle.
func Median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	middle := len(sorted) / 2
	if len(sorted)%2 == 1 {
		return sorted[middle]
	}
	return (sorted[middle-1] + sorted[middle]) / 2
}

// Ratio is rusd's value divided by etcd's, over the rounds.
type Ratio struct {
	Median, Low, High float64
}

// Ratios divides the values of the same round.
func Ratios(etcd, rusd []float64) (Ratio, bool) {
	var all []float64
	for i := range min(len(etcd), len(rusd)) {
		if etcd[i] > 0 {
			all = append(all, rusd[i]/etcd[i])
		}
	}
	if len(all) == 0 {
		return Ratio{}, false
	}
	return Ratio{Median(all), slices.Min(all), slices.Max(all)}, true
}

package report

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

const (
	resultsFile = "benchmarks.json"
	pageFile    = "benchmarks.md"
	plotFile    = "benchmarks.svg"
	// ReasonsFile is written by hand.
	ReasonsFile = "benchmarks-missed.json"
)

// Fits returns an error if DIR/benchmarks.json holds results from a different build or machine than stamp.
func Fits(dir string, stamp *Workload) error {
	results, err := Load(filepath.Join(dir, resultsFile))
	if err != nil {
		return err
	}
	return results.fits(stamp)
}

// Render merges new workloads into DIR/benchmarks.json, and renders the page and the plot from all results. It returns the missed targets
// that DIR/benchmarks-missed.json doesn't explain.
func Render(dir string, now []*Workload) (unexplained []string, err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, resultsFile)
	results, err := Load(path)
	if err != nil {
		return nil, err
	}
	reasons, err := loadReasons(filepath.Join(dir, ReasonsFile))
	if err != nil {
		return nil, err
	}
	results.Merge(now)
	for _, w := range results.Workloads {
		if err := results.fits(w); err != nil {
			return nil, err
		}
	}
	if err := results.Save(path); err != nil {
		return nil, err
	}
	page, unexplained := Markdown(results, reasons)
	if err := os.WriteFile(filepath.Join(dir, pageFile), []byte(page), 0o644); err != nil {
		return nil, err
	}
	return unexplained, os.WriteFile(filepath.Join(dir, plotFile), []byte(Plot(results)), 0o644)
}

// loadReasons reads why targets are missed: "put-64 cpu_ms" -> a sentence. The file is written by hand.
func loadReasons(path string) (map[string]string, error) {
	reasons := map[string]string{}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return reasons, nil
	}
	if err != nil {
		return nil, err
	}
	return reasons, json.Unmarshal(text, &reasons)
}

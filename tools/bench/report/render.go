package report

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

const (
	resultsFile = "benchmarks.json"
	pageFile    = "benchmarks.md"
)

// Fits returns an error if DIR/benchmarks.json holds results from a different build or machine than stamp.
func Fits(dir string, stamp *Workload) error {
	results, err := Load(filepath.Join(dir, resultsFile))
	if err != nil {
		return err
	}
	return results.fits(stamp)
}

// Render merges new workloads into DIR/benchmarks.json, renders the page from all results, and returns its noisy rows. If a row is missing
// or has failed, it writes nothing.
func Render(dir string, now []*Workload) (noisy []PublishedRow, err error) {
	path := filepath.Join(dir, resultsFile)
	results, err := Load(path)
	if err != nil {
		return nil, err
	}
	results.Merge(now)
	for _, w := range results.Workloads {
		if err := results.fits(w); err != nil {
			return nil, err
		}
	}
	page, noisy, err := Markdown(results)
	if err != nil {
		return nil, fmt.Errorf("nothing is published: %w", err)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	if err := results.Save(path); err != nil {
		return nil, err
	}
	return noisy, os.WriteFile(filepath.Join(dir, pageFile), []byte(page), 0o644)
}

// LoadReasons reads why targets are missed: "put-64 cpu_ms" -> a sentence. The file is written by hand.
func LoadReasons(path string) (map[string]string, error) {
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

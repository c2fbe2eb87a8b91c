package report

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
)

// Workload holds the rounds of one workload, and how they were measured.
type Workload struct {
	ID      string `json:"id"`
	Title   string `json:"title"`
	Note    string `json:"note,omitempty"`
	Members int    `json:"members"`

	Date    string  `json:"date"`
	Command string  `json:"command"`
	Machine Machine `json:"machine"`
	Rusd    string  `json:"rusd"` // version and commit
	Before  string  `json:"before,omitempty"`
	Build   Build   `json:"build,omitzero"`
	Etcd    string  `json:"etcd"`

	// Disturbed is the highest share of the CPUs that other processes used just before a round.
	Disturbed float64 `json:"disturbed"`

	Samples map[string][]Sample `json:"samples"`          // by server
	Failed  map[string]string   `json:"failed,omitempty"` // by server: why a round has no sample
}

// Values returns the values of one metric over all rounds of a server.
func (w *Workload) Values(server, metric string) []float64 {
	var all []float64
	for _, sample := range w.Samples[server] {
		if v, ok := sample[metric]; ok {
			all = append(all, v)
		}
	}
	return all
}

// origin identifies the builds and the machine. Only results of one origin are comparable, so a report holds only one.
type origin struct{ rusd, etcd, machine string }

func (w *Workload) origin() origin { return origin{w.version(), w.Etcd, w.Machine.Place()} }

// version returns the version of rusd, and its kind of build if that was recorded.
func (w *Workload) version() string {
	if w.Build.Kind == "" {
		return w.Rusd
	}
	return w.Rusd + ", " + w.Build.Kind
}

// Results are all workloads that were measured with one build on one machine, each from its last run.
type Results struct {
	Workloads map[string]*Workload `json:"workloads"`
}

// Load reads docs/benchmarks.json. A missing file counts as empty.
func Load(path string) (*Results, error) {
	r := &Results{Workloads: map[string]*Workload{}}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, r); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

// fits returns an error if any result is from a different build or machine than w.
func (r *Results) fits(w *Workload) error {
	for _, other := range r.Workloads {
		if was, is := other.origin(), w.origin(); was != is {
			return fmt.Errorf("results for rusd %s and etcd %s on %s cannot be merged with those for rusd %s and etcd %s on %s; "+
				"`make bench MODE=publish` reruns everything", is.rusd, is.etcd, is.machine, was.rusd, was.etcd, was.machine)
		}
	}
	return nil
}

// RoundsMin returns how many rounds these workloads need to be published. One is enough for those that hold a load for minutes,
// and for a store that is filled once for all rounds.
func RoundsMin(ids ...string) int {
	for _, id := range ids {
		if id != "node-leases" && id != "idle-control-plane" && id != "fill" {
			return PublishedRoundsMin
		}
	}
	return 1
}

// Merge adds the new workloads, and drops results from another build or machine. A workload that failed or has too few rounds
// keeps its previous results.
func (r *Results) Merge(now []*Workload) {
	for _, w := range now {
		if len(w.Failed) == 0 && len(w.Samples["rusd"]) >= RoundsMin(w.ID) {
			maps.DeleteFunc(r.Workloads, func(_ string, old *Workload) bool { return old.origin() != w.origin() })
			r.Workloads[w.ID] = w
		}
	}
}

// Save writes the file with one line per value, so that diffs are readable.
func (r *Results) Save(path string) error {
	text, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o644)
}

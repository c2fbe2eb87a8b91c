// Command gorules generates golden files: how Go parses sample inputs to etcd (flags, URLs, files,
// certificates).
//
//	cd tools/gorules && go run . [FORMAT...]
//
// etcd accepts what Go's standard library accepts, so these results are the reference for rusd's
// parsers. They are checked in under tests/rules, one file per format, so the tests do not need Go.
// With -verify it judges certificate chains for the fuzzer instead: see verdicts.go.
// Each format has its own source file here, which registers itself in formats.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// An answer is Go's result for one sample: a value or an error.
type answer struct {
	Sample string `json:"sample"`
	Value  any    `json:"value,omitempty"`
	Error  string `json:"error,omitempty"`
}

// formats has a function for each format that gives all of its answers, in an order that never changes.
var formats = map[string]func() []answer{}

func main() {
	names := os.Args[1:]
	if slices.Equal(names, []string{"-verify"}) {
		serveVerdicts()
		return
	}
	if len(names) == 0 {
		for name := range formats {
			names = append(names, name)
		}
		slices.Sort(names)
	}
	for _, name := range names {
		ask, known := formats[name]
		if !known {
			fmt.Fprintf(os.Stderr, "gorules: no such format: %s\n", name)
			os.Exit(1)
		}
		if err := write(name, ask()); err != nil {
			fmt.Fprintf(os.Stderr, "gorules: %s: %v\n", name, err)
			os.Exit(1)
		}
	}
}

// write puts each answer on its own line, to keep diffs small.
func write(name string, answers []answer) error {
	text := []byte("[\n")
	for i, each := range answers {
		line, err := json.Marshal(each)
		if err != nil {
			return err
		}
		text = append(text, line...)
		if i < len(answers)-1 {
			text = append(text, ',')
		}
		text = append(text, '\n')
	}
	return os.WriteFile(filepath.Join("..", "..", "tests", "rules", name+".json"), append(text, "]\n"...), 0o644)
}

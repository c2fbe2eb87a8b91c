package main

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"rusd/tools/bench/report"
)

const auditCostSecs = 10

// auditing measures what it costs to record every write in the audit log.
func auditing() Scenario {
	return Scenario{ID: "audit", RusdOnly: true, Workloads: []Workload{{
		ID: "audit-put-64", Title: "audit log of all writes: put 256 B, 64 clients" + atRate(3000, 64),
		Note: "Two members run at the same time; the baseline has no audit log.", Run: auditCost,
	}}}
}

func auditCost(r *Round) (report.Sample, error) {
	dir, err := os.MkdirTemp(r.env.Dir, "audit")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	defer r.cleanUp()
	path := filepath.Join(dir, "audit.log")
	var members []*Round
	for _, flags := range [][]string{{"--rusd-audit-log=" + path, "--rusd-audit-writes=*"}, nil} {
		member, err := r.beside(r.server, 1, flags...)
		if err != nil {
			return nil, err
		}
		if err := member.start(); err != nil {
			return nil, err
		}
		members = append(members, member)
	}
	var samples [2]report.Sample
	if _, err := together(members, func(member *Round) (err error) {
		samples[member.position], err = puts(64, 0, 3000).cost(member, auditCostSecs, 300*time.Millisecond)
		return err
	}); err != nil {
		return nil, err
	}
	// A log that records nothing would be cheap.
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		return nil, fmt.Errorf("%s has no records", path)
	}
	samples[0]["plain_cpu_ms"] = samples[1]["cpu_ms"]
	return samples[0], nil
}

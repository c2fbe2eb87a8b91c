package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime/debug"
	"syscall"
	"time"

	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

// converting measures `rusd to-etcd` on the store of the scenario `million`.
func converting() Scenario {
	return Scenario{ID: "convert", Long: true, RusdOnly: true, Members: 1, Flags: []string{largeQuota}, Prepare: fillMillion, Workloads: []Workload{
		{ID: "to-etcd", Title: "rusd to-etcd, 1M keys of 50 + 512 B", Run: toEtcd,
			Note: "The baseline is the time of `snapshot save` from the same member, and that member's peak memory since its restart."},
	}}
}

func toEtcd(r *Round) (report.Sample, error) {
	revision, keys, err := r.state()
	if err != nil {
		return nil, err
	}
	begin := time.Now()
	err = r.writeSnapshot()
	saved := time.Since(begin)
	member, usageErr := r.cluster.Usage()
	if err := errors.Join(err, usageErr, os.Remove(r.snapshot()), r.cluster.Stop(r.ctx)); err != nil {
		return nil, err
	}
	syscall.Sync() // earlier writes must not slow this down

	// A child's peak memory starts at its parent's.
	debug.FreeOSMemory()
	if err := proc.ResetPeak(os.Getpid()); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, r.server.Bin, "to-etcd", "--version=3.7", "--data-dir", r.cluster.Members[0].Dir)
	begin = time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("to-etcd: %w: %s", err, out)
	}
	sample := report.Sample{
		"time_s": time.Since(begin).Seconds(), "plain_time_s": saved.Seconds(),
		"peak_mib": float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024, "plain_peak_mib": mib(member.PeakBytes),
	}

	etcd := r.env.Servers[0]
	if etcd.Name != "etcd" {
		return sample, nil
	}
	r.cluster.Server = etcd
	if err := r.start(); err != nil {
		return nil, err
	}
	gotRevision, gotKeys, err := r.state()
	if err == nil && (gotRevision != revision || gotKeys != keys) {
		err = fmt.Errorf("the result has %d keys at revision %d instead of %d at %d", gotKeys, gotRevision, keys, revision)
	}
	return sample, err
}

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

const snapshotTimeout = 10 * time.Minute

// saveSnapshot saves the whole store as `etcdctl snapshot save` does. The file stays for the workloads that need it.
func saveSnapshot(r *Round) (report.Sample, error) {
	return r.withProbes(r.writeSnapshot)
}

func (r *Round) writeSnapshot() error {
	ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
	defer cancel()
	file, err := os.Create(r.snapshot())
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := r.copySnapshot(ctx, file); err != nil {
		return err
	}
	return file.Sync()
}

// copySnapshot streams a snapshot, and returns its size.
func (r *Round) copySnapshot(ctx context.Context, to io.Writer) (int64, error) {
	client, err := r.Client()
	if err != nil {
		return 0, err
	}
	defer client.Close()
	blobs, err := client.Snapshot(ctx)
	if err != nil {
		return 0, err
	}
	defer blobs.Close()
	return io.Copy(to, blobs)
}

func (r *Round) snapshot() string {
	return filepath.Join(r.env.Dir, fmt.Sprintf("%s-%d.db", r.server.Name, r.turn))
}

// restore makes the data directory of a new member from the snapshot, with the tool of this server, and returns how much memory that took.
func (r *Round) restore(tool string) (*proc.Cluster, float64, error) {
	cluster, err := proc.NewCluster(r.server, r.env.Dir, 1, []string{"--quota-backend-bytes=8589934592"})
	if err != nil {
		return nil, 0, err
	}
	peak, err := r.restoreInto(cluster.Members[0], tool)
	return cluster, peak, err
}

// restoreInto makes the data directory of a single member, and returns the tool's peak memory in MiB.
func (r *Round) restoreInto(m *proc.Member, tool string, flags ...string) (float64, error) {
	ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, tool, append([]string{"snapshot", "restore", r.snapshot(), "--name", m.Name, "--data-dir", m.Dir,
		"--initial-cluster", m.Name + "=" + m.PeerURL, "--initial-advertise-peer-urls", m.PeerURL}, flags...)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("restore: %w: %s", err, out)
	}
	return float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024, nil
}

// restoreTool returns the program that restores this server's snapshots.
func (r *Round) restoreTool() string {
	if r.server.Name == "etcd" {
		return r.env.Etcdutl
	}
	return r.server.Bin
}

// restoreSnapshot measures from the beginning of the restore to the first linearizable get.
func restoreSnapshot(r *Round) (report.Sample, error) {
	begin := time.Now()
	cluster, peak, err := r.restore(r.restoreTool())
	if cluster != nil {
		defer cluster.Remove()
	}
	if err != nil {
		return nil, err
	}
	restored := time.Since(begin)
	started := &Round{ctx: r.ctx, env: r.env, server: r.server, cluster: cluster}
	if err := started.start(); err != nil {
		return nil, err
	}
	return report.Sample{"time_s": restored.Seconds() + started.boot["time_s"], "peak_mib": max(peak, started.boot["peak_mib"])}, nil
}

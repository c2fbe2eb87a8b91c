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
	client, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return r.withProbes(func() error {
		ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
		defer cancel()
		blobs, err := client.Snapshot(ctx)
		if err != nil {
			return err
		}
		defer blobs.Close()
		file, err := os.Create(r.snapshot())
		if err != nil {
			return err
		}
		defer file.Close()
		if _, err := io.Copy(file, blobs); err != nil {
			return err
		}
		return file.Sync()
	})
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
	m := cluster.Members[0]
	ctx, cancel := context.WithTimeout(r.ctx, snapshotTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, tool, "snapshot", "restore", r.snapshot(), "--name", m.Name, "--data-dir", m.Dir,
		"--initial-cluster", m.Name+"="+m.PeerURL, "--initial-advertise-peer-urls", m.PeerURL)
	if out, err := cmd.CombinedOutput(); err != nil {
		return cluster, 0, fmt.Errorf("restore: %w: %s", err, out)
	}
	return cluster, float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024, nil
}

// etcdutl is in the same directory as the etcd under test.
func (r *Round) etcdutl() string { return filepath.Join(filepath.Dir(r.env.Servers[0].Bin), "etcdutl") }

// restoreSnapshot measures from the beginning of the restore to the first linearizable get.
func restoreSnapshot(r *Round) (report.Sample, error) {
	tool := r.server.Bin
	if r.server.Name == "etcd" {
		tool = r.etcdutl()
	}
	begin := time.Now()
	cluster, peak, err := r.restore(tool)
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

// takeOver starts the server on the data directory of an etcd. For etcd that is a restart.
func takeOver(r *Round) (report.Sample, error) {
	cluster, _, err := r.restore(r.etcdutl())
	if cluster != nil {
		defer cluster.Remove()
	}
	if err != nil {
		return nil, err
	}
	started := &Round{ctx: r.ctx, env: r.env, server: r.server, cluster: cluster}
	if err := started.start(); err != nil {
		return nil, err
	}
	return started.boot, nil
}

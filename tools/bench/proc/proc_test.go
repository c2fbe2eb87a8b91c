package proc

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestFieldOf(t *testing.T) {
	status := []byte("Name:\trusd\nVmHWM:\t  2048 kB\nVmRSS:\t\n")
	if n := fieldOf(status, "VmHWM:"); n != 2048 {
		t.Error(n)
	}
	if n := fieldOf(status, "VmRSS:") + fieldOf(status, "VmSwap:"); n != 0 {
		t.Error(n)
	}
}

// ReadUsage must report the CPU time, memory and written bytes of this process.
func TestUsageOfMyself(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	before, err := ReadUsage(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	big := make([]byte, 64<<20)
	for i := range big {
		big[i] = 1
	}
	if _, err := file.Write(big[:1<<20]); err != nil {
		t.Fatal(err)
	}
	after, err := ReadUsage(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if after.PeakBytes-before.ResidentByte < 32<<20 || after.ResidentByte == 0 || after.CPU <= before.CPU {
		t.Errorf("%+v then %+v", before, after)
	}
	if OnRealDisk(t.TempDir()) && after.WrittenBytes-before.WrittenBytes < 1<<20 {
		t.Errorf("a MiB was written, %d bytes are said to be", after.WrittenBytes-before.WrittenBytes)
	}
}

// A process is ready when it logs its ready line. Removing the cluster kills it, and removes its directory.
func TestProcessIsReadyAndGoes(t *testing.T) {
	script := filepath.Join(t.TempDir(), "server")
	if err := os.WriteFile(script, []byte("#!/bin/sh\necho starting >&2\necho '{\"msg\":\""+ReadyLine+"\"}' >&2\nexec sleep 600\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	c, err := NewCluster(Server{Name: "etcd", Bin: script}, t.TempDir(), 3, nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := c.Start(ctx); err != nil {
		t.Fatal(err)
	}
	if err := c.Check(); err != nil {
		t.Error(err)
	}
	c.Remove()
	if err := c.Check(); err == nil || !strings.Contains(err.Error(), "starting") {
		t.Errorf("a member that is gone shows its log: %v", err)
	}
	if _, err := os.Stat(c.dir); !os.IsNotExist(err) {
		t.Error("its directory is still there")
	}
}

func TestDeadBeforeReady(t *testing.T) {
	p, err := Start("/bin/sh", []string{"-c", "echo no such luck >&2; exit 1"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.WaitReady(t.Context()); err == nil || !strings.Contains(err.Error(), "no such luck") {
		t.Errorf("%v", err)
	}
}

func TestCPULine(t *testing.T) {
	ticks, err := parseCPU("cpu  10 1 5 80 4 1 1 2 9 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n")
	if err != nil || ticks != (cpuTicks{all: 104, idle: 84}) {
		t.Errorf("%+v, %v", ticks, err)
	}
	if _, err := parseCPU("intr 1 2 3"); err == nil {
		t.Error("no cpu line")
	}
	if busy, err := Busy(t.Context(), 50*time.Millisecond); err != nil || busy < 0 || busy > 1 {
		t.Errorf("%v, %v", busy, err)
	}
}

func TestBusiestThreads(t *testing.T) {
	before := ThreadTimes{"front": 1, "consensus": 50, "writer": 10}
	after := ThreadTimes{"front": 900, "consensus": 70, "writer": 40, "new": 5}
	if most := after.Busiest(before, "front"); most != 30 {
		t.Error(most)
	}
	if mine := ReadThreadTimes(os.Getpid()); mine.Busiest(nil, "") <= 0 {
		t.Errorf("this process has used no time: %v", mine)
	}
}

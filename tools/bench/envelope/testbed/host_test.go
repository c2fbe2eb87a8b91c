package testbed

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// These tests assert only lower bounds on times, which a slow machine can't violate.

func newTestNetwork(t *testing.T, link Link, limits ...Limits) *Network {
	t.Helper()
	n, err := NewNetwork(limits, func(int, int) Link { return link }, 1)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		t.Skipf("needs root, /dev/net/tun and cgroups: %v", err)
	}
	must(t, err)
	return n
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAConnectionBetweenHostsIsShaped(t *testing.T) {
	n := newTestNetwork(t, Link{Delay: 20 * ms, Mbits: 8}, Limits{}, Limits{})
	defer n.Close()
	var listener net.Listener
	must(t, n.Hosts[1].onThread(func() (err error) {
		listener, err = net.Listen("tcp4", Address(1).String()+":0")
		return err
	}))
	defer listener.Close()
	sent := bytes.Repeat([]byte("0123456789"), 30_000)
	go func() {
		if conn, err := listener.Accept(); err == nil {
			_, _ = conn.Write(sent)
			_ = conn.Close()
		}
	}()
	began := time.Now()
	conn, err := n.Hosts[0].Dial(t.Context(), listener.Addr().String())
	must(t, err)
	defer conn.Close()
	if took := time.Since(began); took < 40*ms {
		t.Errorf("the handshake took %v, less than a round trip", took)
	}
	received, err := io.ReadAll(conn)
	must(t, err)
	if took := time.Since(began); !bytes.Equal(received, sent) || took < 300*ms {
		t.Errorf("received %d of %d bytes in %v, want all in at least 300 ms", len(received), len(sent), took)
	}
}

func TestSyncsAreDelayedAndSucceed(t *testing.T) {
	n := newTestNetwork(t, Link{}, Limits{Fsync: 200 * ms})
	defer n.Close()
	file := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(file, []byte("data"), 0o644))
	for call, args := range map[string][]string{"fsync": {file}, "fdatasync": {"--data", file}} {
		began := time.Now()
		cmd, err := n.Hosts[0].Start(os.Stderr, "sync", args...)
		must(t, err)
		must(t, cmd.Wait())
		if took := time.Since(began); took < 200*ms {
			t.Errorf("%s took %v", call, took)
		}
	}
}

func TestTheQuotaThrottlesAProgram(t *testing.T) {
	n := newTestNetwork(t, Link{}, Limits{Cores: 0.1})
	defer n.Close()
	began := time.Now()
	cmd, err := n.Hosts[0].Start(os.Stderr, "sh", "-c", `i=0; while [ $i -lt 100000 ]; do i=$((i + 1)); done`)
	must(t, err)
	must(t, cmd.Wait())
	// The first and the last period give their quota without a wait.
	if took, used := time.Since(began), cmd.ProcessState.UserTime(); used > took/5+quotaPeriod/4 {
		t.Errorf("used %v of CPU in %v", used, took)
	}
}

func TestCloseKillsProgramsAndRemovesTheCgroup(t *testing.T) {
	n := newTestNetwork(t, Link{}, Limits{Cores: 1})
	cmd, err := n.Hosts[0].Start(os.Stderr, "sleep", "600")
	must(t, err)
	must(t, n.Close())
	if err := cmd.Wait(); err == nil {
		t.Error("the program was not killed")
	}
	if _, err := os.Stat(n.Hosts[0].cgroup); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the cgroup is still there: %v", err)
	}
}

func TestASilentHostDoesNotEvenRefuse(t *testing.T) {
	n := newTestNetwork(t, Link{}, Limits{}, Limits{})
	defer n.Close()
	refuses := func(within time.Duration) bool {
		ctx, cancel := context.WithTimeout(t.Context(), within)
		defer cancel()
		_, err := n.Hosts[0].Dial(ctx, Address(1).String()+":9")
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	if n.Hosts[1].Silence(true); refuses(200 * ms) {
		t.Error("a silent host has answered")
	}
	if n.Hosts[1].Silence(false); !refuses(time.Minute) {
		t.Error("the host stays silent")
	}
}

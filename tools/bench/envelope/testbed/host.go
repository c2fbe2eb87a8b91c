// Package testbed runs programs on simulated machines with a slow network, a slow disk or little CPU. It treats every program alike, whether
// it is linked statically or not, and needs root and /dev/net/tun but no other tools.
package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The main thread can't exit, so it must never become the thread of a Host.
func init() { runtime.LockOSThread() }

// Limits describes the disk and the CPU of a host. The zero value limits nothing.
type Limits struct {
	Fsync time.Duration // added to every system call that makes writes durable
	Cores float64       // the CPU quota
}

// Host is one simulated machine.
//
// It is a thread of this process with its own network namespace and seccomp filter, both of which the programs that it starts inherit. The
// kernel kills those programs and removes the namespace when the thread exits, even if this process is killed.
type Host struct {
	IP net.IP // its address in the Network

	silent atomic.Bool
	work   chan func()
	closed chan struct{}
	tun    *os.File
	cgroup string       // empty without a CPU quota
	fsync  atomic.Int64 // the current delay
}

func newHost(ip net.IP, limits Limits) (*Host, error) {
	nice := raisePriority()
	h := &Host{IP: ip, work: make(chan func()), closed: make(chan struct{})}
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
		for {
			select {
			case f := <-h.work:
				f()
			case <-h.closed:
				return
			}
		}
	}()
	err := h.onThread(func() (err error) {
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, nice) // on Linux this affects only the calling thread
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("creating a network namespace: %w", err)
		}
		if h.tun, err = openTun(ip); err != nil || limits.Fsync == 0 {
			return err
		}
		h.SetFsync(limits.Fsync)
		return DelaySyncs(func() time.Duration { return time.Duration(h.fsync.Load()) })
	})
	if err == nil && limits.Cores > 0 {
		h.cgroup, err = createCgroup(limits.Cores)
	}
	if err != nil {
		return nil, errors.Join(err, h.close())
	}
	return h, nil
}

func (h *Host) onThread(f func() error) error {
	done := make(chan error, 1)
	select {
	case h.work <- func() { done <- f() }:
		return <-done
	case <-h.closed:
		return net.ErrClosed
	}
}

// Start starts a program on the host, with an empty environment. The caller must wait for it.
func (h *Host) Start(output *os.File, program string, args ...string) (*exec.Cmd, error) {
	cmd := exec.Command(program, args...)
	if h.cgroup != "" {
		// The quota must hold before the program starts, because programs size their thread pools by it.
		cmd = exec.Command("/bin/sh", append([]string{"-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, h.cgroup, program}, args...)...)
	}
	cmd.Env, cmd.Stdout, cmd.Stderr = []string{}, output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return cmd, h.onThread(cmd.Start)
}

// Dial opens a TCP connection from the host. The address must be numeric. Connections to 127.0.0.1 are not shaped.
func (h *Host) Dial(ctx context.Context, address string) (conn net.Conn, err error) {
	err = h.onThread(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp4", address)
		return err
	})
	return conn, err
}

// Enter moves the calling thread into the host's network. The thread must be locked, and must never be unlocked.
func (h *Host) Enter() error {
	var namespace *os.File
	var priority int
	if err := h.onThread(func() (err error) {
		if priority, err = unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil {
			namespace, err = os.Open("/proc/thread-self/ns/net")
		}
		return err
	}); err != nil {
		return err
	}
	defer namespace.Close()
	// The kernel returns a nice value as its distance from 20.
	return errors.Join(unix.Setpriority(unix.PRIO_PROCESS, 0, 20-priority), unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET))
}

// SetFsync changes the delay of a host whose Limits have one.
func (h *Host) SetFsync(delay time.Duration) { h.fsync.Store(int64(delay)) }

// Silence drops all packets from and to the host, or ends that. Those that it has already sent still arrive.
func (h *Host) Silence(silent bool) { h.silent.Store(silent) }

// Disconnect drops all further packets from and to the host.
func (h *Host) Disconnect() error { return h.tun.Close() }

func (h *Host) close() error {
	close(h.closed)
	if h.tun != nil {
		_ = h.tun.Close()
	}
	if h.cgroup != "" {
		return removeCgroup(h.cgroup)
	}
	return nil
}

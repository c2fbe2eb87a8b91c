package proc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

// ReadyLine is the line that etcd and rusd log once they serve clients.
const ReadyLine = "ready to serve client requests"

// Process is one running server. Its log is read through a pipe, so that the ready line is seen at once.
type Process struct {
	cmd     *exec.Cmd
	Started time.Time
	ready   chan struct{} // closed at the ready line
	readyAt time.Time     // valid once ready is closed
	gone    chan struct{} // closed when the process has been reaped

	mu   sync.Mutex
	tail []string // the last lines of its log
}

const tailMax = 40

// The kernel kills a child (PDEATHSIG) when the *thread* that started it exits. So all children are started by one thread that never exits.
var spawner = sync.OnceValue(func() chan<- func() {
	work := make(chan func())
	go func() {
		runtime.LockOSThread()
		for f := range work {
			f()
		}
	}()
	return work
})

// StartBound starts cmd so that it ends together with this process, however that ends, and doesn't receive Ctrl-C itself.
func StartBound(cmd *exec.Cmd) error { return startBound(cmd, nil, nil) }

// With confine, startBound uses a thread of its own, which lives until the child is gone.
func startBound(cmd *exec.Cmd, confine func() error, gone <-chan struct{}) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	done := make(chan error)
	if confine == nil {
		spawner() <- func() { done <- cmd.Start() }
		return <-done
	}
	go func() {
		runtime.LockOSThread()
		err := confine()
		if err == nil {
			err = cmd.Start()
		}
		if done <- err; err == nil {
			<-gone
		}
	}()
	return <-done
}

// Start runs a server.
func Start(bin string, args []string) (*Process, error) { return startConfined(bin, args, nil) }

func startConfined(bin string, args []string, confine func() error) (*Process, error) {
	p := &Process{cmd: exec.Command(bin, args...), ready: make(chan struct{}), gone: make(chan struct{})}
	stderr, err := p.cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	p.Started = time.Now()
	if err := startBound(p.cmd, confine, p.gone); err != nil {
		return nil, fmt.Errorf("proc: %s: %w", bin, err)
	}
	go func() {
		p.readLog(stderr)
		_ = p.cmd.Wait() // the log shows how it ended
		close(p.gone)
	}()
	return p, nil
}

func (p *Process) readLog(log io.Reader) {
	lines := bufio.NewReaderSize(log, 64<<10)
	seen := false
	for {
		line, err := lines.ReadString('\n')
		if line != "" {
			if !seen && strings.Contains(line, ReadyLine) {
				seen = true
				p.readyAt = time.Now()
				close(p.ready)
			}
			p.mu.Lock()
			p.tail = append(p.tail, line)
			if len(p.tail) > tailMax {
				p.tail = p.tail[1:]
			}
			p.mu.Unlock()
		}
		if err != nil {
			return
		}
	}
}

// Pid returns the process id.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// LogTail returns the last lines of the log, for error messages.
func (p *Process) LogTail() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.tail, "")
}

// WaitReady waits for the ready line, and returns how long after the start it came.
func (p *Process) WaitReady(ctx context.Context) (time.Duration, error) {
	select {
	case <-p.ready:
		return p.readyAt.Sub(p.Started), nil
	case <-p.gone:
		return 0, fmt.Errorf("proc: %s ended before it was ready; its log ends:\n%s", p.cmd.Path, p.LogTail())
	case <-ctx.Done():
		return 0, fmt.Errorf("proc: %s isn't ready (%w); its log ends:\n%s", p.cmd.Path, ctx.Err(), p.LogTail())
	}
}

// Signal sends a signal. It is no error if the process has ended.
func (p *Process) Signal(signal syscall.Signal) error {
	if err := p.cmd.Process.Signal(signal); err != nil && !errors.Is(err, syscall.ESRCH) && !p.Gone() {
		return err
	}
	return nil
}

// Gone reports whether the process has exited.
func (p *Process) Gone() bool {
	select {
	case <-p.gone:
		return true
	default:
		return false
	}
}

// WaitGone waits until the process has ended.
func (p *Process) WaitGone(ctx context.Context) error {
	select {
	case <-p.gone:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("proc: %s doesn't end: %w; its log ends:\n%s", p.cmd.Path, ctx.Err(), p.LogTail())
	}
}

// Kill9 kills the process, and waits until it has ended.
func (p *Process) Kill9() {
	_ = p.cmd.Process.Kill()
	<-p.gone
}

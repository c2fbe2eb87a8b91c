package proc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Server is the binary that is measured.
type Server struct {
	Name     string // "etcd", "rusd", "before" for an earlier build of rusd, "cargo" for a cargo build, or "tenth" for rusd with a tenth of the data
	Bin      string
	Launcher string // a command that precedes Bin, split at spaces
}

// Member is a member of a cluster and, while it runs, its process.
type Member struct {
	Name      string
	Dir       string // its data directory
	ClientURL string
	SecureURL string // a second client URL, with TLS; only after Secure
	PeerURL   string
	Proc      *Process

	args []string
}

// Cluster is a set of members with fresh directories and free ports.
type Cluster struct {
	Server  Server
	Members []*Member
	Confine func() error // if set, it prepares the thread that starts a member, which inherits its restrictions

	dir   string
	flags []string

	mu       sync.Mutex
	launched []*Process // for SamplePeaks, which runs concurrently with Launch
}

// NewCluster reserves ports and a directory, and starts nothing yet. The flags are the same for both servers.
func NewCluster(server Server, parent string, members int, flags []string) (*Cluster, error) {
	dir, err := os.MkdirTemp(parent, server.Name+"-")
	if err != nil {
		return nil, err
	}
	c := &Cluster{Server: server, dir: dir, flags: flags}
	for range members {
		if _, err := c.seat(); err != nil {
			return nil, err
		}
	}
	for _, m := range c.Members {
		c.setArgs(m, "new")
	}
	return c, nil
}

// seat adds a member without arguments.
func (c *Cluster) seat() (*Member, error) {
	ports, err := freePorts(2)
	if err != nil {
		return nil, err
	}
	name := fmt.Sprintf("m%d", len(c.Members)+1)
	m := &Member{
		Name:      name,
		Dir:       filepath.Join(c.dir, name),
		ClientURL: fmt.Sprintf("http://127.0.0.1:%d", ports[0]),
		PeerURL:   fmt.Sprintf("http://127.0.0.1:%d", ports[1]),
	}
	c.Members = append(c.Members, m)
	return m, nil
}

// AddSeat prepares a member that joins the running cluster. The caller must add it with `member add` and start it.
func (c *Cluster) AddSeat() (*Member, error) {
	m, err := c.seat()
	if err != nil {
		return nil, err
	}
	c.setArgs(m, "existing")
	return m, nil
}

// MoveTo gives all URLs TLS and this address. If there are running members, those of c join them, one after the other. To be called
// before the start.
func (c *Cluster) MoveTo(address net.IP, running []*Member) {
	moved := strings.NewReplacer("http://127.0.0.1", "https://"+address.String())
	for _, m := range c.Members {
		m.ClientURL, m.PeerURL = moved.Replace(m.ClientURL), moved.Replace(m.PeerURL)
	}
	for i, m := range c.Members {
		if c.setArgs(m, "new"); len(running) > 0 {
			m.args = append(m.ClusterFlags(slices.Concat(running, c.Members[:i+1]), "existing"), c.flags...)
		}
	}
}

// Secure enables TLS between the members, and adds a client port with TLS beside the plain one. The flags are those for the client port;
// peers use the same certificates. To be called before the start.
func (c *Cluster) Secure(flags []string) error {
	ports, err := freePorts(len(c.Members))
	if err != nil {
		return err
	}
	c.flags = slices.Concat(c.flags, flags)
	for _, flag := range flags {
		c.flags = append(c.flags, strings.Replace(flag, "--", "--peer-", 1))
	}
	for i, m := range c.Members {
		m.SecureURL = fmt.Sprintf("https://127.0.0.1:%d", ports[i])
		m.PeerURL = strings.Replace(m.PeerURL, "http:", "https:", 1)
	}
	for _, m := range c.Members {
		c.setArgs(m, "new")
	}
	return nil
}

// AddFlags adds flags for the next start of every member.
func (c *Cluster) AddFlags(flags []string) {
	c.flags = slices.Concat(c.flags, flags)
	for _, m := range c.Members {
		m.args = slices.Concat(m.args, flags)
	}
}

// Args returns the flags with which the member starts.
func (m *Member) Args() []string { return m.args }

// ClusterFlags returns the flags that make m one of members, in a cluster whose state is "new" or "existing".
func (m *Member) ClusterFlags(members []*Member, state string) []string {
	clients := m.ClientURL
	if m.SecureURL != "" {
		clients += "," + m.SecureURL
	}
	var initial []string
	for _, o := range members {
		initial = append(initial, o.Name+"="+o.PeerURL)
	}
	return []string{
		"--name", m.Name, "--data-dir", m.Dir,
		"--listen-client-urls", clients, "--advertise-client-urls", m.ClientURL,
		"--listen-peer-urls", m.PeerURL, "--initial-advertise-peer-urls", m.PeerURL,
		"--initial-cluster", strings.Join(initial, ","), "--initial-cluster-state", state,
	}
}

func (c *Cluster) setArgs(m *Member, state string) {
	m.args = append(m.ClusterFlags(c.Members, state), c.flags...)
}

// Start starts all members and waits until each is ready.
func (c *Cluster) Start(ctx context.Context) error {
	for _, m := range c.Members {
		if err := c.Launch(m); err != nil {
			return err
		}
	}
	for _, m := range c.Members {
		if _, err := m.Proc.WaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Launch starts one member without waiting for it.
func (c *Cluster) Launch(m *Member) (err error) {
	line := slices.Concat(strings.Fields(c.Server.Launcher), []string{c.Server.Bin}, m.args)
	if m.Proc, err = startConfined(line[0], line[1:], c.Confine); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.launched = append(c.launched, m.Proc)
	return nil
}

// Stop shuts the members down with SIGTERM, one after the other.
func (c *Cluster) Stop(ctx context.Context) error {
	for _, m := range c.Members {
		if err := m.Proc.Signal(syscall.SIGTERM); err != nil {
			return err
		}
		if err := m.Proc.WaitGone(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Kill9 kills all members at once.
func (c *Cluster) Kill9() {
	for _, m := range c.Members {
		if m.Proc != nil {
			_ = m.Proc.cmd.Process.Kill()
		}
	}
	for _, m := range c.Members {
		if m.Proc != nil {
			<-m.Proc.gone
		}
	}
}

// Remove kills all running members, and removes the directory.
func (c *Cluster) Remove() {
	c.Kill9()
	_ = os.RemoveAll(c.dir)
}

// Copy makes a cluster with copies of the (stopped) members' directories, on the same ports.
func (c *Cluster) Copy(ctx context.Context, parent string) (*Cluster, error) {
	dir, err := os.MkdirTemp(parent, c.Server.Name+"-")
	if err != nil {
		return nil, err
	}
	copied := &Cluster{Server: c.Server, dir: dir, flags: c.flags}
	for _, m := range c.Members {
		twin := &Member{Name: m.Name, Dir: filepath.Join(dir, m.Name), ClientURL: m.ClientURL, PeerURL: m.PeerURL}
		if out, err := exec.CommandContext(ctx, "cp", "-a", m.Dir, twin.Dir).CombinedOutput(); err != nil {
			return copied, fmt.Errorf("proc: cp: %w: %s", err, out)
		}
		copied.Members = append(copied.Members, twin)
	}
	for _, m := range copied.Members {
		copied.setArgs(m, "new")
	}
	return copied, exec.CommandContext(ctx, "sync", "-f", dir).Run()
}

// Endpoints returns the client URLs of all members.
func (c *Cluster) Endpoints() []string {
	var all []string
	for _, m := range c.Members {
		all = append(all, m.ClientURL)
	}
	return all
}

// SecureEndpoints returns the client URLs with TLS.
func (c *Cluster) SecureEndpoints() []string {
	var all []string
	for _, m := range c.Members {
		all = append(all, cmp.Or(m.SecureURL, m.ClientURL))
	}
	return all
}

// Usage returns the usage of all running members together.
func (c *Cluster) Usage() (Usage, error) {
	var sum Usage
	for _, m := range c.Members {
		if m.Proc == nil || m.Proc.Gone() {
			continue
		}
		one, err := ReadUsage(m.Proc.Pid())
		if err != nil {
			return sum, err
		}
		sum = sum.Add(one)
	}
	return sum, nil
}

// ResetPeak resets the peak memory (VmHWM) of every running member.
func (c *Cluster) ResetPeak() error {
	for _, m := range c.Members {
		if m.Proc != nil && !m.Proc.Gone() {
			if err := ResetPeak(m.Proc.Pid()); err != nil {
				return err
			}
		}
	}
	return nil
}

// Check returns an error if a member has ended by itself.
func (c *Cluster) Check() error {
	for _, m := range c.Members {
		if m.Proc != nil && m.Proc.Gone() {
			return fmt.Errorf("proc: %s %s has ended; its log ends:\n%s", c.Server.Name, m.Name, m.Proc.LogTail())
		}
	}
	return nil
}

// DiskBytes returns the size of the data directories on disk (allocated blocks, like `du`).
func (c *Cluster) DiskBytes() (int64, error) {
	return diskBytes(c.dir)
}

// DropPageCache evicts the files of the stopped members from the page cache.
func (c *Cluster) DropPageCache() error {
	return filepath.WalkDir(c.dir, func(path string, entry os.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(file.Sync(), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED), file.Close())
	})
}

// WaitDiskSettled waits until the size of the directories has changed by at most 1 % for five seconds.
func (c *Cluster) WaitDiskSettled(ctx context.Context, most time.Duration) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	last, err := c.DiskBytes()
	since := time.Now()
	for err == nil && time.Since(since) < 5*time.Second {
		select {
		case <-ctx.Done():
			return last, nil
		case <-time.After(250 * time.Millisecond):
		}
		var now int64
		if now, err = c.DiskBytes(); now < last*99/100 || now > last*101/100 {
			last, since = now, time.Now()
		}
	}
	return last, err
}

// Ports are tried in sequence, so that clusters that start at the same time never get the same one.
var (
	firstPort  = rand.IntN(20000)
	portsTried atomic.Int64
)

// freePorts finds ports below the range that the kernel uses for outgoing connections, so that they stay free until a server binds them.
func freePorts(n int) ([]int, error) {
	var ports []int
	for range 10000 {
		port := 10000 + (firstPort+int(portsTried.Add(1)))%20000
		// A child that is forked now would keep the port bound until its exec.
		syscall.ForkLock.RLock()
		listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err == nil {
			listener.Close()
		}
		syscall.ForkLock.RUnlock()
		if err != nil {
			continue
		}
		if ports = append(ports, port); len(ports) == n {
			return ports, nil
		}
	}
	return nil, errors.New("proc: no free ports")
}

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"rusd/tools/bench/envelope/testbed"
	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
)

// clientAddress is where every member serves clients, each in its own network namespace.
const clientAddress = "127.0.0.1:2379"

// cluster is the members of one server under the conditions of one cell.
type cluster struct {
	members []*member
	network *testbed.Network
	names   *testbed.Names // nil unless the peer URLs have host names
}

// member is one member, and a client connection to it that retries no request.
type member struct {
	name    string
	command []string
	dataDir string
	logPath string
	host    *testbed.Host
	conn    *grpc.ClientConn
	kv      pb.KVClient
	process *exec.Cmd     // nil before start and after kill
	exited  chan struct{} // closed when process has exited
}

// newCluster prepares the members in dir, and starts none.
func newCluster(binary string, size int, c cell, dir string, seed uint64) (*cluster, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	flags, scheme := c.flags(), "http"
	if c.tls {
		scheme = "https"
		flags = append(flags, "--peer-client-cert-auth", "--peer-trusted-ca-file="+filepath.Join(dir, "ca.crt"),
			"--peer-cert-file="+filepath.Join(dir, "server.crt"), "--peer-key-file="+filepath.Join(dir, "server.key"))
	}
	var limits []testbed.Limits
	var addresses []net.IP
	var initial []*proc.Member
	for i := range size {
		limits, addresses = append(limits, c.limits(i)), append(addresses, testbed.Address(i))
		name := fmt.Sprintf("m%d", i+1)
		peerHost := addresses[i].String()
		if c.usesNames() {
			peerHost = hostName(i)
		}
		initial = append(initial, &proc.Member{
			Name: name, Dir: filepath.Join(dir, name),
			ClientURL: "http://" + clientAddress, PeerURL: fmt.Sprintf("%s://%s:2380", scheme, peerHost),
		})
	}
	if c.tls {
		if _, _, err := load.MakeCertificates(dir, addresses...); err != nil {
			return nil, err
		}
	}
	network, err := testbed.NewNetwork(limits, c.link, seed)
	if err != nil {
		return nil, err
	}
	cl := &cluster{network: network}
	if c.usesNames() {
		if cl.names, err = testbed.NewNames(network, dir, records(size, rightAddress)); err != nil {
			return nil, errors.Join(err, cl.close())
		}
	}
	for i, host := range network.Hosts {
		m := &member{name: initial[i].Name, host: host, dataDir: initial[i].Dir, logPath: initial[i].Dir + ".log"}
		m.command = slices.Concat([]string{binary}, initial[i].ClusterFlags(initial, "new"), flags)
		if c.usesNames() {
			m.command = append(m.command, fmt.Sprintf("--listen-peer-urls=%s://%s:2380", scheme, host.IP))
		}
		m.conn, err = grpc.NewClient("passthrough:///"+clientAddress,
			grpc.WithContextDialer(host.Dial), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff: backoff.Config{BaseDelay: pollInterval, Multiplier: 1, MaxDelay: pollInterval}, MinConnectTimeout: requestTimeout,
			}))
		if err != nil {
			return nil, errors.Join(err, cl.close())
		}
		m.kv = pb.NewKVClient(m.conn)
		cl.members = append(cl.members, m)
	}
	return cl, nil
}

// close kills the members and removes everything but their logs.
func (c *cluster) close() (err error) {
	for _, m := range c.members {
		_ = m.conn.Close()
		m.kill()
		err = errors.Join(err, os.RemoveAll(m.dataDir))
	}
	if c.names != nil {
		err = errors.Join(err, c.names.Close())
	}
	return errors.Join(err, c.network.Close())
}

// running returns the members that were started and not killed.
func (c *cluster) running() []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m.process == nil })
}

// startAll starts the members that were never started or were killed.
func (c *cluster) startAll() error {
	for _, m := range c.members {
		if m.process == nil {
			if err := m.start(); err != nil {
				return fmt.Errorf("starting %s: %w", m.name, err)
			}
		}
	}
	return nil
}

func (m *member) start() error {
	log, err := os.OpenFile(m.logPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	process, err := m.host.Start(log, m.command[0], m.command[1:]...)
	if err != nil {
		return err
	}
	exited := make(chan struct{})
	m.process, m.exited = process, exited
	go func() {
		_ = process.Wait() // crashed reports the status
		close(exited)
	}()
	return nil
}

// kill sends SIGKILL and waits until the process has exited.
func (m *member) kill() {
	if m.process != nil {
		_ = m.process.Process.Kill()
		<-m.exited
		m.process = nil
	}
}

// crashed returns an error if the member has exited without being killed.
func (m *member) crashed() error {
	if m.process == nil {
		return nil
	}
	select {
	case <-m.exited:
		log, _ := os.ReadFile(m.logPath)
		lines := strings.Split(strings.TrimSpace(string(log)), "\n")
		return fmt.Errorf("%s exited by itself (%v): %.300s", m.name, m.process.ProcessState, lines[len(lines)-1])
	default:
		return nil
	}
}

// status returns the member's view of the cluster.
func (m *member) status(ctx context.Context) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return pb.NewMaintenanceClient(m.conn).Status(ctx, &pb.StatusRequest{})
}

// receivedSnapshot returns whether the member's metrics count a snapshot received since its start.
func (m *member) receivedSnapshot(ctx context.Context) (bool, error) {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return m.host.Dial(ctx, address) }
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: requestTimeout}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+clientAddress+"/metrics", nil)
	if err != nil {
		return false, err
	}
	response, err := client.Do(request)
	if err != nil {
		return false, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return false, fmt.Errorf("/metrics of %s: %s", m.name, response.Status)
	}
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		if strings.HasPrefix(lines.Text(), "etcd_network_snapshot_receive_success{") && !strings.HasSuffix(lines.Text(), " 0") {
			return true, nil
		}
	}
	return false, lines.Err()
}

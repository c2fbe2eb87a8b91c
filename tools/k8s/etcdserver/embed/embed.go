// Package embed stands in for etcd's package of the same name, with which Kubernetes' tests run a
// server inside their own process. This one starts the program `etcd` from PATH, so the tests can
// run unchanged against any server.
//
// It has only the names that those tests use. If a later Kubernetes needs another setting, its
// tests fail to compile, so no setting is ever ignored by accident.
package embed

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// Config holds a server's settings. Each becomes a flag, and zero selects the server's default.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	QuotaBackendBytes                     int64
	UnsafeNoFsync                         bool
	WatchProgressNotifyInterval           time.Duration

	ClientTLSInfo    plaintext
	ZapLoggerBuilder ignoredLogger
}

type plaintext struct{}

// ClientConfig returns no configuration, because the server is reached without TLS.
func (plaintext) ClientConfig() (*tls.Config, error) { return nil, nil }

type ignoredLogger struct{}

// NewZapLoggerBuilder ignores its logger. The server's log goes to standard error.
func NewZapLoggerBuilder(any) ignoredLogger { return ignoredLogger{} }

// NewConfig returns settings to which the caller must add URLs and a directory.
func NewConfig() *Config { return &Config{Name: "default"} }

// InitialClusterFromName describes a cluster with this server as its only member.
func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + strings.Join(texts(c.AdvertisePeerUrls), ","+name+"=")
}

func (c *Config) flags() []string {
	flags := []string{
		"--name=" + c.Name,
		"--data-dir=" + c.Dir,
		"--initial-cluster=" + c.InitialCluster,
		"--listen-client-urls=" + strings.Join(texts(c.ListenClientUrls), ","),
		"--advertise-client-urls=" + strings.Join(texts(c.AdvertiseClientUrls), ","),
		"--listen-peer-urls=" + strings.Join(texts(c.ListenPeerUrls), ","),
		"--initial-advertise-peer-urls=" + strings.Join(texts(c.AdvertisePeerUrls), ","),
		fmt.Sprint("--unsafe-no-fsync=", c.UnsafeNoFsync),
	}
	if c.QuotaBackendBytes != 0 {
		flags = append(flags, fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes))
	}
	if c.WatchProgressNotifyInterval != 0 {
		flags = append(flags, fmt.Sprint("--watch-progress-notify-interval=", c.WatchProgressNotifyInterval))
	}
	return flags
}

func texts(urls []url.URL) (all []string) {
	for _, u := range urls {
		all = append(all, u.String())
	}
	return all
}

// Etcd is a running server process.
type Etcd struct {
	// Server points to this same value. In etcd it is a separate object, with some of the methods.
	Server *Etcd

	process       *os.Process
	clientURLs    []string
	ready, exited chan struct{}
	stopping      chan struct{}
	failure       chan error
}

// StartEtcd starts a server, and returns once it is ready or has exited.
func StartEtcd(config *Config) (*Etcd, error) {
	command := exec.Command("etcd", config.flags()...)
	log, err := command.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}
	e := &Etcd{
		process:    command.Process,
		clientURLs: texts(config.AdvertiseClientUrls),
		ready:      make(chan struct{}),
		exited:     make(chan struct{}),
		stopping:   make(chan struct{}),
		failure:    make(chan error, 1),
	}
	e.Server = e
	go e.supervise(command, bufio.NewReader(log))
	select {
	case <-e.ready:
		return e, nil
	case err := <-e.failure:
		return nil, err
	case <-time.After(time.Minute):
		e.Close()
		return nil, fmt.Errorf("%s was not ready within a minute", command.Path)
	}
}

// supervise copies the server's log until it exits, and reports an exit that nobody asked for.
func (e *Etcd) supervise(command *exec.Cmd, log *bufio.Reader) {
	defer close(e.exited)
	defer close(e.failure)
	for {
		line, err := log.ReadString('\n')
		os.Stderr.WriteString(line)
		if strings.Contains(line, "ready to serve client requests") && !isClosed(e.ready) {
			close(e.ready)
		}
		if err != nil {
			break
		}
	}
	command.Wait()
	if !isClosed(e.stopping) {
		e.failure <- fmt.Errorf("%s ended unexpectedly: %s", command.Path, command.ProcessState)
	}
}

func isClosed(signal chan struct{}) bool {
	select {
	case <-signal:
		return true
	default:
		return false
	}
}

// Close ends the server, and waits until it has exited.
func (e *Etcd) Close() {
	if !isClosed(e.stopping) {
		close(e.stopping)
	}
	e.process.Signal(syscall.SIGTERM)
	defer time.AfterFunc(10*time.Second, func() { e.process.Kill() }).Stop()
	<-e.exited
}

// Stop is the same as Close.
func (e *Etcd) Stop() { e.Close() }

// Err yields an error if the server exits by itself, and is closed once it has exited.
func (e *Etcd) Err() <-chan error { return e.failure }

// ReadyNotify is closed when the server accepts requests.
func (e *Etcd) ReadyNotify() <-chan struct{} { return e.ready }

// Cluster returns the server itself, which is the only member.
func (e *Etcd) Cluster() *Etcd { return e }

// ClientURLs returns the URLs that the server advertises to clients.
func (e *Etcd) ClientURLs() []string { return e.clientURLs }

package testbed

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"
)

// These addresses exist in the network namespace of each host that has Names.
var (
	nameServer       = net.IPv4(127, 0, 0, 53)
	silentNameServer = net.IPv4(127, 0, 0, 54)
	// DroppingAddress drops all attempts to connect to DroppingPort. Resolvers sort it first, because it is a loopback address.
	DroppingAddress = net.IPv4(127, 0, 0, 55)
)

// DroppingPort is the port of DroppingAddress.
const DroppingPort = 2380

// Records holds the addresses of each name.
type Records map[string][]net.IP

// Names is the DNS of a Network. The programs on its hosts use it through /etc/resolv.conf, in mount namespaces of their own.
type Names struct {
	records    atomic.Pointer[Records]
	resolvConf string
	closers    []func() error
}

// NewNames serves the records to all hosts. It keeps its files in dir.
func NewNames(n *Network, dir string, records Records) (*Names, error) {
	names := &Names{resolvConf: filepath.Join(dir, "resolv.conf")}
	names.Set(records)
	nsswitch := filepath.Join(dir, "nsswitch.conf")
	err := errors.Join(names.SilenceFirstServer(false), os.WriteFile(nsswitch, []byte("hosts: files dns\n"), 0o644))
	for _, h := range n.Hosts {
		if err == nil {
			err = h.onThread(func() error { return errors.Join(mountOverEtc(names.resolvConf, nsswitch), names.listen()) })
		}
	}
	if err != nil {
		return nil, errors.Join(err, names.Close())
	}
	return names, nil
}

// Set replaces all records.
func (n *Names) Set(records Records) { n.records.Store(&records) }

// SilenceFirstServer puts a server that never responds before the one that does, or removes it.
func (n *Names) SilenceFirstServer(silent bool) error {
	text := fmt.Sprintln("nameserver", nameServer)
	if silent {
		text = fmt.Sprintln("nameserver", silentNameServer) + text
	}
	return os.WriteFile(n.resolvConf, []byte(text), 0o644)
}

// Close stops the servers.
func (n *Names) Close() (err error) {
	for _, closer := range n.closers {
		err = errors.Join(err, closer())
	}
	return err
}

// mountOverEtc replaces files in /etc, for the calling thread and its children only.
func mountOverEtc(files ...string) error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("creating a mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("making the mounts private: %w", err)
	}
	for _, file := range files {
		if err := unix.Mount(file, filepath.Join("/etc", filepath.Base(file)), "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mounting %s: %w", file, err)
		}
	}
	return nil
}

// listen opens the three addresses in the calling thread's network namespace.
func (n *Names) listen() error {
	for _, ip := range []net.IP{nameServer, silentNameServer} {
		conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: ip, Port: 53})
		if err != nil {
			return err
		}
		n.closers = append(n.closers, conn.Close)
		if ip.Equal(nameServer) {
			go n.serve(conn)
		}
	}
	// The kernel drops the SYN packets for a listener whose queue is full, and one connection fills a queue of length 0.
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	n.closers = append(n.closers, func() error { return unix.Close(fd) })
	if err := errors.Join(unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte(DroppingAddress.To4()), Port: DroppingPort}), unix.Listen(fd, 0)); err != nil {
		return err
	}
	filler, err := net.DialTCP("tcp4", nil, &net.TCPAddr{IP: DroppingAddress, Port: DroppingPort})
	if err == nil {
		n.closers = append(n.closers, filler.Close)
	}
	return err
}

func (n *Names) serve(conn *net.UDPConn) {
	packet := make([]byte, 1500)
	for {
		size, from, err := conn.ReadFromUDP(packet)
		if err != nil {
			return
		}
		var query dnsmessage.Message
		if query.Unpack(packet[:size]) != nil || len(query.Questions) != 1 {
			continue
		}
		if response, err := n.answer(query.ID, query.Questions[0]).Pack(); err == nil {
			_, _ = conn.WriteToUDP(response, from) // the resolver repeats its query
		}
	}
}

func (n *Names) answer(id uint16, question dnsmessage.Question) *dnsmessage.Message {
	response := &dnsmessage.Message{
		Header:    dnsmessage.Header{ID: id, Response: true, Authoritative: true, RecursionAvailable: true},
		Questions: []dnsmessage.Question{question},
	}
	addresses, known := (*n.records.Load())[strings.TrimSuffix(question.Name.String(), ".")]
	if !known {
		response.RCode = dnsmessage.RCodeNameError
	}
	for _, ip := range addresses {
		if question.Type == dnsmessage.TypeA {
			header := dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET, TTL: 1}
			response.Answers = append(response.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: [4]byte(ip.To4())}})
		}
	}
	return response
}

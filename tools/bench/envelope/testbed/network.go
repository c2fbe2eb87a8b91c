package testbed

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"time"
)

// inFlightPackets bounds the packets on one link: 24 MB, more than TCP's windows allow. Further ones are dropped.
const inFlightPackets = 16384

// Network is a set of hosts whose packets pass through this process, which shapes each direction between two hosts separately.
type Network struct {
	Hosts []*Host
}

// Address returns the IP address of the host with this index. It exists only inside the namespaces of a Network.
func Address(host int) net.IP { return net.IPv4(10, 77, 0, byte(host+1)) }

// NewNetwork creates one host for each of the limits. The seed decides jitter and loss.
func NewNetwork(limits []Limits, link func(from, to int) Link, seed uint64) (*Network, error) {
	n := &Network{}
	for i, l := range limits {
		host, err := newHost(Address(i), l)
		if err != nil {
			return nil, errors.Join(err, n.Close())
		}
		n.Hosts = append(n.Hosts, host)
	}
	for from, host := range n.Hosts {
		var routes []route
		for to, target := range n.Hosts {
			if to != from {
				random := rand.New(rand.NewPCG(seed, uint64(from<<8|to)))
				routes = append(routes, route{target, &shaper{link: link(from, to), random: random}, make(chan packet, inFlightPackets)})
			}
		}
		go forward(host, routes)
	}
	return n, nil
}

// Close kills the programs that still run on the hosts, and removes the hosts.
func (n *Network) Close() (err error) {
	for _, host := range n.Hosts {
		err = errors.Join(err, host.close())
	}
	return err
}

type route struct {
	target   *Host
	shaper   *shaper
	inFlight chan packet
}

type packet struct {
	arrival time.Time
	data    []byte
}

// forward routes the packets of one host until its device is closed.
func forward(host *Host, routes []route) {
	for _, r := range routes {
		go r.deliver()
		defer close(r.inFlight)
	}
	buffer := make([]byte, 1<<16)
	for {
		size, err := host.tun.Read(buffer)
		if err != nil {
			return
		}
		const headerBytes, destinationOffset = 20, 16
		if size < headerBytes || buffer[0]>>4 != 4 {
			continue // not IPv4
		}
		at := slices.IndexFunc(routes, func(r route) bool { return r.target.IP.Equal(buffer[destinationOffset:headerBytes]) })
		if at < 0 || host.silent.Load() {
			continue
		}
		if arrival, ok := routes[at].shaper.schedule(time.Now(), size); ok {
			select {
			case routes[at].inFlight <- packet{arrival, bytes.Clone(buffer[:size])}:
			default:
			}
		}
	}
}

func (r route) deliver() {
	for p := range r.inFlight {
		time.Sleep(time.Until(p.arrival))
		if !r.target.silent.Load() {
			_, _ = r.target.tun.Write(p.data) // fails only once the host is closed
		}
	}
}

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"rusd/tools/bench/envelope/testbed"
	"rusd/tools/bench/kube"
	"rusd/tools/bench/load"
	"rusd/tools/bench/proc"
	"rusd/tools/bench/report"
)

const (
	sitesRoundTrip = 80 * time.Millisecond
	sitesPutRate   = 100
	sitesPutBytes  = 10000
	sitesPutSecs   = 20
	// promotedPods are about 1 GB.
	promotedPods = 70000
)

// twoSites measures standbys behind a long link, with TLS and users. It needs root, because each site is a network namespace.
func twoSites() Scenario {
	latency := func(state string, fault func(*site) error) Workload {
		return Workload{
			ID: "sites-" + state, Title: "standby that is " + state + ": put 10 KB" + atRate(sitesPutRate, 1),
			Note: "Two clusters run at the same time; the baseline has no standby.",
			Run:  func(r *Round) (report.Sample, error) { return latencyWithStandby(r, fault) },
		}
	}
	return Scenario{ID: "sites", ByName: true, RusdOnly: true, Workloads: []Workload{
		latency("healthy", func(*site) error { return nil }),
		latency("stalled", func(s *site) error { return s.cluster.Members[0].Proc.Signal(syscall.SIGSTOP) }),
		latency("gone", func(s *site) error { return s.host.Disconnect() }),
		{ID: "sites-lag", Title: "standby: following pod updates" + atRate(followRate, followWriters), Run: standbyLag,
			Note: "The lag lasts from the response until a watch on the standby has that value. There is one voter, to leave the cores to the load."},
		{ID: "sites-promote", Title: "rusd promote: three standbys with 1 GB of pods", Run: promoteSite,
			Note: "The first site falls silent, and the command starts at once. The time ends with the first acknowledged put."},
		{ID: "sites-switch", Title: "rusd switch: three voters and three standbys", Run: switchSites,
			Note: "The longest time between two acknowledged puts of one client in the first site, which lists all members."},
	}}
}

// site is the members on one host. Its clients run on that host too.
type site struct {
	*Round
	host *testbed.Host
}

// startSites starts this many voters and standbys.
func (r *Round) startSites(voters, standbys int) (first, second *site, err error) {
	dir, err := os.MkdirTemp(r.env.Dir, "certificates-")
	if err != nil {
		return nil, nil, err
	}
	r.cleanups = append(r.cleanups, func() { _ = os.RemoveAll(dir) })
	who, flags, err := load.MakeCertificates(dir, testbed.Address(0), testbed.Address(1))
	if err != nil {
		return nil, nil, err
	}
	for _, flag := range flags {
		flags = append(flags, strings.Replace(flag, "--", "--peer-", 1))
	}
	link := func(_, _ int) testbed.Link { return testbed.Link{Delay: sitesRoundTrip / 2} }
	network, err := testbed.NewNetwork(make([]testbed.Limits, 2), link, r.env.Seed)
	if err != nil {
		return nil, nil, err
	}
	r.cleanups = append(r.cleanups, func() { _ = network.Close() })
	first, second = &site{host: network.Hosts[0]}, &site{host: network.Hosts[1]}
	for s, members := range map[*site]int{first: voters, second: standbys} {
		if s.Round, err = r.beside(r.server, members, flags...); err != nil {
			return nil, nil, err
		}
		s.who = who
		s.who.Dial, s.cluster.Confine = s.host.Dial, s.host.Enter
	}
	first.cluster.MoveTo(first.host.IP, nil)
	if err := first.cluster.Start(r.ctx); err != nil {
		return nil, nil, err
	}
	if err := setUpUsers(first.Round); err != nil {
		return nil, nil, err
	}
	second.who.User, second.who.Password = someUser.User, someUser.Password
	return first, second, second.join(first)
}

// join adds the members as standbys, named s1 and so on.
func (s *site) join(voters *site) error {
	for i, m := range s.cluster.Members {
		m.Name = fmt.Sprintf("s%d", i+1)
	}
	s.cluster.MoveTo(s.host.IP, voters.cluster.Members)
	for _, m := range s.cluster.Members {
		add := []string{"add", m.Name, "--standby", "--peer-urls=" + m.PeerURL}
		if err := voters.operate(append(add, "--wait=false")...); err != nil {
			return err
		}
		if err := s.cluster.Launch(m); err != nil {
			return err
		}
		if err := voters.operate(add...); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) root() load.Credentials {
	who := s.who
	who.User, who.Password = rootUser.User, rootUser.Password
	return who
}

// operate runs a command of rusd as root.
func (s *site) operate(words ...string) error {
	output, err := os.CreateTemp(s.env.Dir, "output-")
	if err != nil {
		return err
	}
	defer os.Remove(output.Name())
	defer output.Close()
	flags := append(s.root().Flags(), "--endpoints="+strings.Join(s.endpoints(), ","))
	command, err := s.host.Start(output, s.server.Bin, slices.Concat(words, flags)...)
	if err != nil {
		return err
	}
	defer context.AfterFunc(s.ctx, func() { _ = command.Process.Kill() })()
	if err := command.Wait(); err != nil {
		text, _ := os.ReadFile(output.Name())
		return fmt.Errorf("rusd %s: %w: %s", words[0], err, text)
	}
	return nil
}

// fill writes pods, and returns when all standbys have them.
func (s *site) fill(pods int, standbys *site) error {
	config := s.podConfig(s.pods(pods), 1)
	config.Who = s.root() // only root may compact
	s.kube = kube.New(config)
	if _, err := s.podPhase(0, func(ctx context.Context) error { return s.kube.WritePods(ctx, 0) }); err != nil {
		return err
	}
	if err := standbys.settle(backgroundDelay); err != nil {
		return err
	}
	// Each connection of a pool begins with a linearizable get.
	_, err := standbys.withSpreadPool(len(standbys.endpoints()), func(*pool) (report.Sample, error) { return nil, nil })
	return err
}

func latencyWithStandby(r *Round, fault func(*site) error) (report.Sample, error) {
	defer r.cleanUp()
	voters, standbys, err := r.startSites(3, 1)
	if err != nil {
		return nil, err
	}
	baseline, _, err := r.startSites(3, 0)
	if err != nil {
		return nil, err
	}
	if err := fault(standbys); err != nil {
		return nil, err
	}
	var samples [2]report.Sample
	if _, err := together([]*Round{voters.Round, baseline.Round}, func(on *Round) (err error) {
		samples[on.position], err = on.withPool(1, func(p *pool) (report.Sample, error) {
			err := p.run(r.N(sitesPutRate*sitesPutSecs, 1), on.pacer(sitesPutRate, 1), func(ctx context.Context, c *client, i int) error {
				_, err := c.Put(ctx, joinName(i), c.value(sitesPutBytes))
				return err
			})
			return percentiles(p.latencies), err
		})
		return err
	}); err != nil {
		return nil, err
	}
	samples[0]["plain_p50_ms"], samples[0]["plain_p99_ms"] = samples[1]["p50_ms"], samples[1]["p99_ms"]
	return samples[0], nil
}

func standbyLag(r *Round) (report.Sample, error) {
	defer r.cleanUp()
	voters, standbys, err := r.startSites(1, 1)
	if err != nil {
		return nil, err
	}
	if err := voters.fill(followedPods, standbys); err != nil {
		return nil, err
	}
	client, err := standbys.Client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
	defer cancel()
	voters.standby = &standby{client, standbys.cluster.Members[0].Proc, ctx}
	sample, err := followUpdates(voters.Round)
	delete(sample, "copier_mib")
	return sample, err
}

// putsDuring sends one put after the other until `work` has ended and one more has succeeded. It returns the time at which `work` began,
// and then those of the acknowledgements.
func (s *site) putsDuring(members []*proc.Member, work func() error) (times []time.Time, err error) {
	client, err := s.Client((&proc.Cluster{Members: members}).Endpoints()...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(s.ctx, phaseTimeout)
	defer cancel()
	times = append(times, time.Now())
	done := make(chan error, 1)
	go func() {
		err := work()
		if done <- err; err != nil {
			cancel()
		}
	}()
	for ; ctx.Err() == nil; sleep(ctx, 5*time.Millisecond) {
		isLast := len(done) > 0
		if _, err := client.Put(ctx, "probe", ""); err == nil {
			if times = append(times, time.Now()); isLast {
				break
			}
		}
	}
	return times, errors.Join(<-done, ctx.Err())
}

func promoteSite(r *Round) (report.Sample, error) {
	defer r.cleanUp()
	voters, standbys, err := r.startSites(3, 3)
	if err != nil {
		return nil, err
	}
	if err := voters.fill(promotedPods, standbys); err != nil {
		return nil, err
	}
	times, err := standbys.putsDuring(standbys.cluster.Members, func() error {
		return errors.Join(voters.host.Disconnect(), standbys.operate("promote", "--yes"))
	})
	if err != nil {
		return nil, err
	}
	return report.Sample{"logical_mib": mib(voters.kube.LiveBytes()), "time_s": times[1].Sub(times[0]).Seconds()}, nil
}

func switchSites(r *Round) (report.Sample, error) {
	defer r.cleanUp()
	voters, standbys, err := r.startSites(3, 3)
	if err != nil {
		return nil, err
	}
	all := slices.Concat(voters.cluster.Members, standbys.cluster.Members)
	times, err := voters.putsDuring(all, func() error { return voters.operate("switch", "s1", "s2", "s3") })
	if err != nil {
		return nil, err
	}
	begin, end := times[0], times[len(times)-1]
	return report.Sample{"gap_ms": ms(longestGap(times, begin, end)), "time_s": end.Sub(begin).Seconds()}, nil
}

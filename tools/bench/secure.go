package main

import (
	"context"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

const crowd = 1000

// overTLS measures the same RPCs with and without TLS, on the same member.
func overTLS() Scenario {
	s := Scenario{ID: "tls", Long: true, Members: 1, TLS: true, Setup: warmUp}
	for _, w := range []Workload{
		putWorkload("", 64, 20000), putWorkload("", 1000, 25000), rangeWorkload("", "l", 64, 30000), fanOutShort(), keepAlive(64, 20000),
	} {
		s.Workloads = append(s.Workloads, compared(w, "tls", "TLS", (*Round).useTLS))
	}
	s.Workloads = append(s.Workloads, Workload{
		ID: "tls-reconnect", Title: "connection storm: 1,000 clients connect over TLS",
		Note: "Time until every client has completed a linearizable get. " + aboutProbes,
		Run: func(r *Round) (report.Sample, error) {
			r.who = r.certified
			return r.crowd()
		},
	})
	return s
}

const aboutProbes = "A probe sends a put every 5 ms, before and during the workload."

// withUsers measures the same RPCs with auth on and off, on the same member.
func withUsers() Scenario {
	s := Scenario{ID: "auth", Long: true, Members: 1, Setup: setUpUsers, Flags: []string{"--bcrypt-cost=4"}} // keeps login cost out of the result
	for _, w := range []Workload{
		putWorkload("", 64, 40000), putWorkload("", 1000, 50000), rangeWorkload("", "l", 64, 60000), fanOutShort(), keepAliveStreams(),
	} {
		s.Workloads = append(s.Workloads, compared(w, "auth", "auth", (*Round).useAuth))
	}
	return s
}

// loggingIn measures logins with the default cost of bcrypt.
func loggingIn() Scenario {
	return Scenario{ID: "logins", Long: true, Members: 1, Setup: setUpUsers, Workloads: []Workload{{
		ID: "auth-login", Title: "connection storm: 1,000 clients connect and authenticate",
		Note: "All clients authenticate as the same user. Time until every client has completed a linearizable get. " + aboutProbes,
		Run: func(r *Round) (report.Sample, error) {
			if err := r.useAuth(true); err != nil {
				return nil, err
			}
			return r.crowd()
		},
	}}}
}

// compared wraps a workload to run with a feature off, on, on, off, so that machine drift and store growth
// affect both variants equally.
func compared(w Workload, prefix, what string, use func(r *Round, on bool) error) Workload {
	run := w.Run
	w.ID, w.Title = prefix+"-"+w.ID, w.Title+", with "+what
	w.Note = joinNotes(w.Note, "The baseline runs without "+what+", on the same member just before and after.")
	w.Run = func(r *Round) (report.Sample, error) {
		samples := map[bool][]report.Sample{}
		for _, on := range []bool{false, true, true, false} {
			if err := use(r, on); err != nil {
				return nil, err
			}
			sample, err := run(r)
			if err != nil {
				return nil, fmt.Errorf("%s %v: %w", what, on, err)
			}
			samples[on] = append(samples[on], sample)
		}
		return report.Compared(samples[false], samples[true]), nil
	}
	return w
}

func joinNotes(first, second string) string {
	if first == "" {
		return second
	}
	return first + " " + second
}

// fanOutShort is the fan-out to watchers of one key, with fewer events.
func fanOutShort() Workload {
	return Workload{ID: "fanout", Title: "fan-out: 1,000 watchers on one key", Run: func(r *Round) (report.Sample, error) {
		return r.fanOut(fan{conns: 10, streams: 1, each: 100, keys: 1, puts: r.N(1500, 1), callers: 16})
	}}
}

// keepAliveStreams renews over streams that stay open, so that no login counts.
func keepAliveStreams() Workload {
	return Workload{ID: "keep-alive-64", Title: "lease keep-alive, 64 clients", Note: "Each client uses a long-lived stream.", Run: func(r *Round) (report.Sample, error) {
		leases, err := load.NewKeepAlive(r.who, r.endpoints()[0], r.conns(64), 64)
		if err != nil {
			return nil, err
		}
		defer leases.Close()
		total := r.N(100000, 64)
		var took time.Duration
		sample, err := r.Cost(func() (float64, error) {
			begin := time.Now()
			err := leases.Renew(r.ctx, total)
			took = time.Since(begin)
			return float64(total), err
		})
		if err != nil {
			return nil, err
		}
		sample["rate"] = float64(total) / took.Seconds()
		return sample, nil
	}}
}

// crowd measures how long a connection storm takes, and its effect on other clients' puts.
func (r *Round) crowd() (report.Sample, error) {
	idle, err := r.withProbes(func() error { sleep(r.ctx, 3*time.Second); return nil })
	if err != nil {
		return nil, err
	}
	sample, err := r.withProbes(func() error { return load.Arrive(r.ctx, r.who, r.endpoints()[0], r.N(crowd, 1)) })
	if err != nil {
		return nil, err
	}
	sample["idle_put_p99_ms"], sample["idle_put_max_ms"] = idle["put_p99_ms"], idle["put_max_ms"]
	return sample, nil
}

// secure generates certificates, and gives the cluster a port that requires them.
func (r *Round) secure() error {
	dir, err := os.MkdirTemp(r.env.Dir, "certificates-")
	if err != nil {
		return err
	}
	shown, flags, err := load.MakeCertificates(dir)
	if err != nil {
		return err
	}
	r.certified = shown
	return r.cluster.Secure(flags)
}

func (r *Round) useTLS(on bool) error {
	r.who = load.Credentials{}
	if on {
		r.who = r.certified
	}
	return nil
}

var (
	rootUser = load.Credentials{User: "root", Password: "of all"}
	someUser = load.Credentials{User: "somebody", Password: "with a role"}
)

// setUpUsers makes root, and a user whose role allows all keys. Auth stays off.
func setUpUsers(r *Round) error {
	r.users = true
	if err := warmUp(r); err != nil {
		return err
	}
	client, err := r.Client()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(r.ctx, load.CallTimeout)
	defer cancel()
	if _, err = client.RoleAdd(ctx, "everything"); err == nil {
		_, err = client.RoleGrantPermission(ctx, "everything", "\x00", "\x00", clientv3.PermissionType(clientv3.PermReadWrite))
	}
	for _, u := range []struct {
		load.Credentials
		role string
	}{{rootUser, "root"}, {someUser, "everything"}} {
		if err == nil {
			_, err = client.UserAdd(ctx, u.User, u.Password)
		}
		if err == nil {
			_, err = client.UserGrantRole(ctx, u.User, u.role)
		}
	}
	return err
}

// useAuth enables or disables auth. From then on clients log in, or don't.
func (r *Round) useAuth(on bool) error {
	if on == r.auth {
		return nil
	}
	r.who = rootUser
	client, err := r.Client()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(r.ctx, load.CallTimeout)
	defer cancel()
	if on {
		_, err = client.AuthEnable(ctx)
	} else {
		_, err = client.AuthDisable(ctx)
	}
	if err != nil {
		return err
	}
	r.auth, r.who = on, load.Credentials{}
	if on {
		r.who = someUser
	}
	return nil
}

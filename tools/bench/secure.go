package main

import (
	"context"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"rusd/tools/bench/load"
	"rusd/tools/bench/report"
)

const crowd = 1000

// overTLS measures the main RPCs with TLS.
func overTLS() Scenario {
	return Scenario{ID: "tls", Long: true, Members: 1, Paired: true, TLS: true, Setup: warmUp, Workloads: append(securedWorkloads("tls-", ", TLS"), Workload{
		ID: "tls-reconnect", Title: "connection storm: 1,000 clients connect over TLS",
		Note: "Time until every client has completed a linearizable get. " + aboutProbes, Run: alone((*Round).crowd),
	})}
}

const aboutProbes = "A probe sends a put every 5 ms, before and during the workload."

// withUsers measures the main RPCs with auth. A low bcrypt cost keeps the logins short.
func withUsers() Scenario {
	return Scenario{
		ID: "auth", Long: true, Members: 1, Paired: true, Setup: setUpUsers, Flags: []string{"--bcrypt-cost=4"}, Workloads: securedWorkloads("auth-", ", auth"),
	}
}

func securedWorkloads(prefix, suffix string) []Workload {
	return append(smallWorkloads(prefix, suffix, puts(64, 30000, 3000), puts(1000, 50000, 3000), ranges("l", 64, 50000, 5000), keepAlives(64)),
		Workload{ID: prefix + "fanout", Title: "fan-out: 1,000 watchers on one key" + suffix, Run: alone(fanOutOneKey)})
}

// loggingIn measures logins with the default cost of bcrypt.
func loggingIn() Scenario {
	return Scenario{ID: "logins", Long: true, Members: 1, Setup: setUpUsers, Workloads: []Workload{{
		ID: "auth-login", Title: "connection storm: 1,000 clients connect and authenticate",
		Note: "All clients authenticate as the same user. Time until every client has completed a linearizable get. " + aboutProbes,
		Run:  (*Round).crowd,
	}}}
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
	r.who = shown
	return r.cluster.Secure(flags)
}

var (
	rootUser = load.Credentials{User: "root", Password: "of all"}
	someUser = load.Credentials{User: "somebody", Password: "with a role"}
)

// setUpUsers makes root, and a user whose role allows all keys. It enables auth, and clients log in as that user.
func setUpUsers(r *Round) error {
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
	if err == nil {
		_, err = client.AuthEnable(ctx)
	}
	r.who.User, r.who.Password = someUser.User, someUser.Password
	return err
}

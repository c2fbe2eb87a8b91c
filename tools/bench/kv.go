package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"rusd/tools/bench/report"
)

const (
	rangeKey  = "range-key"
	keySpace  = 100000
	valueSize = 256
	// thinkTime is long enough for all server threads to go idle between two puts, as they do in most clusters.
	thinkTime = time.Millisecond
	// throughputTurns is how often the servers alternate in a round, so that a drift of the machine affects all.
	throughputTurns = 10
	costSecs        = 3
)

// smallLoad is one kind of small request from a number of clients.
type smallLoad struct {
	id, title string
	send      request
	clients   int
	total     int // requests for measuring throughput
	rate      int // requests per second for measuring costs
}

// oneMember measures the most common RPCs on a single member.
func oneMember() Scenario {
	lone := Workload{ID: "put-polite", Title: "a lone put of 256 B, 1 ms think time", Note: "The servers alternate request by request.", Run: lonePuts}
	all := smallWorkloads("", "",
		puts(1, 3000, 200), puts(64, 30000, 3000), puts(1000, 50000, 3000),
		ranges("l", 64, 50000, 5000), ranges("l", 1000, 60000, 5000),
		ranges("s", 64, 50000, 5000), ranges("s", 1000, 60000, 5000),
		smallLoad{"txn-put", "txn with one put of 256 B", txnPut, 64, 30000, 3000},
		smallLoad{"txn-mixed", "txn, even mix of puts and ranges of up to 1,000 keys", txnMixed, 64, 2500, 128},
		smallLoad{"stm", "STM, 2 of 1,000 keys per transaction, 1 written", stm, 64, 15000, 1000},
		keepAlives(64), keepAlives(1000),
	)
	// The lone put is paced too, so it runs between the costs and the throughputs.
	return Scenario{ID: "one-member", Members: 1, Paired: true, Setup: warmUp, Workloads: slices.Insert(all, len(all)/2, lone)}
}

// threeMembers measures clients that are spread over all endpoints.
func threeMembers() Scenario {
	return Scenario{ID: "three-members", Members: 3, Paired: true, Setup: warmUp, Workloads: smallWorkloads("3m-", ", 3 members",
		puts(64, 15000, 1000), puts(1000, 30000, 1000),
		ranges("l", 64, 20000, 2000), ranges("l", 1000, 40000, 2000),
	)}
}

// smallWorkloads returns two workloads for each load: its costs and its throughput. All costs come first, because a server keeps memory
// that it took at full speed, and that speed differs between the servers.
func smallWorkloads(prefix, suffix string, loads ...smallLoad) []Workload {
	var costs, throughputs []Workload
	for _, l := range loads {
		title := fmt.Sprintf("%s, %s in flight%s", l.title, report.Count(l.clients), suffix)
		costs = append(costs,
			Workload{ID: prefix + l.id + "-cost", Title: title + ": costs" + atRate(l.rate, l.clients), Run: func(r *Round) (report.Sample, error) {
				return l.cost(r, costSecs, 300*time.Millisecond)
			}})
		throughputs = append(throughputs, Workload{ID: prefix + l.id, Title: title + ": throughput", Run: l.throughput})
	}
	return append(costs, throughputs...)
}

func atRate(rate, burst int) string {
	if burst == 1 {
		return fmt.Sprintf(" at %s/s", report.Count(rate))
	}
	return fmt.Sprintf(" at %s/s in bursts of %s", report.Count(rate), report.Count(burst))
}

// cost sends bursts of one request per client to all servers at the fixed rate.
func (l smallLoad) cost(r *Round, seconds int, calm time.Duration) (report.Sample, error) {
	return l.measure(r, "paced_rate", func(p *pool) error {
		// One more request ends the interval of the last burst.
		if err := p.run(r.N(seconds*l.rate, l.clients)/l.clients*l.clients+1, r.pacer(l.rate, l.clients), l.send); err != nil {
			return err
		}
		return r.settle(calm)
	})
}

// throughput saturates one server at a time.
func (l smallLoad) throughput(r *Round) (report.Sample, error) {
	sample, err := l.measure(r, "rate", func(p *pool) (err error) {
		turn := r.N(l.total/throughputTurns, l.clients)
		for sent := 0; sent < r.N(l.total, 1) && err == nil; sent += turn {
			err = r.inTurn(func() error { return p.run(turn, nil, l.send) })
		}
		return err
	})
	// Costs depend on the rate, which differs between the servers.
	delete(sample, "cpu_ms")
	delete(sample, "written_b")
	return sample, err
}

func lonePuts(r *Round) (report.Sample, error) {
	return puts(1, 0, 0).measure(r, "paced_rate", func(p *pool) (err error) {
		begin := time.Now()
		for i := 0; i < r.N(1500, 1) && err == nil; i++ {
			err = r.inTurn(func() error { return lonePut(p) })
		}
		p.elapsed = time.Since(begin)
		return err
	})
}

func lonePut(p *pool) error {
	time.Sleep(thinkTime)
	return p.run(1, nil, putAmong(1000))
}

// measure returns the costs, the latencies and the rate of the requests that f sends, after one request per client as a warm-up.
func (l smallLoad) measure(r *Round, rateMetric string, f func(*pool) error) (report.Sample, error) {
	return r.withPool(l.clients, func(p *pool) (report.Sample, error) {
		if err := p.run(l.clients, nil, l.send); err != nil {
			return nil, err
		}
		p.latencies, p.elapsed = nil, 0
		r.awaitOthers()
		sample, err := r.Cost(func() (float64, error) {
			err := f(p)
			return float64(len(p.latencies)), err
		})
		if err == nil {
			maps.Copy(sample, percentiles(p.latencies))
			sample[rateMetric] = p.rate()
		}
		return sample, err
	})
}

func smallKey(i int) string { return fmt.Sprintf("k/%06d", i) }

func puts(clients, total, rate int) smallLoad {
	return smallLoad{fmt.Sprint("put-", clients), "put 256 B", putAmong(keySpace), clients, total, rate}
}

func putAmong(keys int) request {
	return func(ctx context.Context, c *client, _ int) error {
		_, err := c.Put(ctx, smallKey(c.choose(keys)), c.value(valueSize))
		return err
	}
}

func ranges(consistency string, clients, total, rate int) smallLoad {
	kind := map[string]string{"l": "linearizable", "s": "serializable"}[consistency]
	options := map[string][]clientv3.OpOption{"s": {clientv3.WithSerializable()}}[consistency]
	return smallLoad{fmt.Sprintf("range-%s-%d", consistency, clients), kind + " range of one key", getOne(options...), clients, total, rate}
}

func getOne(options ...clientv3.OpOption) request {
	return func(ctx context.Context, c *client, _ int) error {
		response, err := c.Get(ctx, rangeKey, options...)
		if err == nil && len(response.Kvs) != 1 {
			return fmt.Errorf("a range of one key returned %d", len(response.Kvs))
		}
		return err
	}
}

func txnPut(ctx context.Context, c *client, _ int) error {
	_, err := c.Txn(ctx).Then(clientv3.OpPut(smallKey(c.choose(keySpace)), c.value(valueSize))).Commit()
	return err
}

func txnMixed(ctx context.Context, c *client, i int) error {
	if c.choose(2) == 0 {
		return txnPut(ctx, c, i)
	}
	_, err := c.Txn(ctx).Then(clientv3.OpGet("k/", clientv3.WithPrefix(), clientv3.WithLimit(1000))).Commit()
	return err
}

func stm(ctx context.Context, c *client, _ int) error {
	read, written, value := smallKey(c.choose(1000)), smallKey(c.choose(1000)), c.value(valueSize)
	_, err := concurrency.NewSTM(c.Client, func(s concurrency.STM) error {
		s.Get(read)
		s.Get(written)
		s.Put(written, value)
		return nil
	}, concurrency.WithAbortContext(ctx), concurrency.WithIsolation(concurrency.RepeatableReads))
	return err
}

// warmUp puts the key that is read later, and makes sure that the server has served something.
func warmUp(r *Round) error {
	if err := r.putMany(1, 1, 1, itself, func(int) string { return rangeKey }, valueSize); err != nil {
		return err
	}
	return r.send(r.N(2000, 64), 64, putAmong(keySpace))
}

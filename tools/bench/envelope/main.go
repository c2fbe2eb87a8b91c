// Command envelope checks that rusd stays available wherever etcd does. It runs three members of each, with the same flags, under a grid of
// network, disk and CPU conditions, prints a Markdown table, and fails if rusd does worse. tools/bench/README.md has the method.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"rusd/tools/bench/envelope/testbed"
	"rusd/tools/bench/report"
)

type options struct {
	servers                                    []server // etcd is the first, and rusd the last
	only, dir, out                             string
	parallel, failovers                        int
	seed                                       uint64
	corners, list, keep, verbose, failoverOnly bool
}

func main() {
	var o options
	etcd := flag.String("etcd", "tools/bin/etcd", "the etcd to compare with")
	rusd := flag.String("rusd", "target/release/rusd", "the rusd to test")
	before := flag.String("before", "", "an earlier rusd that runs at the same time; needs -failover-only")
	flag.IntVar(&o.failovers, "failovers", 1, "number of times that the leader is killed in each trial")
	flag.BoolVar(&o.failoverOnly, "failover-only", false, "time so many failovers after a kill, and as many after a silent loss, without a verdict")
	flag.StringVar(&o.only, "only", "", "names of cells or shell patterns, separated by commas; empty: all")
	flag.BoolVar(&o.corners, "corners", false, "run only the corner cells, which suit a debug build")
	flag.BoolVar(&o.list, "list", false, "list the cells and exit")
	flag.IntVar(&o.parallel, "parallel", 7, "number of cells that run at the same time")
	flag.Uint64Var(&o.seed, "seed", 0, "seed for jitter, packet loss and values; 0: random")
	flag.StringVar(&o.dir, "dir", "target/envelope", "parent directory for data and logs")
	flag.BoolVar(&o.keep, "keep", false, "keep the members' logs even if the run passes")
	flag.StringVar(&o.out, "out", "", "Markdown page whose table is replaced; needs the whole grid")
	flag.BoolVar(&o.verbose, "v", false, "log each phase")
	flag.Parse()
	log.SetFlags(0)
	log.SetPrefix("envelope: ")
	if flag.NArg() > 0 {
		log.Fatalf("unexpected argument %q", flag.Arg(0))
	}
	o.servers = []server{{name: "etcd", binary: *etcd}, {name: "rusd", binary: *rusd}}
	if *before != "" {
		if !o.failoverOnly {
			log.Fatal("-before needs -failover-only")
		}
		o.servers = slices.Insert(o.servers, 1, server{name: "before", binary: *before})
	}
	// Repeated signals are ignored, because timeout(1) and make send two, and the cleanup must finish.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // a closed output must not prevent the cleanup
	if err := run(ctx, o); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, o options) (err error) {
	cells, err := selectCells(o.only, o.corners)
	page := gridMarkers
	if o.failoverOnly {
		page = failoverMarkers
		cells = slices.DeleteFunc(cells, func(c cell) bool { return c.fault != nil })
	}
	for i := range cells {
		cells[i].failovers, cells[i].failoverOnly = o.failovers, o.failoverOnly
	}
	switch {
	case err != nil:
		return err
	case o.list:
		for _, c := range cells {
			fmt.Printf("%-20s %s\n", c.name, c.conditions())
		}
		return nil
	case len(cells) == 0:
		return errors.New("the cells with a fault measure no failover")
	case o.parallel < 1 || o.failovers < 1:
		return errors.New("-parallel and -failovers must be positive")
	case o.out != "" && (o.only != "" || o.corners):
		return errors.New("-out needs the whole grid")
	case o.out != "" && o.failoverOnly && o.failovers < publishedFailoversMin:
		return fmt.Errorf("-out needs at least %d failovers", publishedFailoversMin)
	case o.out != "":
		if _, _, err := page.splitPage(o.out); err != nil {
			return err
		}
	}
	if err := probe(cells); err != nil {
		return fmt.Errorf("this needs root, /dev/net/tun and the cgroup CPU controller: %w", err)
	}
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return err
	}
	if o.dir, err = os.MkdirTemp(o.dir, "run-"); err != nil {
		return err
	}
	defer func() {
		if o.keep || (err != nil && ctx.Err() == nil) {
			log.Printf("the members' logs are in %s", o.dir)
		} else {
			_ = os.RemoveAll(o.dir)
		}
	}()
	o.seed = cmp.Or(o.seed, uint64(rand.Uint32()))
	log.Printf("%d cells, %d at a time, seed %d", len(cells), min(o.parallel, len(cells)), o.seed)
	for i := range o.servers {
		s := &o.servers[i]
		if err := s.calibrate(ctx, filepath.Join(o.dir, "calibration", s.name)); err != nil {
			return fmt.Errorf("a single member of %s doesn't work: %w", s.binary, err)
		}
	}
	began := time.Now()
	var text string
	var failed error
	if o.failoverOnly {
		if text, failed, err = measureFailovers(ctx, o, cells); err != nil {
			return err
		}
	} else {
		outcomes, err := runGrid(ctx, o, cells)
		if err != nil {
			return err
		}
		o.keep = o.keep || slices.ContainsFunc(outcomes, outcome.hadDeficit)
		text, failed = table(outcomes), judgeGrid(outcomes)
	}
	text = origin(o, began) + text
	fmt.Print(text)
	if o.out != "" {
		err = page.updatePage(o.out, text)
	}
	return errors.Join(err, failed)
}

// probe returns an error if this machine can't create the conditions of the cells.
func probe(cells []cell) error {
	var limits testbed.Limits
	for _, c := range cells {
		limits = testbed.Limits{Fsync: max(limits.Fsync, c.fsync), Cores: max(limits.Cores, c.cores)}
	}
	network, err := testbed.NewNetwork([]testbed.Limits{limits}, cell{}.link, 0)
	if err != nil {
		return err
	}
	return network.Close()
}

// runGrid returns the outcomes of the cells.
func runGrid(ctx context.Context, o options, cells []cell) ([]outcome, error) {
	outcomes := make([]outcome, len(cells))
	return outcomes, eachCell(ctx, o, cells, func(ctx context.Context, i int) error {
		outcomes[i].cell = cells[i]
		return runCell(ctx, o, &outcomes[i])
	})
}

// eachCell runs several cells at a time, the slowest first.
func eachCell(ctx context.Context, o options, cells []cell, run func(ctx context.Context, i int) error) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	order := make([]int, len(cells))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(cells[b].phaseTimeout(), cells[a].phaseTimeout()) })
	queue := make(chan int, len(order))
	for _, next := range order {
		queue <- next
	}
	close(queue)
	_ = concurrently(min(o.parallel, len(cells)), func(worker int) error {
		_ = pause(ctx, time.Duration(worker)*time.Second) // staggered, so that the cells' bursts of CPU don't coincide
		for next := range queue {
			if ctx.Err() != nil {
				break
			}
			if err := run(ctx, next); err != nil {
				abort(fmt.Errorf("%s: %w", cells[next].name, err))
			}
		}
		return nil
	})
	return context.Cause(ctx)
}

// runCell adds rounds to the outcome until the cell is decided.
func runCell(ctx context.Context, o options, out *outcome) error {
	for v := undecided; v == undecided; {
		number, began := len(out.rounds)+1, time.Now()
		results, err := runRound(ctx, o, out.cell, number)
		if err != nil {
			return err
		}
		out.rounds = append(out.rounds, round{etcd: results[0], rusd: results[1]})
		v, _ = judge(out.rounds)
		word := map[verdict]string{undecided: "another round", pass: "pass", fail: "FAIL"}[v]
		log.Printf("%s, round %d, %.0f s: %s", out.cell.name, number, time.Since(began).Seconds(), word)
	}
	return nil
}

// runRound runs one trial of each server at the same time.
func runRound(ctx context.Context, o options, c cell, number int) ([]*result, error) {
	results := make([]*result, len(o.servers))
	err := concurrently(len(results), func(i int) (err error) {
		s := o.servers[i]
		name := fmt.Sprintf("%s/%d/%s", c.name, number, s.name)
		logger := log.New(io.Discard, name+": ", log.Ltime|log.LUTC|log.Lmsgprefix)
		if o.verbose {
			logger.SetOutput(os.Stderr)
		}
		results[i], err = runTrial(ctx, s, c, filepath.Join(o.dir, name), o.seed+uint64(number), logger)
		return err
	})
	return results, err
}

// origin returns a paragraph that says where and how the table was measured.
func origin(o options, began time.Time) string {
	machine := report.ThisMachine()
	congestion, _ := os.ReadFile("/proc/sys/net/ipv4/tcp_congestion_control")
	return fmt.Sprintf("Measured on %s in %.0f s, with seed %d and up to %d cells at a time, on %s, Linux %s, TCP congestion control %s.\n\n",
		began.Format(time.DateOnly), time.Since(began).Seconds(), o.seed, o.parallel, machine.Processor(), machine.Kernel,
		strings.TrimSpace(string(congestion)))
}

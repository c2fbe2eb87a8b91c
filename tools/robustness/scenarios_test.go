//go:build ignore

// These files join the main file of etcd's robustness tests, whose functions they call. They
// compile only together with it: tools/build.sh robustness-tests.
package robustness

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/pkg/v3/expect"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
)

var listOnly = flag.Bool("list-scenarios", false, "Print the names of the scenarios instead of running them.")

// TestScenario runs each of etcd's scenarios as a subtest. etcd itself gives an exploratory scenario
// one random fault, and skips it if the server has no failpoints. Here it runs once with each fault
// that works from outside the server.
func TestScenario(t *testing.T) {
	all := scenarios.Regression(t)
	for _, scenario := range scenarios.Exploratory(t) {
		scenario.Cluster.GoFailEnabled = false
		add := func(name string, fault failpoint.Failpoint) {
			variant := scenario
			variant.Name = strings.ReplaceAll(scenario.Name, "/", "_") + "_" + name
			variant.Failpoint = fault
			all = append(all, variant)
		}
		add("Kill", failpoint.KillFailpoint)
		if scenario.Cluster.ClusterSize == 1 {
			continue
		}
		add("Replace", failpoint.MemberReplace)
		add("Delay", failpoint.DelayPeerNetwork)
		add("Drop", failpoint.DropPeerNetwork)
		add("Blackhole", failpoint.BlackholePeerNetwork)
		// This fault is available only with the smallest of the values that etcd draws for these.
		scenario.Cluster.ServerConfig.SnapshotCount = 50
		scenario.Cluster.ServerConfig.SnapshotCatchUpEntries = 100
		add("BlackholeUntilSnapshot", failpoint.BlackholeUntilSnapshot)
	}
	for _, scenario := range all {
		if *listOnly {
			fmt.Printf("%s/%s\n", t.Name(), scenario.Name)
			continue
		}
		t.Run(scenario.Name, func(t *testing.T) {
			if scenario.Cluster.GoFailEnabled {
				t.Skip("This scenario needs a failpoint.")
			}
			if scenario.Failpoint == failpoint.BlackholeUntilSnapshot && isRusd(t) {
				scenario.Failpoint = cutFromLeader{scenario.Failpoint}
			}
			cluster := launch(t, scenario)
			testRobustness(t.Context(), t, cluster.Cfg.Logger, scenario, cluster)
		})
	}
}

func isRusd(t *testing.T) bool {
	version, err := exec.Command(e2e.BinPath.Etcd, "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.Contains(string(version), "rusd")
}

// cutFromLeader makes a follower fall behind until it needs a snapshot, and checks that it gets one.
//
// etcd's fault only blocks that member's port, which does not stop rusd from replicating over the
// connection that the member has opened. So this one blocks the leader's port as well. It also lasts
// until the leader tries a snapshot, because rusd keeps its log until it has given up on the member.
// An etcd cluster keeps the original fault, as it commits nothing while its leader's port is blocked.
type cutFromLeader struct{ failpoint.Failpoint }

func (cutFromLeader) Inject(ctx context.Context, t *testing.T, _ *zap.Logger, cluster *e2e.EtcdProcessCluster, _ time.Time, _ identity.Provider) ([]report.ClientReport, error) {
	i := cluster.WaitLeader(t)
	leader, follower := cluster.Procs[i], cluster.Procs[(i+1)%len(cluster.Procs)]
	block := func(member e2e.EtcdProcess) (unblock func()) {
		port := member.PeerProxy()
		port.BlackholeRx()
		port.BlackholeTx()
		return func() { port.UnblackholeRx(); port.UnblackholeTx() }
	}
	awaitLine := func(member e2e.EtcdProcess, text string) error {
		if _, err := member.Logs().ExpectWithContext(ctx, expect.ExpectedResponse{Value: text}); err != nil {
			return fmt.Errorf("%s has not logged %q: %w", member.Config().Name, text, err)
		}
		return nil
	}

	unblockLeader := block(leader)
	lagged := failpoint.Blackhole(ctx, t, follower, cluster, true)
	unblockFollower := block(follower)
	purged := awaitLine(leader, "sending database snapshot")
	unblockLeader()
	unblockFollower()
	return nil, errors.Join(lagged, purged, awaitLine(follower, "received and saved database snapshot"))
}

// launch starts the scenario's cluster, which is killed when the test ends.
func launch(t *testing.T, scenario scenarios.TestScenario) *e2e.EtcdProcessCluster {
	e2e.BeforeTest(t)
	config := scenario.Cluster
	config.Logger = zaptest.NewLogger(t)
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithConfig(&config))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { forcestopCluster(cluster) })
	if err := failpoint.Validate(cluster, scenario.Failpoint, scenario.Profile); err != nil {
		t.Fatal(err)
	}
	return cluster
}

// TestFalsifiedHistories shows that the checks can still fail without the write-ahead log. It
// records a real history, which must pass, and then falsifies it in one place at a time.
func TestFalsifiedHistories(t *testing.T) {
	all := scenarios.Regression(t)
	scenario := all[slices.IndexFunc(all, func(s scenarios.TestScenario) bool { return s.Name == "Issue15220" })]
	cluster := launch(t, scenario)
	reports := runScenario(t.Context(), t, scenario, cluster.Cfg.Logger, cluster)
	verdict := func() error {
		requests, _, err := reconstruct(reports)
		if err != nil {
			return fmt.Errorf("history: %w", err)
		}
		return validate.ValidateAndReturnVisualize(zap.NewNop(), validate.Config{}, reports, requests, time.Minute).Error()
	}
	if err := verdict(); err != nil {
		t.Fatalf("The true history was rejected: %v", err)
	}

	// Revisions that have neither an answer nor an event are rare, so make a few.
	var vague []report.ClientReport
	for _, client := range reports {
		ops := slices.Clone(client.KeyValue)
		for i, op := range ops {
			if revision := op.Output.(model.MaybeEtcdResponse).Revision; 20 <= revision && revision < 24 {
				ops[i].Output = model.MaybeEtcdResponse{Error: "no answer"}
			}
		}
		vague = append(vague, report.ClientReport{ClientID: client.ClientID, KeyValue: ops})
	}
	undo := falsify(&reports, vague)
	if err := verdict(); err != nil {
		t.Errorf("The true history was rejected without its watches and some of its answers: %v", err)
	}
	undo()

	mustFail := func(lie, check string, undo func()) {
		defer undo()
		if err := verdict(); err == nil || !strings.HasPrefix(err.Error(), check) {
			t.Errorf("With %s, the check %q should fail, but the result is: %v", lie, check, err)
		} else {
			t.Logf("With %s: %v", lie, err)
		}
	}

	current := firstRead(t, reports, func(request, response int64) bool { return request == 0 })
	mustFail("a wrong value in a read", "linearization", falsify(&current.Value, model.ToValueOrHash("wrong")))
	past := firstRead(t, reports, func(request, response int64) bool { return 0 < request && request < response })
	mustFail("a wrong value in a read of the past", "serializable", falsify(&past.Value, model.ToValueOrHash("wrong")))

	// The reconstruction must not simply believe the watches. So all of them tell the same lie,
	// about the write that the second read has returned.
	everyWatch := func(lie func([]model.WatchEvent) []model.WatchEvent) (undo func()) {
		var undos []func()
		for _, client := range reports {
			for _, watch := range client.Watch {
				for i, response := range watch.Responses {
					undos = append(undos, falsify(&watch.Responses[i].Events, lie(slices.Clone(response.Events))))
				}
			}
		}
		return func() {
			for _, undo := range undos {
				undo()
			}
		}
	}
	isTarget := func(event model.WatchEvent) bool { return event.Revision == past.ModRevision }
	mustFail("an event that no watch delivers", "watch", everyWatch(func(events []model.WatchEvent) []model.WatchEvent {
		return slices.DeleteFunc(events, isTarget)
	}))
	mustFail("a wrong value in every watch", "watch", everyWatch(func(events []model.WatchEvent) []model.WatchEvent {
		if i := slices.IndexFunc(events, isTarget); i >= 0 {
			events[i].Value = model.ToValueOrHash("wrong")
		}
		return events
	}))

	// If the server lost an acknowledged write, a second write would get the same revision.
	for _, client := range reports {
		for _, op := range client.KeyValue {
			if response := op.Output.(model.MaybeEtcdResponse); response.Revision == past.ModRevision && reportsChange(op) {
				op.ClientId = 1 << 10
				// The reconstruction takes the write that began first, and needs the real one to go on.
				op.Call++
				op.Input = model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: []model.EtcdOperation{
					{Type: model.PutOperation, Put: model.PutOptions{Key: "lost", Value: model.ToValueOrHash("lost")}},
				}}}
				response.Txn = &model.TxnResponse{Results: make([]model.EtcdOperationResult, 1)}
				op.Output = response
				lost := report.ClientReport{KeyValue: []porcupine.Operation{op}}
				mustFail("a lost write", "linearization", falsify(&reports, append(slices.Clone(reports), lost)))
				return
			}
		}
	}
	t.Error("No write was acknowledged with the chosen revision.")
}

// falsify overwrites a value, and returns a function that restores it.
func falsify[T any](place *T, lie T) (undo func()) {
	truth := *place
	*place = lie
	return func() { *place = truth }
}

// firstRead returns a pair from the earliest read whose requested and reported revisions are
// suitable. The earliest one precedes the fault, so the write that it returns was acknowledged.
func firstRead(t *testing.T, reports []report.ClientReport, suitable func(request, response int64) bool) *model.KeyValue {
	for _, op := range operations(reports) {
		request, response := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse)
		if response.Range != nil && len(response.Range.KVs) > 0 && suitable(request.Range.Revision, response.Revision) {
			return &response.Range.KVs[0]
		}
	}
	t.Fatal("The history has no suitable read.")
	return nil
}

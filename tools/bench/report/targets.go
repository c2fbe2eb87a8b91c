package report

import (
	"fmt"
	"strings"
)

// Target is the value that a metric must reach. The limit is a ratio to etcd in the same run, or an absolute value for rusd.
type Target struct {
	Workload, Metric string
	AtLeast          bool
	Bound            float64
	Kind             Kind
}

// Kind is the reference that a target's limit is relative to.
type Kind int

const (
	// RatioToEtcd is the ratio to etcd's value in the same round.
	RatioToEtcd Kind = iota
	// Own is rusd's own value, in the metric's unit.
	Own
	// OverLogical is the ratio of rusd's disk usage to the size of its keys and values.
	OverLogical
	// OverSync is rusd's own value less the time of one fdatasync.
	OverSync
	// OverIdle is the ratio of rusd's own value to the same value on an idle server.
	OverIdle
	// OverPlain is the ratio of rusd's own value to the baseline, such as the same value without backup.
	OverPlain
	// RatioToBefore is the ratio to the earlier build of rusd.
	RatioToBefore
	// RatioToTenth is the ratio to rusd with a tenth of the data.
	RatioToTenth
	// PackagedToEtcd is like RatioToEtcd, but applies only when the packaged binary is published.
	PackagedToEtcd
)

const (
	// Tenth is the name of the server that is rusd with a tenth of the data.
	Tenth = "tenth"
	// growthMax is how many times as long an operation may take with ten times the data.
	growthMax = 12
	// serialStageGoalUs is the CPU time for each put at which a stage saturates with 250,000 puts a second.
	serialStageGoalUs = 4
)

// baselines says what each kind of ratio divides by. An asterisk stands for the target's metric.
var baselines = map[Kind]struct{ server, metric, label string }{
	RatioToEtcd:    {"etcd", "*", ""},
	PackagedToEtcd: {"etcd", "*", " if packaged"},
	RatioToBefore:  {"before", "*", " earlier rusd"},
	RatioToTenth:   {Tenth, "*", " a tenth of the data"},
	OverLogical:    {"rusd", "logical_mib", " logical size"},
	OverIdle:       {"rusd", "idle_*", " idle"},
	OverPlain:      {"rusd", "plain_*", " baseline"},
}

// Targets are the project's performance targets.
var Targets = targets()

func targets() []Target {
	var all []Target
	atLeast := func(metric string, bound float64, workloads ...string) {
		for _, w := range workloads {
			all = append(all, Target{w, metric, true, bound, RatioToEtcd})
		}
	}
	atMost := func(metric string, bound float64, workloads ...string) {
		for _, w := range workloads {
			all = append(all, Target{w, metric, false, bound, RatioToEtcd})
		}
	}
	own := func(metric string, bound float64, workloads ...string) {
		for _, w := range workloads {
			all = append(all, Target{w, metric, false, bound, Own})
		}
	}
	for variant, cpu := range map[string]float64{"1m": 0.5, "steady": 0.5, "burst": 0.45, "3m": 0.6, "no-prev": 0.5, "encrypted": 0.5} {
		id := "k8s-" + variant
		atMost("cpu_ms", cpu, id+"-load")
		atMost("progress_p50_ms", 1.0, id+"-load")
		atMost("list_s", 0.8, id+"-load")
		atMost("disk_mib", 1.0, id+"-compact")
		atMost("anon_mib", 1.0, id+"-list", id+"-pages")
	}
	atMost("event_p50_ms", 0.6, "k8s-1m-load", "k8s-steady-load", "k8s-burst-load", "k8s-no-prev-load", "k8s-encrypted-load")
	all = append(all, Target{"k8s-3m-load", "cpu_ms", false, 0.5, PackagedToEtcd})
	atMost("p50_ms", 0.92, "k8s-3m-load")
	atMost("event_p50_ms", 0.94, "k8s-3m-load")
	atLeast("nodes", 2, "node-leases")
	atMost("daily_mib", 1.0/3, "idle-control-plane")
	atMost("daily_syncs", 1, "idle-control-plane")
	atMost("cpu_s", 1.0, "k8s-1m-list")
	atMost("replicated_b", 0.2, "k8s-3m-load")
	atMost("written_b", 0.3, "k8s-1m-load", "k8s-steady-load", "k8s-burst-load", "k8s-3m-load", "k8s-no-prev-load")
	atMost("written_b", 1.0, "k8s-encrypted-load")
	atMost("peak_disk_mib", 0.3, "k8s-1m-load") // files of fixed size dominate the smaller stores
	atMost("peak_disk_mib", 1.0, "k8s-encrypted-load")
	own("disk_per_live", 0.5, "k8s-1m-compact")
	own("peak_per_live", 2.5, "incompressible")
	atMost("idle_cpu_ms", 0.4, "idle-members")
	atMost("idle_cpu_ms", 1.0, "idle-connections")
	own("closed", 0, "idle-connections")

	atMost("p50_ms", 0.8, "put-polite")
	all = append(all, Target{"put-polite", "p50_ms", false, 1, RatioToBefore})
	atMost("p99_ms", 0.8, "put-polite")
	atMost("written_b", 0.8, "put-polite")
	atLeast("rate", 1.8, "put-64", "put-1000", "3m-put-64")
	atLeast("rate", 1.0, "put-1")
	atMost("cpu_ms", 0.5, "put-1-cost", "3m-put-64-cost")
	atMost("cpu_ms", 0.45, "put-1000-cost")
	for w, cpu := range map[string]float64{"put-64-cost": 0.41, "range-l-64-cost": 0.3} {
		all = append(all, Target{w, "cpu_ms", false, cpu, RatioToEtcd}, Target{w, "cpu_ms", false, 1, RatioToBefore})
	}
	atMost("peak_mib", 1.0, "put-64", "put-64-cost", "put-1000", "3m-put-64", "small-store")
	atMost("cpu_ms", 0.3, "saturated-put", "saturated-3m-put")
	atMost("cpu_ms", 1.0, "saturated-3m-random")
	atMost("cpu_ms", 0.23, "saturated-get")
	own("thread_us", serialStageGoalUs, "saturated-put")
	atMost("get_p99_ms", 1.0, "shared-large-puts", "shared-lists")
	atMost("put_p99_ms", 1.0, "shared-large-puts", "shared-lists")
	own("thread_us", 1, "range-l-1000")
	atMost("p99_ms", 0.7, "put-1", "put-64", "put-1000")
	atLeast("rate", 1.4, "range-l-64", "range-l-1000")
	atLeast("rate", 1.25, "range-s-64", "range-s-1000")
	atMost("cpu_ms", 0.6, "range-l-1000-cost", "range-s-64-cost", "range-s-1000-cost")
	atMost("p99_ms", 0.8, "range-l-64", "range-l-1000", "range-s-64", "range-s-1000")
	atLeast("rate", 1.5, "3m-put-1000", "3m-range-l-64", "3m-range-l-1000")
	atMost("cpu_ms", 0.6, "3m-put-1000-cost", "3m-range-l-64-cost", "3m-range-l-1000-cost")
	atLeast("rate", 1.5, "txn-put", "txn-mixed", "stm")
	atMost("cpu_ms", 0.6, "txn-put-cost", "txn-mixed-cost", "stm-cost")

	atMost("p50_ms", 1.0, "usual-lists")
	atMost("time_s", 1.0, "usual-snapshot", "usual-defrag")
	own("put_max_ms", 15, "usual-snapshot", "usual-defrag")

	atMost("time_s", 0.5, "list-whole", "list-stream")
	atMost("time_s", 0.1, "list-pages")
	all = append(all, Target{"audit-put-64", "cpu_ms", false, 1.05, OverPlain})
	own("extra_mib", 64, "list-whole", "list-stream", "list-pages")
	own("put_max_ms", 50, "list-whole", "list-stream", "list-pages")
	atMost("time_s", 1.0, "snapshot-save")
	atMost("time_s", 0.7, "snapshot-restore")
	all = append(all,
		Target{"snapshot-save", "put_max_ms", false, 10, OverSync},
		Target{"compact", "put_max_ms", false, 10, OverSync},
		Target{"million", "disk_mib", false, 1.2, OverLogical},
		Target{"churn", "disk_mib", false, 3, OverLogical},
		Target{"defrag", "disk_mib", false, 1.5, OverLogical},
		Target{"defrag", "put_max_ms", false, 10, OverSync})
	atMost("rss_mib", 0.6, "fill", "million")
	atMost("time_s", 0.4, "restart")
	own("time_s", 0.3, "empty-start")
	own("engine_cpu_us", 10, MicroID)

	atMost("gap_ms", 0.9, "kill-leader", "5m-kill-leader")
	own("gap_ms", 50, "hand-over", "5m-hand-over")
	atMost("gap_ms", 0.2, "hand-over", "5m-hand-over")
	atMost("time_s", 0.5, "join")
	all = append(all, Target{"join", "put_p99_ms", false, 2, OverIdle})

	atLeast("events_rate", 1.5, "fanout-one-key", "fanout-own-keys", "fanout-streams")
	atMost("p99_ms", 0.7, "watch-latency", "watch-delivery")
	atLeast("rate", 1.4, "keep-alive-64", "keep-alive-1000")
	atMost("cpu_ms", 0.6, "keep-alive-64-cost", "keep-alive-1000-cost")
	all = append(all, Target{"watch-idle", "put_kept", true, 0.95, Own})
	atMost("watcher_kib", 0.5, "watch-memory")
	atMost("rss_mib", 1, "rewritten-small", "rewritten-large")

	for _, with := range []string{"tls-", "auth-"} {
		atMost("cpu_ms", 0.45, with+"put-64-cost", with+"put-1000-cost")
		atMost("cpu_ms", 0.6, with+"range-l-64-cost", with+"keep-alive-64-cost")
		atLeast("rate", 1.8, with+"put-64", with+"put-1000")
		atLeast("rate", 1.4, with+"range-l-64", with+"keep-alive-64")
		atLeast("events_rate", 1.5, with+"fanout")
	}
	for _, w := range []string{"tls-reconnect", "auth-login"} {
		atMost("time_s", 0.5, w)
		all = append(all, Target{w, "put_p99_ms", false, 2, OverIdle})
	}

	for _, w := range []string{"backup-put-64", "backup-put-polite"} {
		all = append(all, Target{w, "cpu_ms", false, 1.05, OverPlain}, Target{w, "p99_ms", false, 1.1, OverPlain})
	}
	own("extra_mib", 64, "backup-put-64", "backup-put-polite", "backup-base")
	own("lost_s", 5, "backup-loss")
	all = append(all, Target{"backup-restore", "time_s", false, 1.5, OverPlain})
	own("store_requests", 1.5, "backup-idle")
	all = append(all, Target{"to-etcd", "time_s", false, 2, OverPlain}, Target{"to-etcd", "peak_mib", false, 1, OverPlain})
	all = append(all, Target{"copy-first", "copy_rate", true, 30, Own})
	own("copier_mib", 200, "copy-first", "copy-follow")
	own("lag_max_ms", 1000, "copy-follow")
	// The lag counts only if the source has kept the pace, within 5 %.
	all = append(all, Target{"copy-follow", "paced_rate", true, 1900, Own}, Target{"sites-lag", "paced_rate", true, 1900, Own})
	own("lag_max_ms", 500, "sites-lag")
	for _, w := range []string{"sites-healthy", "sites-stalled", "sites-gone"} {
		all = append(all, Target{w, "p50_ms", false, 1.1, OverPlain}, Target{w, "p99_ms", false, 1.1, OverPlain})
	}
	own("time_s", 5, "sites-promote")
	own("gap_ms", 2000, "sites-switch")

	for _, members := range []string{"1m", "3m"} {
		for _, kind := range []string{"small-fast", "small-slow", "large-fast", "large-slow"} {
			w := "overload-" + members + "-" + kind
			all = append(all, Target{w, "rate", true, 0.8, OverPlain})
			atLeast("rate", 1, w)
			own("recovery_s", 5, w)
			own("elections", 0, w)
			own("expired", 0, w)
		}
	}
	atLeast("plain_rate", 1, "overload-1m-large-slow")
	own("read_b", 256+16<<10, "keys-get")
	for _, w := range []string{"keys-list", "keys-list-50", "keys-compact"} {
		all = append(all, Target{w, "cpu_ms", false, 2, RatioToTenth}, Target{w, "read_b", false, 2, RatioToTenth})
	}
	all = append(all, Target{"lease-expiry", "rate", true, 10000, Own})
	own("max_ms", 1000, "large-load")
	own("time_s", 15, "large-start")
	own("read_share", 5, "large-start")
	atMost("time_s", 0.7, "large-join", "huge-join")
	atMost("cpu_ms", 0.3, "saturated-leader")
	return all
}

// Limit returns the limit as text.
func (b Target) Limit() string {
	sign := "<="
	if b.AtLeast {
		sign = ">="
	}
	switch b.Kind {
	case OverSync:
		return fmt.Sprintf("%s %s %s + one fdatasync", sign, Format(b.Bound), MetricOf(b.Metric).Unit)
	case Own:
		return fmt.Sprintf("%s %s %s", sign, Format(b.Bound), MetricOf(b.Metric).Unit)
	default:
		return fmt.Sprintf("%s %sx%s", sign, Format(b.Bound), baselines[b.Kind].label)
	}
}

// Judgement is a target with the measured value.
type Judgement struct {
	Target   Target
	Measured string
	Known    bool
	Met      bool
}

// Judge compares the median over the rounds with the limit.
func (b Target) Judge(w *Workload) Judgement {
	j := Judgement{Target: b, Measured: "-"}
	if w == nil || b.Kind == PackagedToEtcd && w.Build.Kind != Packaged {
		return j
	}
	rusd := w.Values("rusd", b.Metric)
	var value float64
	if base, isRatio := baselines[b.Kind]; isRatio {
		r, ok := Ratios(w.Values(base.server, strings.ReplaceAll(base.metric, "*", b.Metric)), rusd)
		if !ok {
			return j
		}
		value, j.Measured = r.Median, r.String()
	} else {
		if len(rusd) == 0 {
			return j
		}
		value = Median(rusd)
		j.Measured = Format(value) + " " + MetricOf(b.Metric).Unit
		if b.Kind == OverSync {
			value -= w.Machine.SyncMs
		}
	}
	j.Known = true
	j.Met = value <= b.Bound
	if b.AtLeast {
		j.Met = value >= b.Bound || w.isAtBound("rusd", b.Metric) // The search cannot show more, whatever etcd holds.
	}
	return j
}

// Judge returns the results of a metric's targets, as far as they were measured.
func (w *Workload) Judge(metric string) (all []Judgement) {
	for _, b := range Targets {
		if j := b.Judge(w); b.Workload == w.ID && b.Metric == metric && j.Known {
			all = append(all, j)
		}
	}
	return all
}

// Verdict returns the result in one or two words.
func (j Judgement) Verdict() string {
	switch {
	case !j.Known:
		return "not measured"
	case j.Met:
		return "met"
	default:
		return "missed"
	}
}

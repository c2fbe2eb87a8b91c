package report

import "fmt"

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
	// OverPlain is the ratio of rusd's own value to the baseline, such as the same value without TLS, auth or backup.
	OverPlain
	// OverPlainRatio is the ratio to etcd's value, divided by the same ratio without TLS or auth.
	OverPlainRatio
)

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
	for _, variant := range []string{"k8s-1m", "k8s-3m", "k8s-no-prev", "k8s-encrypted"} {
		load, compact, list, pages := variant+"-load", variant+"-compact", variant+"-list", variant+"-pages"
		atMost("cpu_ms", 0.5, load)
		atLeast("rate", 1.5, load)
		atMost("event_p50_ms", 0.6, load)
		atMost("progress_p50_ms", 1.0, load)
		atMost("list_s", 0.8, load)
		atMost("cpu_s", 1.0, compact)
		atMost("cpu_s", 0.8, list, pages)
		atMost("anon_mib", 1.0, list, pages)
		written, peakDisk := 0.5, 0.35
		if variant == "k8s-encrypted" { // the targets for the disk depend on compression
			written, peakDisk = 1.0, 1.0
		}
		atMost("written_b", written, load)
		atMost("peak_disk_mib", peakDisk, load)
		if variant == "k8s-1m" {
			own("disk_per_live", 0.5, compact)
		} else { // files of fixed size dominate the smaller stores
			atMost("disk_mib", 1.0, compact)
		}
	}

	atMost("p50_ms", 0.8, "put-polite")
	atMost("p99_ms", 0.9, "put-polite")
	atMost("written_b", 0.8, "put-polite")
	atLeast("rate", 1.8, "put-64", "put-1000", "3m-put-64")
	atLeast("rate", 1.0, "put-1")
	atMost("cpu_ms", 0.5, "put-1", "3m-put-64")
	atMost("cpu_ms", 0.45, "put-64", "put-1000")
	atMost("peak_mib", 1.0, "put-64", "put-1000", "3m-put-64", "small-store")
	own("thread_us", 5, "put-1000")
	own("thread_us", 1, "range-l-1000")
	atMost("p99_ms", 0.7, "put-1", "put-64", "put-1000")
	atLeast("rate", 1.4, "range-l-64", "range-l-1000")
	atLeast("rate", 1.25, "range-s-64", "range-s-1000")
	atMost("cpu_ms", 0.6, "range-l-64", "range-l-1000", "range-s-64", "range-s-1000")
	atMost("p99_ms", 0.8, "range-l-64", "range-l-1000", "range-s-64", "range-s-1000")
	atLeast("rate", 1.5, "3m-put-1000", "3m-range-l-64", "3m-range-l-1000")
	atMost("cpu_ms", 0.6, "3m-put-1000", "3m-range-l-64", "3m-range-l-1000")
	atLeast("rate", 1.5, "txn-put", "txn-mixed", "stm")
	atLeast("read_rate", 1.5, "txn-mixed")
	atMost("cpu_ms", 0.6, "txn-put", "txn-mixed", "stm")

	atMost("p50_ms", 1.0, "usual-lists")
	atMost("time_s", 1.0, "usual-snapshot", "usual-defrag")
	own("put_max_ms", 15, "usual-snapshot", "usual-defrag")

	atMost("time_s", 0.5, "list-whole", "list-stream")
	atMost("time_s", 0.1, "list-pages")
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
	atMost("cpu_ms", 0.6, "keep-alive-64", "keep-alive-1000")
	all = append(all, Target{"watch-idle", "put_kept", true, 0.95, Own})
	atMost("watcher_kib", 0.5, "watch-idle")

	for _, w := range []string{"put-64", "put-1000", "range-l-64", "fanout", "keep-alive-64"} {
		rate := "rate"
		if w == "fanout" {
			rate = "events_rate"
		}
		all = append(all,
			Target{"tls-" + w, rate, true, 0.9, OverPlainRatio},
			Target{"tls-" + w, "cpu_ms", false, 1.1, OverPlainRatio},
			Target{"auth-" + w, "cpu_ms", false, 1.03, OverPlain})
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
	return all
}

// Limit returns the limit as text.
func (b Target) Limit() string {
	sign := "<="
	if b.AtLeast {
		sign = ">="
	}
	switch b.Kind {
	case RatioToEtcd:
		return fmt.Sprintf("%s %sx", sign, Format(b.Bound))
	case OverLogical:
		return fmt.Sprintf("%s %sx logical size", sign, Format(b.Bound))
	case OverIdle:
		return fmt.Sprintf("%s %sx idle", sign, Format(b.Bound))
	case OverPlain:
		return fmt.Sprintf("%s %sx baseline", sign, Format(b.Bound))
	case OverPlainRatio:
		return fmt.Sprintf("%s %sx baseline ratio", sign, Format(b.Bound))
	case OverSync:
		return fmt.Sprintf("%s %s %s + one fdatasync", sign, Format(b.Bound), MetricOf(b.Metric).Unit)
	default:
		return fmt.Sprintf("%s %s %s", sign, Format(b.Bound), MetricOf(b.Metric).Unit)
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
	if w == nil {
		return j
	}
	rusd := w.Values("rusd", b.Metric)
	var value float64
	switch b.Kind {
	case RatioToEtcd:
		r, ok := Ratios(w.Values("etcd", b.Metric), rusd)
		if !ok {
			return j
		}
		value, j.Measured = r.Median, r.String()
	case OverLogical:
		r, ok := Ratios(w.Values("rusd", "logical_mib"), rusd)
		if !ok {
			return j
		}
		value, j.Measured = r.Median, r.String()
	case OverIdle:
		r, ok := Ratios(w.Values("rusd", "idle_"+b.Metric), rusd)
		if !ok {
			return j
		}
		value, j.Measured = r.Median, r.String()
	case OverPlain:
		r, ok := Ratios(w.Values("rusd", "plain_"+b.Metric), rusd)
		if !ok {
			return j
		}
		value, j.Measured = r.Median, r.String()
	case OverPlainRatio:
		r, ok := Ratios(w.relative("etcd", b.Metric), w.relative("rusd", b.Metric))
		if !ok {
			return j
		}
		value, j.Measured = r.Median, r.String()
	default:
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
		j.Met = value >= b.Bound
	}
	return j
}

// relative returns the values of a metric, each divided by what it is without TLS or auth.
func (w *Workload) relative(server, metric string) []float64 {
	var all []float64
	for _, sample := range w.Samples[server] {
		if plain := sample["plain_"+metric]; plain > 0 {
			all = append(all, sample[metric]/plain)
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

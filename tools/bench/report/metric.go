package report

import "fmt"

// Metric is a measured property. Tables have their rows in the order of Metrics.
type Metric struct {
	ID, Title, Unit string
	Higher          bool // higher is better
}

// Metrics are all metrics that a workload may report.
var Metrics = []Metric{
	{"nodes", "largest cluster", "nodes", true},
	{"held_s", "measured for", "s", true},
	{"daily_mib", "disk writes", "MiB/day", false},
	{"daily_syncs", "syncs", "/day", false},
	{"rate", "throughput", "/s", true},
	{"plain_rate", "throughput, baseline", "/s", true},
	{"offered", "load offered / baseline", "x", true},
	{"recovery_s", "a small put afterwards", "s", false},
	{"renewal_s", "slowest lease renewal", "s", false},
	{"elections", "new terms", "", false},
	{"expired", "renewed leases that expired", "", false},
	{"paced_rate", "rate reached", "/s", true},
	{"events_rate", "events delivered", "/s", true},
	{"copy_rate", "keys and values copied", "MB/s", true},
	{"time_s", "time", "s", false},
	{"plain_time_s", "time, baseline", "s", false},
	{"lost_s", "acknowledged writes lost", "s", false},
	{"restart_s", "restart", "s", false},
	{"compact_s", "compaction", "s", false},
	{"hash_s", "hash", "s", false},
	{"list_s", "LIST under load", "s", false},
	{"gap_ms", "write outage", "ms", false},
	{"p50_ms", "p50", "ms", false},
	{"plain_p50_ms", "p50, baseline", "ms", false},
	{"p99_ms", "p99", "ms", false},
	{"plain_p99_ms", "p99, baseline", "ms", false},
	{"max_ms", "max", "ms", false},
	{"event_p50_ms", "watch event delay p50", "ms", false},
	{"event_p99_ms", "watch event delay p99", "ms", false},
	{"lag_p50_ms", "lag of the target p50", "ms", false},
	{"lag_p99_ms", "lag of the target p99", "ms", false},
	{"lag_max_ms", "lag of the target max", "ms", false},
	{"progress_p50_ms", "progress request p50", "ms", false},
	{"progress_p99_ms", "progress request p99", "ms", false},
	{"idle_put_p99_ms", "idle put p99", "ms", false},
	{"idle_put_max_ms", "idle put max", "ms", false},
	{"put_p99_ms", "concurrent put p99", "ms", false},
	{"plain_put_p99_ms", "concurrent put p99, baseline", "ms", false},
	{"get_p99_ms", "concurrent get p99", "ms", false},
	{"plain_get_p99_ms", "concurrent get p99, baseline", "ms", false},
	{"put_max_ms", "concurrent put max", "ms", false},
	{"get_max_ms", "concurrent get max", "ms", false},
	{"put_kept", "put throughput retained", "x", true},
	{"cpu_ms", "server CPU per 1,000 operations", "ms", false},
	{"plain_cpu_ms", "server CPU per 1,000 operations, baseline", "ms", false},
	{"cpu_factor", "server CPU / baseline", "x", false},
	{"client_cpu_ms", "load generator's CPU per 1,000 operations", "ms", false},
	{"thread_us", "CPU per operation in the busiest serial stage", "us", false},
	{"consensus_us", "CPU per operation in all consensus threads", "us", false},
	{"writer_us", "CPU per operation in the writer thread", "us", false},
	{"idle_cpu_ms", "idle server CPU", "ms/s", false},
	{"cpu_s", "server CPU", "s", false},
	{"rss_mib", "RSS", "MiB", false},
	{"peak_mib", "peak RSS", "MiB", false},
	{"plain_peak_mib", "peak RSS, baseline", "MiB", false},
	{"copier_mib", "peak RSS of the copier", "MiB", false},
	{"anon_mib", "peak anonymous memory", "MiB", false},
	{"extra_mib", "peak RSS increase", "MiB", false},
	{"watcher_kib", "memory per watcher", "KiB", false},
	{"lease_b", "memory per lease", "B", false},
	{"peak_disk_mib", "peak disk usage", "MiB", false},
	{"disk_mib", "disk usage", "MiB", false},
	{"logical_mib", "logical size", "MiB", false},
	{"disk_per_live", "disk usage per member / logical size", "x", false},
	{"peak_per_live", "peak disk usage / logical size", "times", false},
	{"snapshot_mib", "snapshot size", "MiB", false},
	{"read_b", "file reads per operation", "B", false},
	{"read_share", "share of the directory read", "%", false},
	{"written_mib", "disk writes", "MiB", false},
	{"written_b", "disk writes per operation", "B", false},
	{"replicated_b", "sent to followers per operation", "B", false},
	{"engine_cpu_us", "CPU per put (log append and apply), batch size 16", "us", false},
	{"engine_cpu64_us", "CPU per put (log append and apply), batch size 64", "us", false},
	{"append_us", "durable log append per entry, batch size 16", "us", false},
	{"apply_us", "apply per put, batch size 16", "us", false},
	{"get_us", "range of one key", "us", false},
	{"page_us", "range of 500 of 50,000 keys", "us", false},
	{"count_us", "count of 50,000 keys", "us", false},
	{"encode_us", "encoding 500 keys", "us", false},
	{"store_requests", "requests to the object store", "/min", false},
	{"nodes_max", "bound of the search", "nodes", true},
	{"keys", "keys", "", false},
	{"pods", "pods", "", false},
	{"store_mb", "keys and values", "MB", false},
	{"closed", "connections closed by the server", "", false},
	{"retries", "retried requests", "", false},
	{"errors", "failed operations", "", false},
}

// MetricOf returns the metric with this id. An unknown id is a bug.
func MetricOf(id string) Metric {
	for _, m := range Metrics {
		if m.ID == id {
			return m
		}
	}
	panic("report: no metric " + id)
}

// Sample holds the measurements of one run of a workload on one server, by metric id.
type Sample map[string]float64

// Format returns a value with three or four significant digits, and with separated thousands.
func Format(v float64) string {
	switch {
	case v == 0:
		return "0"
	case v < 0:
		return "-" + Format(-v)
	case v >= 999.5:
		return thousands(int64(v + 0.5))
	case v >= 99.95:
		return fmt.Sprintf("%.0f", v)
	case v >= 9.995:
		return fmt.Sprintf("%.1f", v)
	case v >= 0.0995:
		return fmt.Sprintf("%.2f", v)
	default:
		return fmt.Sprintf("%.3f", v)
	}
}

// Count formats an integer with thousands separators.
func Count(n int) string { return thousands(int64(n)) }

func thousands(n int64) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}

//! Encoder for the Prometheus text exposition format. Each scrape builds a new page.

use rusd_storage::measure::{Counter, Histogram, HistogramSnapshot};
use std::fmt::{Display, Write as _};

/// The metric families of a scrape, each with its name and text. A family without series is
/// omitted, as in etcd's client library.
#[derive(Default)]
pub(super) struct Page(Vec<(String, String)>);

/// Names and values, in the order of the family's labels.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

impl Page {
    /// Returns the text of all families, sorted by their names.
    pub fn into_text(mut self) -> Vec<u8> {
        self.0.sort_by(|(one, _), (other, _)| one.cmp(other));
        self.0.into_iter().map(|(_, text)| text).collect::<String>().into_bytes()
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, counter: &Counter) {
        self.count(name, help, counter.get());
    }
    /// Adds a counter without labels that has this value.
    pub fn count(&mut self, name: &str, help: &str, value: u64) {
        self.counters(name, help).add(&[], value);
    }
    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.gauges(name, help).add(&[], value);
    }
    /// Adds a histogram without labels.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.histograms(name, help).add(&[], &histogram.observed());
    }
    /// Adds an empty summary, with the quantiles that Go reports.
    pub fn empty_summary(&mut self, name: &str, help: &str) {
        let mut family = self.family(name, help, "summary");
        let mut series = family.series(&[]);
        for quantile in ["0", "0.25", "0.5", "0.75", "1"] {
            series.sample("", Some(("quantile", &quantile)), 0.0);
        }
        series.sample("_sum", None, 0.0);
        series.sample("_count", None, 0.0);
    }
    /// Begins a family of counters with labels.
    pub fn counters(&mut self, name: &str, help: &str) -> Counters<'_> {
        Counters(self.family(name, help, "counter"))
    }
    /// Begins a family of gauges with labels.
    pub fn gauges(&mut self, name: &str, help: &str) -> Gauges<'_> {
        Gauges(self.family(name, help, "gauge"))
    }
    /// Begins a family of histograms with labels.
    pub fn histograms(&mut self, name: &str, help: &str) -> Histograms<'_> {
        Histograms(self.family(name, help, "histogram"))
    }

    fn family(&mut self, name: &str, help: &str, kind: &'static str) -> Family<'_> {
        Family {
            page: self,
            name: name.into(),
            help: escaped(help, false),
            kind,
            series: Vec::new(),
        }
    }
}

/// A family that is added to its page when it is dropped.
struct Family<'a> {
    page: &'a mut Page,
    name: String,
    help: String,
    kind: &'static str,
    /// The labels of each series as text, and its samples.
    series: Vec<(String, String)>,
}

impl Family<'_> {
    /// Begins a series. It has at least one sample.
    fn series(&mut self, labels: Labels<'_>) -> Series<'_> {
        let labels: Vec<String> = labels
            .iter()
            .map(|(name, value)| format!("{name}=\"{}\"", escaped(value, true)))
            .collect();
        self.series.push((labels.join(","), String::new()));
        let (labels, text) = self.series.last_mut().expect("it was added just now");
        Series { name: &self.name, labels, text }
    }
}

impl Drop for Family<'_> {
    fn drop(&mut self) {
        if self.series.is_empty() {
            return;
        }
        self.series.sort_unstable();
        let mut text = format!("# HELP {0} {1}\n# TYPE {0} {2}\n", self.name, self.help, self.kind);
        text.extend(self.series.iter().map(|(_, samples)| samples.as_str()));
        self.page.0.push((std::mem::take(&mut self.name), text));
    }
}

/// One series of a family, which is being written.
struct Series<'a> {
    name: &'a str,
    labels: &'a str,
    text: &'a mut String,
}

impl Series<'_> {
    /// Writes a sample. `suffix` is appended to the family's name, and `label` to the series'
    /// labels.
    fn sample(&mut self, suffix: &str, label: Option<(&str, &dyn Display)>, value: f64) {
        let comma = if self.labels.is_empty() { "" } else { "," };
        // Writing to a string can't fail.
        let _ = match label {
            Some((name, label)) => writeln!(
                self.text,
                "{}{suffix}{{{}{comma}{name}=\"{label}\"}} {value}",
                self.name, self.labels
            ),
            None if self.labels.is_empty() => writeln!(self.text, "{}{suffix} {value}", self.name),
            None => writeln!(self.text, "{}{suffix}{{{}}} {value}", self.name, self.labels),
        };
    }
}

/// Escapes a string. Quotes are escaped in label values, but not in help.
fn escaped(text: &str, with_quotes: bool) -> String {
    // The format has an escape for newlines, but none for other control characters.
    let lines =
        text.split('\n').map(|line| rusd_gocompat::escape_unprintable(line).replace('\\', r"\\"));
    let text = lines.collect::<Vec<_>>().join(r"\n");
    if with_quotes { text.replace('"', "\\\"") } else { text }
}

/// A family of counters.
pub(super) struct Counters<'a>(Family<'a>);

impl Counters<'_> {
    /// Adds one series.
    pub fn add(&mut self, labels: Labels<'_>, value: u64) {
        self.add_float(labels, value as f64);
    }
    /// Adds one series with a fractional value.
    pub fn add_float(&mut self, labels: Labels<'_>, value: f64) {
        self.0.series(labels).sample("", None, value);
    }
}

/// A family of gauges.
pub(super) struct Gauges<'a>(Family<'a>);

impl Gauges<'_> {
    /// Adds one series.
    pub fn add(&mut self, labels: Labels<'_>, value: f64) {
        self.0.series(labels).sample("", None, value);
    }
}

/// A family of histograms.
pub(super) struct Histograms<'a>(Family<'a>);

impl Histograms<'_> {
    /// Adds one series.
    pub fn add(&mut self, labels: Labels<'_>, observed: &HistogramSnapshot) {
        let mut series = self.0.series(labels);
        for (bound, count) in &observed.buckets {
            series.sample("_bucket", Some(("le", bound)), *count as f64);
        }
        series.sample("_bucket", Some(("le", &"+Inf")), observed.count as f64);
        series.sample("_sum", None, observed.sum);
        series.sample("_count", None, observed.count as f64);
    }
    /// Adds one series, if anything was observed.
    pub fn add_if_observed(&mut self, labels: Labels<'_>, histogram: &Histogram) {
        let observed = histogram.observed();
        if observed.count > 0 {
            self.add(labels, &observed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_prometheus_reads() {
        let mut page = Page::default();
        let mut family = page.counters("b_total", "With \"quotes\", a \\ and\ntwo lines.");
        family.add(&[("name", "z"), ("type", "1")], 1 << 53);
        family.add(&[("name", "a \"b\" \\\n"), ("type", "2")], 0);
        drop(family);
        page.counters("empty_total", "Nothing.");
        page.gauge("a", "A part.", 0.25);
        let observed =
            HistogramSnapshot { buckets: vec![(0.005, 1), (1.0, 3)], count: 4, sum: 7.5 };
        page.histograms("c_seconds", "Plain.").add(&[], &observed);
        page.histograms("d_seconds", "Labelled.").add(&[("of", "x")], &observed);
        page.empty_summary("e", "Nothing.");
        let want = r#"# HELP a A part.
# TYPE a gauge
a 0.25
# HELP b_total With "quotes", a \\ and\ntwo lines.
# TYPE b_total counter
b_total{name="a \"b\" \\\n",type="2"} 0
b_total{name="z",type="1"} 9007199254740992
# HELP c_seconds Plain.
# TYPE c_seconds histogram
c_seconds_bucket{le="0.005"} 1
c_seconds_bucket{le="1"} 3
c_seconds_bucket{le="+Inf"} 4
c_seconds_sum 7.5
c_seconds_count 4
# HELP d_seconds Labelled.
# TYPE d_seconds histogram
d_seconds_bucket{of="x",le="0.005"} 1
d_seconds_bucket{of="x",le="1"} 3
d_seconds_bucket{of="x",le="+Inf"} 4
d_seconds_sum{of="x"} 7.5
d_seconds_count{of="x"} 4
# HELP e Nothing.
# TYPE e summary
e{quantile="0"} 0
e{quantile="0.25"} 0
e{quantile="0.5"} 0
e{quantile="0.75"} 0
e{quantile="1"} 0
e_sum 0
e_count 0
"#;
        assert_eq!(String::from_utf8(page.into_text()).expect("text"), want);
    }
}

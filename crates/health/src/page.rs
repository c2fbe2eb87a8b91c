//! A page from a member's HTTP endpoints, and a reader for the Prometheus text of `/metrics`.

use http::{Response, StatusCode, header};

/// An HTTP/1 response.
#[derive(Clone, Debug, Default)]
pub struct HttpResponse {
    /// The `Date` header, in Unix seconds.
    pub date_secs: Option<i64>,
    /// The body. Empty unless the status is 200.
    pub text: String,
}

impl HttpResponse {
    /// Keeps what the checks need of a response.
    pub fn read(response: &Response<impl AsRef<[u8]>>) -> Self {
        let date = response.headers().get(header::DATE).and_then(|date| date.to_str().ok());
        let date = date.and_then(|date| chrono::DateTime::parse_from_rfc2822(date).ok());
        let body: &[u8] =
            if response.status() == StatusCode::OK { response.body().as_ref() } else { &[] };
        Self {
            date_secs: date.map(|date| date.timestamp()),
            text: String::from_utf8_lossy(body).into_owned(),
        }
    }

    /// The value of a series. `name` includes its labels, if any.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let values =
            self.text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        values.filter_map(|value| value.trim().parse().ok()).next()
    }

    /// The label value of an info metric with a single label.
    pub fn label(&self, name: &str) -> Option<&str> {
        let labels =
            self.text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{'));
        labels.filter_map(|label| label.split('"').nth(1)).next()
    }

    /// The values of `label` for each non-zero series of a metric.
    pub fn labels<'p>(&'p self, name: &'p str, label: &'p str) -> impl Iterator<Item = &'p str> {
        let series = self
            .text
            .lines()
            .filter_map(move |line| line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once("} "));
        let on =
            series.filter(|(_, value)| value.trim().parse::<f64>().is_ok_and(|value| value != 0.0));
        on.filter_map(move |(labels, _)| {
            labels
                .split(',')
                .find_map(|pair| pair.strip_prefix(label)?.strip_prefix("=\"")?.strip_suffix('"'))
        })
    }
}

#[test]
fn parses_date_and_metrics() {
    let read = |status: u16, date: &str, body: &str| {
        let response = Response::builder().status(status).header(header::DATE, date).body(body);
        HttpResponse::read(&response.expect("a valid response"))
    };
    let metrics = read(
        200,
        "Thu, 01 Jan 1970 00:01:00 GMT",
        "# HELP a b\na_more 1\na 2.5e+01\nb{side=\"peer\"} -3\nv{server_version=\"3.7.4\"} 1\n",
    );
    assert_eq!(
        (metrics.date_secs, metrics.metric("a"), metrics.metric("b{side=\"peer\"}")),
        (Some(60), Some(25.0), Some(-3.0))
    );
    assert_eq!(
        (metrics.label("v"), metrics.label("a"), metrics.metric("v")),
        (Some("3.7.4"), None, None)
    );
    let peers =
        read(200, "", "p{Local=\"1\",Remote=\"2\"} 1\np{Local=\"1\",Remote=\"3\"} 0\np 1\n");
    assert_eq!(peers.labels("p", "Remote").collect::<Vec<_>>(), ["2"]);
    let refused = read(404, "nonsense", "a 1\n");
    assert_eq!((refused.date_secs, refused.metric("a")), (None, None));
}

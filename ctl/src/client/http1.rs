//! A minimal HTTP/1 client for members' HTTP endpoints, and a reader for Prometheus text from
//! `/metrics`.

use rusd_transport::Stream;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// With many histograms, a member's metrics take a few hundred KiB.
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// An HTTP/1 response.
#[derive(Clone, Debug, Default)]
pub struct HttpResponse {
    /// The `Date` header, in Unix seconds.
    pub date_secs: Option<i64>,
    /// The body. Empty unless the status is 200.
    pub text: String,
}

/// Sends a GET request. The server closes the connection after responding.
pub async fn http_get(stream: &mut Stream, path: &str) -> io::Result<HttpResponse> {
    // An HTTP/1.0 response is not chunked and ends with the connection.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).await?;
    let mut response = Vec::new();
    match stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await {
        // Some servers close a TLS connection without `close_notify`.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof || response.is_empty() => {
            return Err(error);
        }
        _ => {}
    }
    Ok(HttpResponse::read(&String::from_utf8_lossy(&response)))
}

impl HttpResponse {
    fn read(response: &str) -> Self {
        let (head, text) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
        let is_ok = head.split(' ').nth(1) == Some("200");
        let date = head
            .lines()
            .filter_map(|line| line.split_once(':'))
            .find(|(name, _)| name.eq_ignore_ascii_case("date"));
        let date =
            date.and_then(|(_, date)| chrono::DateTime::parse_from_rfc2822(date.trim()).ok());
        Self {
            date_secs: date.map(|date| date.timestamp()),
            text: if is_ok { text.to_owned() } else { String::new() },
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
    let metrics = HttpResponse::read(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\ndate: Thu, 01 Jan 1970 00:01:00 GMT\r\n\r\n\
         # HELP a b\na_more 1\na 2.5e+01\nb{side=\"peer\"} -3\nv{server_version=\"3.7.4\"} 1\n",
    );
    assert_eq!(
        (metrics.date_secs, metrics.metric("a"), metrics.metric("b{side=\"peer\"}")),
        (Some(60), Some(25.0), Some(-3.0))
    );
    assert_eq!(
        (metrics.label("v"), metrics.label("a"), metrics.metric("v")),
        (Some("3.7.4"), None, None)
    );
    let peers = HttpResponse::read(
        "HTTP/1.1 200 OK\r\n\r\np{Local=\"1\",Remote=\"2\"} 1\np{Local=\"1\",Remote=\"3\"} 0\np \
         1\n",
    );
    assert_eq!(peers.labels("p", "Remote").collect::<Vec<_>>(), ["2"]);
    let refused = HttpResponse::read("HTTP/1.0 404 Not Found\r\nDate: nonsense\r\n\r\na 1\n");
    assert_eq!((refused.date_secs, refused.metric("a")), (None, None));
    assert_eq!(HttpResponse::read("").text, "");
}

//! The retry rules and errors, against servers that fail in a chosen way.

use crate::http1::{self, HttpError};
use crate::{Client, ClientInner, Code, ConnectError, EndpointConnector, Method, Options, method};
use bytes::Bytes;
use rusd_transport::{DialError, Dialer};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Disconnect,
    Unavailable,
    Reset(h2::Reason),
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    (listener, url)
}

/// A client of a server whose first RPC meets `fault`, and the number of RPCs that have arrived.
/// Later ones get `NotFound`.
async fn faulty(fault: Fault) -> (Client, Arc<AtomicUsize>) {
    let (listener, url) = listen().await;
    let arrived = Arc::new(AtomicUsize::new(0));
    let counter = arrived.clone();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let counter = counter.clone();
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(socket).await.expect("HTTP/2");
                while let Some(Ok((_, mut respond))) = connection.accept().await {
                    let code = match (counter.fetch_add(1, Ordering::Relaxed), fault) {
                        (0, Fault::Disconnect) => return,
                        (0, Fault::Reset(reason)) => {
                            respond.send_reset(reason);
                            continue;
                        }
                        (0, Fault::Unavailable) => Code::Unavailable,
                        _ => Code::NotFound,
                    };
                    let response = tonic::Status::new(code, "").into_http::<()>();
                    respond.send_response(response, true).expect("the stream is open");
                }
            });
        }
    });
    let options = Options::new(vec![url], EndpointConnector::new(Dialer::default()));
    (ClientInner::new(options).expect("an endpoint"), arrived)
}

#[tokio::test]
async fn a_write_is_sent_again_only_if_no_server_has_processed_it() {
    let outcome = async |method: Method, fault| {
        let (client, arrived) = faulty(fault).await;
        let failure = client.call::<(), ()>(method, (), None).await.expect_err("all RPCs fail");
        (failure.code, arrived.load(Ordering::Relaxed))
    };
    for fault in [Fault::Disconnect, Fault::Unavailable, Fault::Reset(h2::Reason::INTERNAL_ERROR)] {
        assert_eq!(outcome(method::PUT, fault).await, (Code::Unavailable, 1), "{fault:?}");
        assert_eq!(outcome(method::RANGE, fault).await, (Code::NotFound, 2), "{fault:?}");
    }
    let refused = Fault::Reset(h2::Reason::REFUSED_STREAM);
    assert_eq!(outcome(method::PUT, refused).await, (Code::NotFound, 2));
}

/// A server that responds to all that it reads with these bytes.
async fn responding(response: &'static [u8]) -> String {
    let (listener, url) = listen().await;
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            while socket.read(&mut [0; 4096]).await.is_ok_and(|read| read > 0) {
                let _ = socket.write_all(response).await;
            }
        }
    });
    url
}

const CHUNKED: &[u8] =
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n";

#[tokio::test]
async fn a_failed_connection_names_its_step() {
    let connector = EndpointConnector::new(Dialer::default());
    let error = async |url: &str| connector.connect(url).await.expect_err("no gRPC server");
    assert!(matches!(error("127.0.0.1").await, ConnectError::Address(_)));
    assert!(matches!(error(&responding(CHUNKED).await).await, ConnectError::Preface(_)));
    let plain = responding(CHUNKED).await.replace("http", "https");
    assert_eq!(error(&plain).await, ConnectError::Handshake(DialError::NotTls.to_string()));
    let closed = listen().await.1.replace("http://", "");
    assert_eq!(
        error(&closed).await.to_string(),
        format!(
            "connection error: desc = \"transport: Error while dialing: dial tcp {closed}: \
             connect: connection refused\""
        )
    );
}

#[tokio::test]
async fn http_responses_are_bounded_and_share_a_connection() {
    let dial = async |response| {
        Dialer::default().dial(&[responding(response).await]).await.expect("it listens")
    };
    let mut stream = dial(CHUNKED).await;
    let response = http1::get(&mut stream, "localhost", "/", 2).await.expect("a response");
    assert_eq!(response.into_body(), Bytes::from("ab"));
    let second = http1::get(&mut stream, "localhost", "/", 1).await;
    assert!(matches!(second, Err(HttpError::TooLarge(1))), "{second:?}");
    let garbage = http1::get(&mut dial(&b"garbage"[..]).await, "localhost", "/", 1).await;
    assert!(matches!(garbage, Err(HttpError::Protocol(_))), "{garbage:?}");
}

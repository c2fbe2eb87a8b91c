//! A TCP relay between a client and a member, which fails at a message that the test chooses.

use crate::TEST_TIMEOUT;
use std::io;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};

/// Its tasks end with the test's runtime.
pub struct Relay {
    /// The host and port for the client.
    pub address: String,
    /// While this is false, every connection is closed.
    pub is_up: watch::Sender<bool>,
    pub requests: Direction,
    pub responses: Direction,
}

/// The messages of one direction.
#[derive(Default)]
pub struct Direction(Mutex<Option<(Vec<u8>, oneshot::Sender<Held>)>>);

/// A message that waits in the relay. Dropping it closes its connection.
pub struct Held(oneshot::Sender<()>);

impl Held {
    pub fn deliver(self) {
        let _ = self.0.send(());
    }
}

impl Relay {
    /// Relays to a port of the loopback address.
    pub async fn start(port: u16) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let (requests, responses) = Default::default();
        let relay =
            Arc::new(Self { address, is_up: watch::Sender::new(true), requests, responses });
        let shared = relay.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().serve(client, port));
            }
        });
        relay
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream, port: u16) -> io::Result<()> {
        let mut member = TcpStream::connect(("127.0.0.1", port)).await?;
        member.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let ((from_client, to_client), (from_member, to_member)) = (client.split(), member.split());
        let mut is_up = self.is_up.subscribe();
        tokio::select! {
            biased;
            _ = is_up.wait_for(|is_up| !is_up) => Ok(()),
            ended = self.requests.copy(from_client, to_member) => ended,
            ended = self.responses.copy(from_member, to_client) => ended,
        }
    }
}

impl Direction {
    /// Stops the next message that contains `marker`. An empty marker is in every message.
    pub fn hold(&self, marker: &[u8]) -> impl Future<Output = Held> + use<> {
        let (sender, held) = oneshot::channel();
        *self.0.lock().expect("no panic") = Some((marker.to_vec(), sender));
        async {
            let held = tokio::time::timeout(TEST_TIMEOUT, held).await;
            held.expect("a message with the marker").expect("no newer marker")
        }
    }

    /// Closes the connection at the next message that contains `marker`.
    pub fn cut_at(&self, marker: &str) {
        drop(self.hold(marker.as_bytes()));
    }

    /// Whether the marker has yet to come.
    pub fn is_armed(&self) -> bool {
        self.0.lock().expect("no panic").is_some()
    }

    async fn copy(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        while let length @ 1.. = from.read(&mut buffer).await? {
            let bytes = &buffer[..length];
            let has = |marker: &[u8]| (0..length).any(|at| bytes[at..].starts_with(marker));
            let armed = self.0.lock().expect("no panic").take_if(|(marker, _)| has(marker));
            if let Some((_, test)) = armed {
                let (held, delivered) = oneshot::channel();
                drop(test.send(Held(held)));
                if delivered.await.is_err() {
                    break;
                }
            }
            to.write_all(bytes).await?;
        }
        Ok(())
    }
}

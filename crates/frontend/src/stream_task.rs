//! The task of one HTTP/2 stream.
//!
//! hyper polls a response's body only while the client accepts data. So the body cannot end a
//! stream whose client has stopped reading. This task can: it drops the stream, which resets it.

use futures::future::BoxFuture;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use tokio::time::{Instant, Sleep, sleep_until};

tokio::task_local! {
    static RESET_AT: Cell<Option<Instant>>;
}

/// Runs a stream in a task of its own.
pub fn spawn(mut stream: BoxFuture<'static, ()>) {
    let mut timer: Option<Pin<Box<Sleep>>> = None;
    let running = poll_fn(move |cx| {
        if stream.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        if let Some(at) = RESET_AT.with(Cell::take) {
            timer = Some(Box::pin(sleep_until(at)));
        }
        timer.as_mut().map_or(Poll::Pending, |timer| timer.as_mut().poll(cx))
    });
    tokio::spawn(RESET_AT.scope(Cell::new(None), running));
}

/// Resets the calling stream unless it has ended by then. A small call has no task and only a small
/// response, so it is left alone.
pub fn reset_at(at: Instant) {
    let _ = RESET_AT.try_with(|reset_at| reset_at.set(Some(at)));
}

//! Streams an HTTP response body as it is produced.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::Frame;
use tokio::sync::mpsc;

/// A response body fed from a channel. A `None` item aborts the response.
pub(super) struct Streamed(pub(super) mpsc::Receiver<Option<Bytes>>);

/// The error that aborts an incomplete response.
#[derive(Debug)]
pub(super) struct Cut;

impl std::fmt::Display for Cut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the stream ended too early")
    }
}

impl std::error::Error for Cut {}

impl hyper::body::Body for Streamed {
    type Data = Bytes;
    type Error = Cut;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Cut>>> {
        self.0.poll_recv(context).map(|buffer| match buffer {
            Some(Some(buffer)) => Some(Ok(Frame::data(buffer))),
            Some(None) => Some(Err(Cut)),
            None => None,
        })
    }
}

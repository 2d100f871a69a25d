//! Streams an HTTP response body as it is produced.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::Frame;
use tokio::sync::mpsc;

/// A response body fed from a channel. A `None` item aborts the response.
pub(crate) struct StreamingBody(pub(crate) mpsc::Receiver<Option<Bytes>>);

/// The error that aborts an incomplete response.
#[derive(Debug)]
pub(crate) struct StreamAborted;

impl std::fmt::Display for StreamAborted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the stream ended prematurely")
    }
}

impl std::error::Error for StreamAborted {}

impl hyper::body::Body for StreamingBody {
    type Data = Bytes;
    type Error = StreamAborted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StreamAborted>>> {
        self.0.poll_recv(context).map(|buffer| match buffer {
            Some(Some(buffer)) => Some(Ok(Frame::data(buffer))),
            Some(None) => Some(Err(StreamAborted)),
            None => None,
        })
    }
}

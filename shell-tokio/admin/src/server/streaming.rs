//! Streams an HTTP response body as it is produced.

use std::io;
use std::marker::PhantomData;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::stream::try_unfold;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Aborting a response drops its unsent data, so an error line gets this long to reach the client.
const ABORT_DELAY: Duration = Duration::from_millis(225);

const ARRAY_BUFFER_BYTES: usize = 64 << 10;

/// Returns a body that is complete only after a `None`. If the sender is dropped before that, the
/// response is aborted, which every HTTP client sees as an error.
pub(crate) fn streaming_body(buffers: mpsc::Receiver<Option<Bytes>>) -> Body {
    Body::from_stream(try_unfold(buffers, |mut buffers| async {
        let Some(next) = buffers.recv().await else {
            sleep(ABORT_DELAY).await;
            return Err(io::Error::other("the stream ended prematurely"));
        };
        Ok(next.map(|buffer| (buffer, buffers)))
    }))
}

/// Returns a body that is aborted as soon as `end` is ready.
pub(crate) fn abort_when(body: Body, end: impl Future<Output = ()> + Send + 'static) -> Body {
    let state = (body.into_data_stream(), Box::pin(end));
    Body::from_stream(try_unfold(state, |(mut data, mut end)| async {
        let next = tokio::select! {
            biased;
            () = &mut end => Err(axum::Error::new("the stream was ended")),
            next = data.try_next() => next,
        };
        next.map(|next| next.map(|buffer| (buffer, (data, end))))
    }))
}

/// A JSON array that can be too large to build in memory.
pub(crate) struct JsonArray<T> {
    buffers: mpsc::Receiver<Option<Bytes>>,
    items: PhantomData<T>,
}

/// Writes a [`JsonArray`]. Unless it is finished, the response is aborted.
pub(crate) struct ArrayWriter<T> {
    to: mpsc::Sender<Option<Bytes>>,
    buffer: Vec<u8>,
    is_empty: bool,
    items: PhantomData<T>,
}

type ClientGone = mpsc::error::SendError<Option<Bytes>>;

impl<T> JsonArray<T> {
    pub(crate) fn new() -> (JsonArray<T>, ArrayWriter<T>) {
        let (to, buffers) = mpsc::channel(1);
        let items = PhantomData;
        let writer = ArrayWriter {
            to,
            buffer: b"[".to_vec(),
            is_empty: true,
            items,
        };
        (JsonArray { buffers, items }, writer)
    }
}

impl<T> IntoResponse for JsonArray<T> {
    fn into_response(self) -> Response {
        (
            [(CONTENT_TYPE, "application/json")],
            streaming_body(self.buffers),
        )
            .into_response()
    }
}

impl<T: Serialize> ArrayWriter<T> {
    pub(crate) async fn push(&mut self, item: T) -> Result<(), ClientGone> {
        if !std::mem::take(&mut self.is_empty) {
            self.buffer.push(b',');
        }
        serde_json::to_writer(&mut self.buffer, &item).expect("it is serializable");
        if self.buffer.len() >= ARRAY_BUFFER_BYTES {
            self.to
                .send(Some(std::mem::take(&mut self.buffer).into()))
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn finish(mut self) -> Result<(), ClientGone> {
        self.buffer.push(b']');
        self.to.send(Some(self.buffer.into())).await?;
        self.to.send(None).await
    }
}

#[cfg(test)]
#[tokio::test]
async fn response_is_aborted_if_its_producer_panics() {
    for completes in [true, false] {
        let (sender, buffers) = mpsc::channel(1);
        tokio::spawn(async move {
            sender.send(Some("a line".into())).await?;
            assert!(completes, "the panic under test");
            sender.send(None).await
        });
        let body = axum::body::to_bytes(streaming_body(buffers), usize::MAX).await;
        assert_eq!(body.ok(), completes.then(|| "a line".into()));
    }
}

//! Streams an HTTP response body as it is produced.

use std::io;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::try_unfold;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Aborting a response drops its unsent data, so an error line gets this long to reach the client.
const ABORT_DELAY: Duration = Duration::from_millis(225);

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

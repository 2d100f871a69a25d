//! Passes the requests of a client's statements to the node.

use std::pin::pin;

use kingbus_platform::os;
use kingbus_server::{Input, NodeReply, NodeRequest};
use kingbus_store::node::audit;
use tokio::io::AsyncReadExt;
use tracing::{Instrument as _, info_span};

use super::super::client_writer::ClientWriter;
use super::{CloseReason, Connection};

/// Read size while a statement waits. Clients rarely send anything then but COM_QUIT.
const READ_BYTES: usize = 256;

impl Connection<'_> {
    /// Executes a request and gives the reply to the session. A request that only waits is abandoned
    /// if the client disconnects or on KILL QUERY; all others run to completion.
    pub(super) async fn ask(
        &mut self,
        line: &mut ClientWriter,
        request: NodeRequest,
    ) -> Result<(), CloseReason> {
        let only_waits = matches!(
            request,
            NodeRequest::Wait(..) | NodeRequest::WaitForPosition(..)
        );
        let (user, share) = (line.session.user().to_owned(), line.session.share().clone());
        let reply = async {
            tokio::select! {
                biased;
                () = self.place.interrupt.notified(), if only_waits => NodeReply::Interrupted,
                reply = self.port.answer(request, &user, &share) => reply,
            }
        };
        let actor = format!("{user} (SQL, {})", self.address.ip());
        let reply = audit::on_behalf_of(Some(actor), reply);
        // Include the client address in log lines about the query.
        let mut reply = pin!(
            reply.instrument(info_span!(parent: &self.port.span(), "client", at = %self.address))
        );
        let mut input = [0; READ_BYTES];
        // The session closes if the client sends more than it can hold.
        while line.session.is_logged_in() {
            tokio::select! {
                biased;
                told = &mut reply => {
                    let unix_time = os::unix_time();
                    line.session.step(Input::NodeReply { told, unix_time });
                    break;
                }
                read = self.stream.read(&mut input), if only_waits => {
                    let (bytes, unix_time) = (&input[..read?], os::unix_time());
                    if bytes.is_empty() {
                        return Err(CloseReason("the client closed the connection".to_owned()));
                    }
                    line.session.step(Input::Received { bytes, unix_time });
                }
            }
        }
        Ok(())
    }
}

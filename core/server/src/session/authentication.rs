//! Takes a session from the handshake response to its first command.

use kingbus_api::input::bare_host;
use kingbus_protocol::accounts::Requires;
use kingbus_protocol::auth;

use super::{Output, Phase, Session, printable};
use crate::compressed::CompressedStream;
use crate::errors;
use crate::handshake::{self, Response, Tls};
use crate::login::{Login, Step};
use crate::result::SqlError;

impl Session {
    pub(super) fn login(&mut self, payload: &[u8]) {
        if let Phase::Login(login) = &mut self.phase {
            let step = login.receive(payload);
            return self.login_step(step);
        }
        let greeting = self.greeting.as_ref().expect("a greeted client");
        if !self.encrypted && handshake::asks_for_tls(payload, greeting) {
            self.encrypted = true;
            // Bytes after the request are the start of the client's TLS handshake.
            let begun = self.input.split().freeze();
            return self.outputs.push_back(Output::Encrypt(begun));
        }
        let Some(response) = handshake::parse_response(payload, greeting) else {
            return self.fail(errors::bad_handshake());
        };
        if greeting.tls == Tls::Required && !self.encrypted {
            return self.fail(errors::not_encrypted());
        }
        match response.compression(&greeting.compression) {
            Ok(compression) => {
                self.compression = compression;
                match self.is_shared {
                    true => self.route(payload, &response),
                    false => self.log_in(&response),
                }
            }
            Err(error) => self.fail(error),
        }
    }

    /// Starts a login, initially or for COM_CHANGE_USER.
    pub(super) fn log_in(&mut self, response: &Response<'_>) {
        let greeting = self.greeting.as_ref().expect("a greeted client");
        self.agreed = response.agreed;
        self.login_name = printable(response.user);
        let name = self.without_stream(response.user);
        let mut response = response.clone();
        response.user = &name;
        let response = &response;
        let (user, until) = self.account.split_until(response.user);
        (self.user, self.until) = (printable(user), until);
        let host = host(&self.peer);
        self.conversation
            .set_login(&self.user, host, response.collation);
        let database = response.database.filter(|name| !name.is_empty());
        self.conversation.database =
            database.map(|name| String::from_utf8_lossy(name).into_owned());
        let secured = match (&self.conversation.encryption, &self.subject) {
            (None, _) => Requires::Nothing,
            (Some(_), None) => Requires::Tls,
            (Some(_), Some(_)) => Requires::Certificate,
        };
        let (account, key) = (self.account.clone(), self.key.clone());
        self.ticket = account.ticket(response.user);
        let (login, step) = Login::begin(account, key, greeting, response, secured);
        let configured = self.account.configured();
        let stored = self.account.stored().clone();
        self.conversation.may(login.rights(), configured, stored);
        self.prepare_upstream(response);
        self.phase = Phase::Login(login);
        self.login_step(step);
    }

    fn login_step(&mut self, step: Step) {
        let tls = self.greeting.as_ref().map(|greeting| greeting.tls);
        match step {
            Step::Ask(payload) => self.write(|writer| writer.payload(&payload)),
            Step::Accepted { .. }
                if tls == Some(Tls::ClientCertRequired) && self.subject.is_none() =>
            {
                let user = &self.user;
                let reason =
                    format!("user `{user}` presented no certificate, but require_x509 is set");
                self.deny(reason, true);
            }
            Step::Accepted { fast } => {
                let proof = self.certificate_proof();
                self.phase = Phase::Admitting { fast, proof };
                self.outputs.push_back(Output::LogIn);
            }
            Step::Denied { with_password } => {
                let reason = format!("unknown user or wrong password for `{}`", self.login_name);
                self.deny(reason, with_password);
            }
        }
    }

    fn certificate_proof(&self) -> Option<String> {
        match &self.phase {
            Phase::Login(login) if self.conversation.flavor().is_mariadb() => {
                login.certificate_proof(self.fingerprint.as_ref()?)
            }
            _ => None,
        }
    }

    fn deny(&mut self, reason: String, with_password: bool) {
        self.outputs.push_back(Output::Denied(reason));
        let (user, host) = (&self.login_name, host(&self.peer));
        let using = if with_password { "YES" } else { "NO" };
        let text = format!("Access denied for user '{user}'@'{host}' (using password: {using})");
        self.fail(SqlError::new(1045, "28000", text));
    }

    /// Completes the login of an authenticated client.
    pub(super) fn admitted(&mut self, has_slot: bool) {
        let Phase::Admitting {
            fast,
            ref mut proof,
        } = self.phase
        else {
            return;
        };
        let proof = proof.take();
        let full = errors::too_many_connections();
        self.write(|writer| {
            if fast {
                writer.payload(auth::FAST_AUTH_OK);
            }
            match proof {
                _ if !has_slot => writer.error(&full),
                Some(proof) => writer.ok_with_info(&proof),
                None => writer.ok(),
            }
        });
        if !has_slot {
            return self.close(full.text);
        }
        self.join_share();
        let packed = |method| CompressedStream::new(method, self.memory.share());
        self.packed = self.compression.map(packed);
        if let Some(packed) = &mut self.packed {
            packed.received(&self.input.split());
        }
        self.phase = Phase::Commands;
    }
}

/// Strips the port from an address.
fn host(peer: &str) -> &str {
    let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
    bare_host(host)
}

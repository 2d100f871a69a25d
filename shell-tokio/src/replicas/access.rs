//! Who may log in, and how connections are encrypted: what may change while the port is open.

use std::sync::Arc;

use kingbus_core::protocol::auth::Password;
use kingbus_core::protocol::compression::Algorithms;
use kingbus_core::server::{Account, StoredAccounts, Tls};
use tokio_rustls::TlsAcceptor;

use crate::config::Replicas;
use crate::tls::{self, Authority};

/// What a connection goes by from its beginning on.
pub struct Access {
    /// Who may log in.
    pub account: Arc<Account>,
    /// What connections may be compressed by.
    pub compression: Algorithms,
    /// What encrypts them; None: nothing does.
    pub acceptor: Option<TlsAcceptor>,
    /// What clients are told of that.
    pub tls: Tls,
}

impl Access {
    /// As the configuration and the log say. The authority is for a node that was given no certificate.
    pub fn new(config: &Replicas, authority: &Authority, stored: Arc<StoredAccounts>) -> Access {
        let password = Password::new(config.password.reveal().as_bytes());
        let mut account = Account::new(config.user.clone(), &password);
        if let Some((user, password)) = &config.operator {
            let password = Password::new(password.reveal().as_bytes());
            account = account.and_operator(user.clone(), &password);
        }
        let account = account.and_stored(stored);
        let authorities = config.client_authorities.as_deref();
        let acceptor = match &config.certificate {
            Some((certificate, key)) => tls::acceptor(certificate, key, authorities),
            None => tls::acceptor_of(authority, &config.listen, authorities),
        };
        Access {
            account: Arc::new(account),
            compression: config.compression.clone(),
            acceptor: Some(acceptor.expect("it was checked when the configuration was read")),
            tls: match (config.requires_certificate, config.requires_tls) {
                (true, _) => Tls::Certified,
                (false, true) => Tls::Required,
                (false, false) => Tls::Offered,
            },
        }
    }
}

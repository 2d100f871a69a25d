//! Holds the MySQL port's reloadable settings: accounts, compression and TLS.

use std::sync::Arc;

use kingbus_api::streams::DEFAULT;
use kingbus_platform::config::Config;
use kingbus_platform::secret::Secret;
use kingbus_platform::tls::{self, Authority};
use kingbus_protocol::auth::Password;
use kingbus_protocol::compression::Algorithms;
use kingbus_server::{Account, StoredAccounts, Tls};

/// The settings that apply to a connection from the moment it is accepted.
pub struct Access {
    /// The accounts that may log in.
    pub account: Arc<Account>,
    /// Those of the configuration that may log in to other streams too.
    pub stream_account: Account,
    /// `replicas.password`, from which each stream's password is derived.
    pub password: Secret,
    /// Permitted compression algorithms.
    pub compression: Algorithms,
    /// The TLS acceptor, or `None` if TLS is unavailable.
    pub acceptor: Option<tls::Acceptor>,
    /// Whether TLS is offered or required.
    pub tls: Tls,
}

impl Access {
    /// Builds the settings from the configuration and the stored accounts. `authority` issues a
    /// certificate if none is configured.
    pub fn new(config: &Config, authority: &Authority, stored: Arc<StoredAccounts>) -> Access {
        let peer_host = config.cluster.as_ref().and_then(|cluster| {
            let (host, _) = cluster.nodes.get(&cluster.id)?.rsplit_once(':')?;
            Some(host)
        });
        let config = &config.replicas;
        let advertised = [peer_host, config.report_host.as_deref()];
        let advertised: Vec<&str> = advertised.into_iter().flatten().collect();
        let password = Password::new(config.password.reveal().as_bytes());
        let mut account = Account::new(config.user.clone(), &password);
        if let Some((user, password)) = &config.operator {
            let password = Password::new(password.reveal().as_bytes());
            account = account.and_operator(user.clone(), &password);
        }
        let stream_account = match config.all_streams {
            true => account.clone(),
            false => account.clone().without_replication(),
        };
        let account = in_stream(account, &config.password, DEFAULT, stored);
        let authorities = config.client_authorities.as_deref();
        let acceptor = match &config.certificate {
            Some((certificate, key)) => tls::acceptor(certificate, key, authorities),
            None => tls::acceptor_of(authority, &config.listen, &advertised, authorities),
        };
        Access {
            account: Arc::new(account),
            stream_account,
            password: config.password.clone(),
            compression: config.compression.clone(),
            acceptor: Some(acceptor.expect("it was checked when the configuration was read")),
            tls: match (config.requires_certificate, config.requires_tls) {
                (true, _) => Tls::ClientCertRequired,
                (false, true) => Tls::Required,
                (false, false) => Tls::Offered,
            },
        }
    }
}

/// Completes the accounts of the configuration with what is valid only in one stream.
pub(crate) fn in_stream(
    configured: Account,
    password: &Secret,
    stream: &str,
    stored: Arc<StoredAccounts>,
) -> Account {
    let password = Password::new(password.for_stream(stream).reveal().as_bytes());
    configured.and_stream_password(&password).and_stored(stored)
}

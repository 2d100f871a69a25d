//! Merges the settings that a request names into the stored ones, and plans the log entries that store
//! the result. A setting that is not named keeps its value, and TLS is weakened only by name.

use kingbus_base::sealed::Sealed;
use kingbus_log::state::catalog::{Catalog, SemiSync, SourceDefinition, SourceUpdate, Start};
use kingbus_log::state::failover_state::Server;
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::encryption::{Encryption, PublicKey, SslMode};

/// The settings of a source or candidate that a request names. Secrets are already encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedSettings {
    pub server: Option<Server>,
    /// Whether omitted settings return to their defaults. Those of TLS and semi-sync never do.
    pub resets: bool,
    pub user: Option<String>,
    pub password: Option<Sealed>,
    pub start: Option<Start>,
    pub semi_sync: Option<bool>,
    pub compression_algorithms: Option<String>,
    pub zstd_compression_level: Option<u8>,
    pub ssl_mode: Option<SslMode>,
    pub ssl_ca: Option<String>,
    /// An empty string removes the certificate and its key.
    pub ssl_cert: Option<String>,
    pub ssl_key: Option<Sealed>,
    /// An empty string removes the key.
    pub public_key: Option<String>,
    pub get_public_key: Option<bool>,
}

/// A setting's name, and what is wrong with it.
pub type SettingError = (&'static str, String);

impl NamedSettings {
    /// Takes the settings that are not named from `stored`.
    pub fn merge(
        self,
        stored: Option<&SourceDefinition>,
    ) -> Result<SourceDefinition, SettingError> {
        let missing = |name| {
            (
                name,
                "missing, and there is no stored value to keep".to_owned(),
            )
        };
        let server = self.server.clone().or(stored.map(SourceDefinition::server));
        let server = server.ok_or_else(|| missing("host"))?;
        let same = stored.filter(|one| one.server() == server);
        let encryption = self.merge_tls(stored.map(|one| &one.encryption), same.is_some())?;
        let user = self.user.or(stored.map(|one| one.user.clone()));
        let password = self.password.or(same.map(|one| one.password.clone()));
        let kept = stored.filter(|_| !self.resets);
        let compression = kept.map(|one| one.compression.clone()).unwrap_or_default();
        let algorithms = self
            .compression_algorithms
            .unwrap_or_else(|| compression.algorithms.to_string());
        let level = self.zstd_compression_level.or(Some(compression.zstd_level));
        Ok(SourceDefinition {
            host: server.host,
            port: server.port,
            user: user.ok_or_else(|| missing("user"))?,
            password: password.ok_or_else(|| {
                let text = "missing. A stored password is never sent to another server";
                ("password", text.to_owned())
            })?,
            start: (self.start.or(kept.map(|one| one.start.clone()))).unwrap_or(Start::Earliest),
            semi_sync: self
                .semi_sync
                .unwrap_or(stored.is_none_or(|one| one.semi_sync.is_on()))
                .into(),
            compression: CompressionSettings::of_settings(Some(&algorithms), level)?,
            encryption,
        })
    }

    /// Another server inherits only the TLS settings that make the connection safer.
    fn merge_tls(
        &self,
        stored: Option<&Encryption>,
        is_same_server: bool,
    ) -> Result<Encryption, SettingError> {
        let stored = stored.cloned().unwrap_or_default();
        let mode = match (self.ssl_mode, &self.ssl_ca) {
            (Some(mode), _) => mode,
            (None, Some(_)) => stored.mode.max(SslMode::VerifyCa),
            (None, None) if is_same_server => stored.mode,
            (None, None) => stored.mode.max(SslMode::Preferred),
        };
        let ca = stored.ca.filter(|_| mode >= SslMode::VerifyCa);
        let (certificate, key) = match (self.ssl_cert.as_deref(), &self.ssl_key) {
            (None, None) => (stored.certificate, stored.key),
            (Some(""), None) => (None, None),
            (_, key) => (self.ssl_cert.clone(), key.clone()),
        };
        let public_key = match (
            self.public_key.as_deref(),
            self.get_public_key,
            stored.public_key,
        ) {
            (None, None, kept) | (None, Some(false), kept @ PublicKey::Given(_))
                if is_same_server =>
            {
                kept
            }
            (None | Some(""), Some(true), _) => PublicKey::Fetched,
            (None | Some(""), _, _) => PublicKey::None,
            (Some(_), Some(true), _) => {
                return Err((
                    "get_public_key",
                    "cannot be combined with public_key".to_owned(),
                ));
            }
            (Some(key), _, _) => PublicKey::Given(key.to_owned()),
        };
        let ca = self.ssl_ca.clone().or(ca);
        Ok(Encryption {
            public_key,
            ..Encryption::of_settings(Some(&mode.to_string()), ca, certificate, key)?
        })
    }
}

/// The log entries that change the source's settings, in order. The state between them is consistent,
/// so a request that loses its second entry can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceChange {
    /// Changes the current source, together with the candidates that share its account.
    pub update: Option<SourceUpdate>,
    /// Whether the source is then replaced, which also ends a pause, a refusal and an operation.
    pub names_server: bool,
    /// Whether the server is not the current source.
    pub is_new: bool,
    pub definition: SourceDefinition,
}

impl SourceChange {
    /// Plans the change. `is_same` compares two encrypted passwords.
    pub fn plan(
        named: NamedSettings,
        catalog: &Catalog,
        is_same: impl Fn(&Sealed, &Sealed) -> bool,
    ) -> Result<SourceChange, SettingError> {
        let names_server = named.server.is_some();
        let names_semi_sync = named.semi_sync.is_some();
        let mut definition = named.merge(catalog.source.as_ref())?;
        let is_new =
            catalog.source.as_ref().map(SourceDefinition::server) != Some(definition.server());
        let was_undecided = (catalog.source.iter()).any(SourceDefinition::defers_to_standby);
        if definition.semi_sync.is_on() && !names_semi_sync && (is_new || was_undecided) {
            definition.semi_sync = SemiSync::UnlessStandby;
        }
        // Accounts are replicated, so a new password is also the candidates'.
        let before = catalog.source.as_ref().filter(|before| {
            (before.server(), &before.user) == (definition.server(), &definition.user)
                && !is_same(&before.password, &definition.password)
        });
        let sharing = catalog.definitions().skip(1).filter(|one| {
            before.is_some_and(|before| {
                one.user == before.user && is_same(&one.password, &before.password)
            })
        });
        let resealed: Vec<_> = sharing
            .map(|one| (one.password.clone(), definition.password.clone()))
            .collect();
        let update = (!names_server || !resealed.is_empty()).then(|| SourceUpdate {
            definition: Some(definition.clone()),
            resealed,
        });
        Ok(SourceChange {
            update,
            names_server,
            is_new,
            definition,
        })
    }
}

#[cfg(test)]
mod tests {
    use kingbus_log::state::failover_state::Candidate;

    use super::*;

    fn sealed(text: &str) -> Sealed {
        Sealed(text.into())
    }

    fn account(host: &str, user: &str, password: &str) -> NamedSettings {
        let (host, port) = (host.to_owned(), 3306);
        NamedSettings {
            server: Some(Server { host, port }),
            user: Some(user.to_owned()),
            password: Some(sealed(password)),
            ..NamedSettings::default()
        }
    }

    #[test]
    fn only_a_new_server_without_the_setting_is_checked_for_a_standby() {
        let unasked = |named: NamedSettings, source| {
            let catalog = Catalog {
                source,
                ..Catalog::default()
            };
            let change = SourceChange::plan(named, &catalog, |a, b| a == b);
            change.expect("valid").definition.defers_to_standby()
        };
        let db1 = account("db1", "repl", "p");
        let told = NamedSettings {
            semi_sync: Some(true),
            ..db1.clone()
        };
        let stored = db1.clone().merge(None).ok();
        assert!(unasked(db1.clone(), None));
        assert!(unasked(account("db2", "repl", "p"), stored.clone()));
        assert!(!unasked(told, None));
        assert!(!unasked(db1.clone(), stored.clone()));

        let mut undecided = stored.expect("valid");
        undecided.semi_sync = SemiSync::UnlessStandby;
        assert!(unasked(db1, Some(undecided)));
    }

    /// Returns a source in which no setting has its default.
    fn verified() -> SourceDefinition {
        let named = NamedSettings {
            start: Some(Start::Now),
            semi_sync: Some(false),
            compression_algorithms: Some("zstd".to_owned()),
            zstd_compression_level: Some(9),
            ssl_mode: Some(SslMode::VerifyIdentity),
            ssl_ca: Some("ca".to_owned()),
            ssl_cert: Some("cert".to_owned()),
            ssl_key: Some(sealed("key")),
            get_public_key: Some(true),
            ..account("db1", "repl", "old")
        };
        named.merge(None).expect("valid")
    }

    fn changed(edit: impl FnOnce(&mut NamedSettings)) -> Result<SourceDefinition, SettingError> {
        let mut named = NamedSettings::default();
        edit(&mut named);
        named.merge(Some(&verified()))
    }

    #[test]
    fn changing_the_password_changes_nothing_else() {
        let expected = SourceDefinition {
            password: sealed("new"),
            ..verified()
        };
        assert_eq!(
            changed(|named| named.password = Some(sealed("new"))),
            Ok(expected)
        );
    }

    #[test]
    fn complete_description_resets_everything_but_tls() {
        let replace = |host| {
            let named = NamedSettings {
                resets: true,
                ..account(host, "repl", "new")
            };
            named.merge(Some(&verified())).expect("valid")
        };
        let same = replace("db1");
        assert_eq!(same.encryption, verified().encryption);
        assert!(!same.semi_sync.is_on() && same.compression == CompressionSettings::default());
        let inherited = Encryption {
            public_key: PublicKey::None,
            ..verified().encryption
        };
        assert_eq!(replace("db2").encryption, inherited);
    }

    #[test]
    fn tls_is_weakened_only_by_name() {
        let weaker = changed(|named| {
            (named.ssl_mode, named.ssl_cert) = (Some(SslMode::Required), Some(String::new()))
        });
        let Encryption { mode, ca, key, .. } = weaker.expect("valid").encryption;
        assert_eq!((mode, ca, key), (SslMode::Required, None, None));
        let other_ca = changed(|named| named.ssl_ca = Some("other".to_owned()));
        assert_eq!(
            other_ca.expect("valid").encryption.mode,
            SslMode::VerifyIdentity
        );
        let moved = changed(|named| named.server = account("db2", "", "").server);
        assert_eq!(moved.expect_err("refused").0, "password");
    }

    #[test]
    fn first_entry_gives_the_new_password_to_the_source_and_its_candidates() {
        let mut catalog = Catalog {
            source: Some(verified()),
            ..Catalog::default()
        };
        for (host, user, password) in [
            ("db2", "repl", "old"),
            ("db3", "repl", "own"),
            ("db4", "other", "old"),
        ] {
            catalog.failover_state.candidates.push(Candidate {
                definition: account(host, user, password).merge(None).expect("valid"),
                priority: 1,
                named_by: None,
            });
        }
        let plan = |named| SourceChange::plan(named, &catalog, |a, b| a == b).expect("valid");
        let with_host = account("db1", "repl", "new");
        let without_host = NamedSettings {
            server: None,
            ..with_host.clone()
        };
        for (named, names_server) in [(with_host, true), (without_host, false)] {
            let change = plan(named);
            let update = SourceUpdate {
                definition: Some(change.definition),
                resealed: vec![(sealed("old"), sealed("new"))],
            };
            assert_eq!(
                (change.update, change.names_server),
                (Some(update), names_server)
            );
        }
        assert_eq!(plan(account("db9", "repl", "new")).update, None);
    }
}

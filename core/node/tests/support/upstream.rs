//! A source, as an operator names it and as it describes itself.

use kingbus_api::facts::SourceFacts;
use kingbus_base::sealed::Sealed;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::catalog::{SemiSync, SourceDefinition, Start};

pub(crate) fn definition(host: &str, start: Start) -> SourceDefinition {
    SourceDefinition {
        host: host.to_owned(),
        port: 3306,
        user: "repl".to_owned(),
        password: Sealed(vec![1]),
        start,
        semi_sync: SemiSync::On,
        compression: Default::default(),
        encryption: Default::default(),
    }
}

/// One that takes writes, and has had none.
pub(crate) fn empty(server_uuid: Uuid) -> SourceFacts {
    SourceFacts {
        semi_sync_enabled: None,
        version: "9.7.4".to_owned(),
        encrypted: false,
        has_spare_acknowledgements: false,
        server_id: 1,
        server_uuid,
        binlog_checksum: "CRC32".to_owned(),
        owned: GtidSet::new(),
        executed: GtidSet::new(),
        purged: GtidSet::new(),
        semi_sync: true,
        variables: Default::default(),
        read_only: false,
    }
}

//! Tests which servers are sent a password over TLS.

use kingbus_base::sealed::Sealed;
use kingbus_base::types::StreamId;
use kingbus_base::version::Version;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Identity, SemiSync, SourceDefinition, Start};
use kingbus_log::state::failover_state::{Candidate, Server};
use kingbus_log::state::verification::{CaKey, ServerCa};
use kingbus_protocol::auth::{self, Plugin};
use kingbus_protocol::encryption::{PublicKey, SslMode};
use kingbus_source::Settings;
use kingbus_source::trust::{Issuer, KnownServers, Trust};

use super::server::{Wire, greeting, settings};

const STREAM: StreamId = StreamId::DEFAULT;
const A: CaKey = CaKey([0xa1; 32]);
const B: CaKey = CaKey([0xb2; 32]);
const C: CaKey = CaKey([0xc3; 32]);

fn definition(host: &str) -> SourceDefinition {
    SourceDefinition {
        host: host.to_owned(),
        port: 3306,
        user: String::new(),
        password: Sealed(Vec::new()),
        start: Start::Earliest,
        semi_sync: SemiSync::On,
        compression: Default::default(),
        encryption: Default::default(),
    }
}

fn server(host: &str) -> Server {
    definition(host).server()
}

/// Returns the state of a cluster that has replicated from db1, and has db2 as a candidate.
fn running(version: Version) -> Applied {
    let mut applied = Applied::default();
    applied.catalog.source = Some(definition("db1"));
    applied.cluster_version = version;
    applied.catalog.identity = Some(Identity::default());
    applied.catalog.failover_state.candidates.push(Candidate {
        definition: definition("db2"),
        priority: 1,
        named_by: None,
    });
    applied
}

fn known(applied: &Applied, earlier: &[(Server, CaKey)]) -> KnownServers {
    let mut known = KnownServers::EMPTY;
    known.update(STREAM, applied, earlier);
    known
}

#[test]
fn first_ca_is_expected_until_the_log_has_another() {
    let mut applied = running(Version::LAST);
    let mut known = known(&applied, &[]);
    let db1 = server("db1");
    assert_eq!(known.judge(&db1, Issuer::Unknown), Trust::NoCa);
    assert_eq!(known.judge(&db1, Issuer::SelfSigned(A)), Trust::Trusted);
    assert_eq!(
        known.judge(&db1, Issuer::SelfSigned(B)),
        Trust::OtherCa(Some(B))
    );
    assert_eq!(known.judge(&db1, Issuer::Unknown), Trust::OtherCa(None));
    assert_eq!(known.judge(&db1, Issuer::Verified), Trust::Trusted);
    assert_eq!(known.report(STREAM).unrecorded, [(db1.clone(), A)]);

    let recorded = &mut applied.catalog.safeguards.server_cas;
    recorded.insert(db1.clone(), ServerCa::Key(B));
    known.update(STREAM, &applied, &[]);
    assert_eq!(known.judge(&db1, Issuer::SelfSigned(B)), Trust::Trusted);
    assert_eq!(
        known.judge(&db1, Issuer::SelfSigned(A)),
        Trust::OtherCa(Some(A))
    );
    assert_eq!(known.report(STREAM).unrecorded, []);
}

#[test]
fn source_address_may_move_only_to_a_candidate() {
    let mut known = known(&running(Version::LAST), &[]);
    let mut judge = |host, key| known.judge(&server(host), Issuer::SelfSigned(key));
    assert_eq!([judge("db1", A), judge("db2", B)], [Trust::Trusted; 2]);
    assert_eq!(judge("db1", B), Trust::Trusted);
    assert_eq!(judge("db1", C), Trust::OtherCa(Some(C)));
    assert_eq!(judge("db2", A), Trust::OtherCa(Some(A)));
}

#[test]
fn pending_upgrade_keeps_a_server_without_a_ca_and_remembers_the_others() {
    let mut known = known(&running(Version::MINIMUM), &[(server("db2"), B)]);
    assert_eq!(known.judge(&server("db1"), Issuer::Unknown), Trust::Exempt);
    assert_eq!(
        known.judge(&server("db2"), Issuer::Unknown),
        Trust::OtherCa(None)
    );
    assert_eq!(known.judge(&server("db3"), Issuer::Unknown), Trust::NoCa);
}

#[test]
fn fingerprint_is_read_as_it_is_shown() {
    assert_eq!(A.to_string().parse(), Ok(A));
    assert!("a1".parse::<CaKey>().is_err());
}

#[test]
fn full_authentication_needs_trust_or_the_opt_out() {
    let asked = |trust, public_key| {
        let mut wire = Wire::new(Settings {
            ssl_mode: SslMode::Preferred,
            public_key,
            ..settings()
        });
        wire.says(0, &greeting("8.4.2", Plugin::CachingSha2));
        wire.next();
        wire.next();
        wire.session.set_trust(trust);
        wire.says(3, auth::FULL_AUTH_NEEDED);
        wire
    };
    let other = Trust::OtherCa(Some(B));
    for (trust, public_key) in [
        (Trust::Trusted, PublicKey::None),
        (Trust::Exempt, PublicKey::None),
        (other, PublicKey::Fetched),
    ] {
        assert_eq!(asked(trust, public_key).next().1, b"repl\0"[..]);
    }
    for (trust, remedy, is_alive) in [(Trust::NoCa, "--ssl-ca", true), (other, "accept-ca", false)]
    {
        let wire = asked(trust, PublicKey::None);
        assert!(wire.failure().contains(remedy) && wire.said.is_empty());
        assert_eq!(wire.why.expect("it has failed").answered, is_alive);
    }
}

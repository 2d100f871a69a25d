//! Tests a file whose first transaction is missing, on a node and in the archive.

use std::sync::Arc;

use kingbus_archive::{Manifest, RetainedStart};
use kingbus_base::types::Coordinate;
use kingbus_binlog::event::{Header, event_len, kind, with_checksum};
use kingbus_binlog::scn::Scn;
use kingbus_fixtures::binlog::Binlog;

use super::Files;
use super::archived::{Both, gtids};
use super::store::{Asked, Store};

const RESUMED_S: u32 = 2_000_000_000;

#[test]
fn gap_is_announced_from_the_start_and_refused_from_inside() {
    let mut binlog = Binlog::new(true);
    let name = binlog.file.clone();
    let header = binlog.stream.len();
    let gap_start = binlog.position;
    binlog.transaction(&[60]);
    binlog.stream.truncate(header);
    let gap_end = binlog.position;
    binlog.transaction(&[60]);
    binlog.stream[header] =
        with_checksum([&RESUMED_S.to_le_bytes(), &binlog.stream[header][4..]].concat());
    let bytes = binlog.stream[1..].concat();
    let resume = 4 + event_len(&bytes) as u64;
    let both = Both {
        store: Store::of(&binlog, 0, false),
        files: Files(vec![(name.clone(), bytes)]),
        manifests: vec![Arc::new(Manifest {
            name: name.clone(),
            before: gtids(1, 1).into(),
            gtids: gtids(2, 2),
            scn: Scn(2),
            first_commit_us: Some(u64::from(RESUMED_S) * 1_000_000),
            ..Manifest::default()
        })],
        oldest: RetainedStart {
            scn: Scn(3),
            purged: gtids(1, 2),
            file: Some("binlog.000002".to_owned()),
        },
    };
    let dumps = |position| {
        let scan = || {
            Asked::Scan(Coordinate {
                file: name.clone(),
                position,
            })
        };
        [both.store.dump_for(scan(), 0), both.dump(scan(), 50)].map(|dump| {
            let all = [dump.made.concat(), dump.events].concat();
            let offsets = std::iter::successors(Some(0), |at| {
                Some(at + Header::parse(&all[*at..])?.len as usize)
            });
            let heads: Vec<_> = offsets.map_while(|at| Header::parse(&all[at..])).collect();
            let find = move |kind| heads.iter().copied().find(|head| head.kind == kind);
            (dump.refused, find)
        })
    };
    for (refused, find) in dumps(4) {
        assert_eq!(refused, None);
        let incident = find(kind::INCIDENT).expect("an incident");
        assert_eq!(
            (incident.timestamp, u64::from(incident.next_position)),
            (RESUMED_S, gap_end)
        );
        assert!(find(kind::FORMAT_DESCRIPTION).is_some_and(|head| head.timestamp > RESUMED_S));
        assert!(find(kind::XID).is_some());
    }
    for (refused, find) in dumps(gap_start) {
        assert!(refused.is_some() && find(kind::XID).is_none());
    }
    for (refused, find) in dumps(resume) {
        assert_eq!((refused, find(kind::INCIDENT)), (None, None));
        assert!(find(kind::XID).is_some());
    }
}

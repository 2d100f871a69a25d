//! Plans saving a server's errant transactions before it is erased.

use kingbus_api::failover::CheckCode;
use kingbus_binlog::gtid::{Gtid, GtidSet};

use crate::error::Error;
use crate::history::gtids;
use crate::inspection::Inspection;
use crate::plan::Plan;
use crate::salvage::{Salvage, Wanted};
use crate::world::{Task, World};

pub(super) fn save(
    world: &mut dyn World,
    target: &Inspection,
    plan: &mut Plan,
) -> Result<(), Error> {
    let (server, errant) = (&target.server, target.errant());
    if errant.is_empty() {
        return Ok(());
    }
    let verdict = target
        .cluster
        .warning(server, CheckCode::UnacknowledgedGtids);
    plan.notes.push(format!(
        "{server} has errant GTIDs: {}. {}",
        gtids(&errant),
        verdict.map_or(
            "Clients may have been told that they succeeded. Read the saved file, and apply what you need."
                .to_owned(),
            |text| format!("{text} Applying them again could duplicate a retry.")
        )
    ));
    let (salvage, purged) = locate(world, target)?;
    if !purged.is_empty() {
        plan.notes.push(format!(
            "{server} no longer has the binlog of {}, so their changes cannot be saved.",
            gtids(&purged)
        ));
    }
    if let Some(salvage) = salvage {
        plan.task(
            server,
            "Save its errant transactions to a file",
            Task::Save(salvage),
        );
    }
    Ok(())
}

/// Finds the errant transactions in the binlog. Also returns those that the server has purged.
fn locate(world: &mut dyn World, target: &Inspection) -> Result<(Option<Salvage>, GtidSet), Error> {
    let (server, errant) = (&target.server, target.errant());
    if !target.seen.is_on("log_bin") {
        return Ok((None, errant));
    }
    let wanted = Wanted::Errant(target.history.clone());
    let located = wanted.locate(world, server)?;
    let (first_file, mut purged) = located.unwrap_or((String::new(), errant.clone()));
    purged.union(&errant.intersection(&target.seen.purged));
    let mut logged = errant.clone();
    if target.seen.is_mariadb() {
        // After RESET MASTER or a load, `gtid_slave_pos` names transactions that the binlog does not have.
        let mut binlog = GtidSet::new();
        for last in target.seen.binlog_state.state() {
            binlog.add_range(last.tsid, 1, last.gno);
        }
        logged = errant.intersection(&binlog);
        purged.union(&errant.minus(&binlog));
    }
    let ends = logged.ranges().map(|(tsid, _, gno)| Gtid { tsid, gno });
    let expected: GtidSet = ends.filter(|gtid| !purged.contains(gtid)).collect();
    let salvage = (!expected.is_empty()).then(|| Salvage {
        server: server.clone(),
        first_file,
        wanted,
        expected,
        is_mariadb: target.seen.is_mariadb(),
    });
    Ok((salvage, purged))
}

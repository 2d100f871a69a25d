//! Chooses the server whose data is copied.

use kingbus_log::state::failover_state::Server;

use crate::cluster::address;
use crate::error::{Error, Problem};
use crate::history::gtids;
use crate::inspection::Inspection;
use crate::marker;
use crate::world::World;

/// Returns the named donor if it is fit. Otherwise it prefers a candidate, because a copy loads its donor.
pub(super) fn choose(
    world: &mut dyn World,
    recipient: &Inspection,
    named: Option<&Server>,
) -> Result<Inspection, Error> {
    if let Some(server) = named {
        return check(world, recipient, server);
    }
    let cluster = &recipient.cluster;
    let mut candidates = Vec::from_iter(&cluster.candidates);
    candidates.retain(|candidate| !candidate.is_source && candidate.blockers.is_empty());
    // The candidate that a failover would choose last is missed least.
    candidates.sort_by_key(|candidate| std::cmp::Reverse(candidate.priority));
    for server in candidates
        .into_iter()
        .map(address)
        .filter(|server| !server.is_service())
    {
        // If it is unreachable or unfit, the plan shows the donor that takes its place.
        if let Ok(donor) = check(world, recipient, &server) {
            return Ok(donor);
        }
    }
    check(world, recipient, &cluster.source)
}

fn check(
    world: &mut dyn World,
    recipient: &Inspection,
    server: &Server,
) -> Result<Inspection, Error> {
    let donor = Inspection::of(world, server)?;
    if donor.is_source() {
        return Ok(donor);
    }
    let errant = donor.errant();
    let channel = donor
        .own_channel()
        .filter(|channel| channel.is_connected && channel.applier);
    let reason = match channel {
        _ if donor.seen.uuid == recipient.seen.uuid => "it is the server to rebuild".to_owned(),
        _ if !donor.history.is_shared_by(&donor.seen) => {
            "it has none of this stream's transactions".to_owned()
        }
        _ if marker::is_present(world, &donor)? => "its own rebuild has not finished".to_owned(),
        _ if !errant.is_empty() => format!("it has the errant GTIDs {}", gtids(&errant)),
        _ if donor.cluster.differs(server, &donor.seen) => {
            "its rows differ from the source's".to_owned()
        }
        _ if donor.seen.is_mariadb() && !donor.seen.is_on("log_replica_updates") => {
            "it has no log_slave_updates, so a dump of it has no GTID position".to_owned()
        }
        None => "it is not replicating".to_owned(),
        Some(channel) if !channel.filters.is_empty() => {
            format!("it has the filter {}", channel.filters)
        }
        Some(_) if donor.other_channel().is_some() => {
            "it also replicates from another source".to_owned()
        }
        Some(_) if !donor.unavailable(world)?.is_empty() => {
            "it is missing purged transactions".to_owned()
        }
        Some(_) => return Ok(donor),
    };
    Err(donor.problem(Problem::BadDonor(reason)))
}

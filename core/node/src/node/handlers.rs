//! Lends each component what it may touch. A handler lives for one call and holds only borrows.

use super::Node;
use crate::admin::RequestHandler;
use crate::consensus::ReplicationHandler;
use crate::failover::FailoverHandler;
use crate::ingest::IngestHandler;
use crate::leader_transfer::TransferHandler;
use crate::maintenance::MaintenanceHandler;
use crate::members::MembershipHandler;
use crate::readers::barriers::BarrierHandler;
use crate::readers::dumps::DumpHandler;
use crate::readers::freshness::ServingHandler;
use crate::readers::listing::ListingHandler;
use crate::readers::search::SearchHandler;
use crate::retention::RetentionHandler;
use crate::retention::purge::PurgeHandler;
use crate::status::Reporter;

impl Node {
    pub(super) fn replication_handler(&mut self) -> ReplicationHandler<'_> {
        ReplicationHandler {
            replication: &mut self.replication,
            node: &self.state,
            consensus: &mut self.consensus,
            peers: &self.peers,
            purge: &mut self.purge,
            reads: &mut self.reads,
            out: &mut self.out,
        }
    }

    pub(super) fn transfer_handler(&mut self) -> TransferHandler<'_> {
        TransferHandler {
            transfer: &mut self.transfer,
            node: &self.state,
            consensus: &mut self.consensus,
            replication: &self.replication,
            peers: &self.peers,
            health: &self.health,
            requests: &mut self.requests,
            out: &mut self.out,
        }
    }

    pub(super) fn membership_handler(&mut self) -> MembershipHandler<'_> {
        MembershipHandler {
            membership: &mut self.membership,
            node: &self.state,
            consensus: &mut self.consensus,
            peers: &self.peers,
            replication: &self.replication,
            health: &self.health,
            requests: &mut self.requests,
            out: &mut self.out,
        }
    }

    pub(super) fn request_handler(&mut self) -> RequestHandler<'_> {
        RequestHandler {
            requests: &mut self.requests,
            node: &self.state,
            consensus: &mut self.consensus,
            peers: &self.peers,
            out: &mut self.out,
        }
    }

    pub(super) fn ingest_handler(&mut self) -> IngestHandler<'_> {
        IngestHandler {
            health: &self.health,
            ingest: &mut self.ingest,
            node: &self.state,
            consensus: &mut self.consensus,
            peers: &self.peers,
            out: &mut self.out,
        }
    }

    pub(super) fn failover_handler(&mut self) -> FailoverHandler<'_> {
        FailoverHandler {
            failover: &mut self.failover,
            node: &self.state,
            consensus: &mut self.consensus,
            peers: &self.peers,
            ingest: &self.ingest,
            requests: &mut self.requests,
            out: &mut self.out,
        }
    }

    pub(super) fn serving_handler(&mut self) -> ServingHandler<'_> {
        ServingHandler {
            freshness: &mut self.readers.freshness,
            node: &self.state,
            consensus: &self.consensus,
            replication: &self.replication,
            peers: &self.peers,
            membership: &self.membership,
            maintenance: &self.maintenance,
            out: &mut self.out,
        }
    }

    pub(super) fn dump_handler(&mut self) -> DumpHandler<'_> {
        DumpHandler {
            replicas: &mut self.readers.replicas,
            node: &self.state,
            consensus: &self.consensus,
            ingest: &self.ingest,
            freshness: &self.readers.freshness,
            maintenance: &self.maintenance,
            reads: &mut self.reads,
            out: &mut self.out,
        }
    }

    pub(super) fn barrier_handler(&mut self) -> BarrierHandler<'_> {
        BarrierHandler {
            barriers: &mut self.readers.barriers,
            node: &self.state,
            consensus: &self.consensus,
            peers: &self.peers,
            freshness: &self.readers.freshness,
            out: &mut self.out,
        }
    }

    pub(super) fn search_handler(&mut self) -> SearchHandler<'_> {
        SearchHandler {
            searches: &mut self.readers.searches,
            node: &self.state,
            reads: &mut self.reads,
            out: &mut self.out,
        }
    }

    pub(super) fn listing_handler(&mut self) -> ListingHandler<'_> {
        ListingHandler {
            listings: &mut self.readers.listings,
            node: &self.state,
            reads: &mut self.reads,
            out: &mut self.out,
        }
    }

    pub(super) fn retention_handler(&mut self) -> RetentionHandler<'_> {
        RetentionHandler {
            retention: &mut self.retention,
            node: &self.state,
            consensus: &mut self.consensus,
            peers: &self.peers,
            ingest: &self.ingest,
            replicas: &self.readers.replicas,
            health: &self.health,
            requests: &mut self.requests,
            reads: &mut self.reads,
            out: &mut self.out,
        }
    }

    pub(super) fn purge_handler(&mut self) -> PurgeHandler<'_> {
        PurgeHandler {
            purge: &mut self.purge,
            node: &self.state,
            consensus: &self.consensus,
            replication: &mut self.replication,
            reads: &mut self.reads,
            out: &mut self.out,
        }
    }

    pub(super) fn maintenance_handler(&mut self) -> MaintenanceHandler<'_> {
        MaintenanceHandler {
            maintenance: &mut self.maintenance,
            node: &self.state,
            consensus: &mut self.consensus,
            replication: &mut self.replication,
            peers: &self.peers,
            purge: &mut self.purge,
            freshness: &self.readers.freshness,
            health: &self.health,
            reads: &self.reads,
            out: &mut self.out,
        }
    }

    pub(super) fn reporter(&self) -> Reporter<'_> {
        Reporter {
            node: &self.state,
            consensus: &self.consensus,
            replication: &self.replication,
            peers: &self.peers,
            membership: &self.membership,
            ingest: &self.ingest,
            failover: &self.failover,
            replicas: &self.readers.replicas,
            freshness: &self.readers.freshness,
            retention: &self.retention,
            maintenance: &self.maintenance,
            health: &self.health,
        }
    }
}

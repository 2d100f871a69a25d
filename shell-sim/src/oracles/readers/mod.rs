//! The oracles for what replicas and consumers are sent.

pub(crate) mod a_consumer_gets_every_row;
pub(crate) mod a_copy_is_right_or_stale;
pub(crate) mod a_dump_ends_once;
pub(crate) mod a_node_serves_only_while_current;
pub(crate) mod a_sink_acts_in_order;
pub(crate) mod a_wrong_position_is_refused;
pub(crate) mod acknowledgements_are_reported;
pub(crate) mod clients_are_understood;
pub(crate) mod each_change_commits_once;
pub(crate) mod honest_purge;
pub(crate) mod missing_gtids_are_reported;
pub(crate) mod no_gap_no_repeat;
pub(crate) mod one_clock;
pub(crate) mod one_dump_per_replica;
pub(crate) mod only_what_is_committed_is_served;
pub(crate) mod pass_through_is_current;
pub(crate) mod positions_match_the_source;
pub(crate) mod snapshot_rows_are_current;
pub(crate) mod stale_marks_are_true;

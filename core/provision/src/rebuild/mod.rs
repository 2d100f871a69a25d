//! Plans replacing a server's data with a copy, and attaching it.
//!
//! ```text
//! checks ── isolate ── save errant transactions ── CLONE or dump ──┬── attach
//!                                        a finished copy is there ─┘
//! ```
//!
//! Nothing is erased before the copy starts. A marker on the server tells a later run whether it finished.

mod donor;
mod dump;
mod errant;
pub(crate) mod safety;

use kingbus_base::checksum::crc32c;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Action, DifferentSetting, Threads, on};

use crate::attach::{self, Attach};
use crate::channel::{Ca, on_each_channel};
use crate::clone::{self, BackupDonor};
use crate::error::{Error, Problem};
use crate::history::gtids;
use crate::inspection::Inspection;
use crate::marker;
use crate::plan::Plan;
use crate::settings::{self, GTID_MODES};
use crate::world::{Login, Task, World};

/// Turns an empty or diverged server into a replica.
pub struct Rebuild {
    pub attach: Attach,
    /// By default, a healthy candidate, or else the source.
    pub donor: Option<Server>,
    /// A backup to clone in place of a donor.
    pub backup: Option<Box<BackupDonor>>,
    /// By default, CLONE where it copies everything.
    pub method: Option<Method>,
    /// Databases that may be erased although the source does not have them.
    pub erased: Vec<String>,
    /// The columns whose values a dump may change.
    pub accepted_columns: Vec<String>,
    /// Whether the server may differ from the source in settings that change its data.
    pub ignores_settings: bool,
    /// The server logs in to the donor with it.
    pub login: Login,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Clone,
    Dump,
}

/// Where the copy comes from.
enum Origin<'a> {
    Backup(&'a BackupDonor),
    Clone(Inspection),
    Dump(Inspection),
}

impl Rebuild {
    pub(crate) fn plan(&self, world: &mut dyn World) -> Result<Plan, Error> {
        let mut target = Inspection::of_replica(world, &self.attach.server)?;
        if marker::is_copied(world, &target)? {
            match self.attach.check(world, &target) {
                Ok(()) => return self.plan_attachment(world, target),
                // The copy has become too old, or has been written to.
                Err(Error::Server { .. }) => {}
                Err(other) => return Err(other),
            }
        }
        let (mut plan, method) = self.plan_copy(world, &target)?;
        target.seen.channels = Some(Vec::new());
        let mut later = Plan::default();
        target.seen.variables.remove("rpl_semi_sync_source_enabled");
        target.seen.persisted.iter_mut().for_each(|all| all.clear());
        if method == Method::Dump {
            settings::install_plugins(&mut later, &target.server, &target.seen);
        }
        self.attach.replicate(world, &target, &mut later)?;
        self.attach.add_candidate(&target, &mut later);
        self.attach.enter_service(&target, &mut later);
        plan.later = later.steps;
        plan.notes.extend(later.notes);
        Ok(plan)
    }

    pub(crate) fn execute(&self, world: &mut dyn World, plan: &Plan) -> Result<(), Error> {
        if plan.later.is_empty() {
            return self.run_attachment(world, plan);
        }
        plan.run(world)?;
        let target = Inspection::of_replica(world, &self.attach.server)?;
        if settings::is_before(&target.seen, "ON") {
            let mut fence = Plan::default();
            settings::make_read_only(&mut fence, &target.server, &target.seen);
            fence.run(world)?;
            let remedy = "it has not loaded its persisted variables, so add gtid_mode = ON, \
                enforce_gtid_consistency = ON and super_read_only = ON to its option file";
            return Err(target.problem(Problem::NeedsRestart(remedy)));
        }
        self.attach.check(world, &target)?;
        let plan = self.plan_attachment(world, target)?;
        plan.lock(world)?;
        self.run_attachment(world, &plan)
    }

    fn run_attachment(&self, world: &mut dyn World, plan: &Plan) -> Result<(), Error> {
        let result = plan.run(world);
        let problem = result.as_ref().err().and_then(Error::problem);
        if let Some(Problem::Applier(_) | Problem::MissingTable(_)) = problem {
            // The copy is bad, so the next run must not resume with it.
            let target = Inspection::of(world, &self.attach.server)?;
            let mut cleanup = Plan::default();
            marker::remove(world, &target, &mut cleanup)?;
            cleanup.run(world)?;
        }
        result
    }

    fn plan_copy(
        &self,
        world: &mut dyn World,
        target: &Inspection,
    ) -> Result<(Plan, Method), Error> {
        let (server, seen) = (&target.server, &target.seen);
        let databases = safety::check(world, target, &self.erased)?;
        let verifies = target
            .own_channel()
            .is_some_and(|own| own.has_ca && target.is_from_cluster(own));
        if verifies && self.attach.channel.ca == Ca::Unchanged {
            return Err(target.problem(Problem::CaNeeded));
        }
        let different = DifferentSetting::between(&target.source.variables, &seen.variables);
        if let Some(setting) = different
            .iter()
            .find(|one| one.changes_data() && !self.ignores_settings)
        {
            return Err(target.problem(Problem::DifferentSetting(setting.to_string())));
        }
        let mut plan = Plan::default();
        let origin = self.choose_origin(world, target, &mut plan)?;

        attach::start_maintenance(&mut plan, target);
        settings::make_read_only(&mut plan, server, seen);
        plan.sql(server, "Stop replication", on_each_channel(seen, stop));
        let uuid = seen.uuid;
        let errant = target.errant();
        plan.call(
            server,
            "Check that it has no new errant transactions",
            move |world, server| {
                let now = Inspection::of_replica(world, server)?;
                if now.seen.uuid != uuid || now.errant() != errant {
                    return Err(now.problem(Problem::ChangedMeanwhile));
                }
                Ok(())
            },
        );
        errant::save(world, target, &mut plan)?;
        settings::disable_semi_sync(&mut plan, server, seen);
        configure(target, &mut plan);
        let lift = seen
            .dialect()
            .has_super_read_only
            .then_some("SET GLOBAL super_read_only = OFF");
        plan.sql(
            server,
            "Disable super_read_only, and keep read_only",
            lift.map(str::to_owned),
        );
        plan.call(
            server,
            "Roll back any prepared XA transactions",
            safety::roll_back_prepared,
        );
        match &origin {
            Origin::Backup(backup) => backup.plan(world, (server, seen), "", &mut plan)?,
            Origin::Clone(donor) => clone::plan(world, target, donor, &self.login, &mut plan)?,
            Origin::Dump(donor) => dump::plan(world, self, target, donor, &databases, &mut plan)?,
        }
        let cluster = &target.cluster;
        if let Some(text) = cluster.known_difference(&cluster.source) {
            plan.notes.push(format!(
                "{text} This may erase the only correct rows. List them with `kingbus replicas compare \
                 {server}`."
            ));
        }
        if target.channels().any(|channel| channel.delay_s > 0) {
            plan.notes
                .push(format!("{server} will no longer be a delayed replica."));
        }
        Ok((
            plan,
            if let Origin::Dump(_) = origin {
                Method::Dump
            } else {
                Method::Clone
            },
        ))
    }

    fn choose_origin(
        &self,
        world: &mut dyn World,
        target: &Inspection,
        plan: &mut Plan,
    ) -> Result<Origin<'_>, Error> {
        if let Some(backup) = &self.backup {
            let discarded = target.discarded(world, &backup.gtids)?;
            // With a conflicting ID, it gets a new one.
            if !discarded.is_empty() && target.conflicting_id().is_none() {
                return Err(target.problem(Problem::WouldDiscard(gtids(&discarded))));
            }
            return Ok(Origin::Backup(backup));
        }
        let donor = donor::choose(world, target, self.donor.as_ref())?;
        if self.method == Some(Method::Dump) {
            return Ok(Origin::Dump(donor));
        }
        match (clone::obstacle(world, target, &donor)?, self.method) {
            (None, _) => Ok(Origin::Clone(donor)),
            (Some(obstacle), Some(_)) => Err(target.problem(Problem::CannotClone(obstacle))),
            (Some(obstacle), None) => {
                plan.notes
                    .push(format!("This uses a dump, because {obstacle}."));
                Ok(Origin::Dump(donor))
            }
        }
    }

    fn plan_attachment(
        &self,
        world: &mut dyn World,
        mut target: Inspection,
    ) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        attach::start_maintenance(&mut plan, &target);
        // A clone has the donor's channels, but not its relay log.
        let statements = on_each_channel(&target.seen, |name| {
            [stop(name.clone()), vec![Action::Remove(name)]].concat()
        });
        plan.sql(
            &target.server,
            "Remove the donor's replication settings",
            statements,
        );
        target.seen.channels = Some(Vec::new());
        let (server, seen) = (&target.server, &target.seen);
        settings::install_plugins(&mut plan, server, seen);
        let mut events = on(world, server)
            .statements_to_disable_events(seen)?
            .concat();
        if !events.is_empty() {
            events.insert(0, marker::UNLOGGED.to_owned());
            let title = "Disable its scheduled events, as on any replica";
            plan.sql_past_fence(server, seen.is_on("super_read_only"), title, events);
        }
        self.attach.replicate(world, &target, &mut plan)?;
        settings::make_read_only(&mut plan, server, seen);
        self.attach.add_candidate(&target, &mut plan);
        // After an abandonment, a new candidate counts as different too.
        let cluster = &target.cluster;
        let uuid = cluster.records_any_comparison.then_some(seen.uuid);
        let may_differ = self.attach.as_candidate || uuid.is_some();
        let has_result = target.is_candidate()
            || cluster.differs(server, seen)
            || cluster.differing.contains_key(&server.to_string())
            || may_differ && !cluster.abandoned.is_empty();
        // This counts as an equal comparison, and would also clear the source, whose rows a backup or
        // another donor may not have.
        if has_result && !cluster.doubts_source() {
            plan.task(
                server,
                "Clear the result of its last comparison",
                Task::ForgetDifferences(uuid),
            );
        }
        marker::remove(world, &target, &mut plan)?;
        self.attach.enter_service(&target, &mut plan);
        Ok(plan)
    }
}

fn stop(channel: String) -> Vec<Action> {
    vec![Action::Stop(channel, Threads::Both)]
}

/// Gives a new server the settings of a replica. It has no clients, so it needs no online switch.
fn configure(target: &Inspection, plan: &mut Plan) {
    let (server, seen) = (&target.server, &target.seen);
    settings::enable_strict_mode(plan, server, seen);
    if settings::is_before(seen, "ON") {
        let modes = GTID_MODES
            .iter()
            .filter(|mode| settings::is_before(seen, mode));
        let mut statements = vec![settings::set(seen, "enforce_gtid_consistency", "ON")];
        statements.extend(modes.map(|mode| settings::set(seen, "gtid_mode", mode)));
        plan.sql(server, "Enable GTIDs", statements);
        settings::note_option_file(
            plan,
            server,
            seen,
            "gtid_mode = ON, enforce_gtid_consistency = ON",
        );
    }
    if target.conflicting_id().is_some() {
        // People choose small IDs, and kingbus's own start at 2^30.
        let id = (1 << 29 | crc32c(&seen.uuid.0) >> 3).to_string();
        plan.sql(
            server,
            "Give it a server ID of its own",
            [settings::set(seen, "server_id", &id)],
        );
        settings::note_option_file(plan, server, seen, &format!("server_id = {id}"));
    }
}

//! Brings MySQL servers into service with kingbus, and takes them out again.
//!
//! ```text
//! observe ── plan ── the operator agrees ── lock ── the same plan? ── checks ── steps ── verify
//! ```
//!
//! A procedure has no state of its own. Its plan follows from what the servers show, and each step can be
//! repeated, so a procedure that was interrupted anywhere resumes when it is started again.

#![forbid(unsafe_code)]

mod accept_loss;
mod attach;
pub mod backup;
mod catch_up;
mod channel;
mod clone;
mod cluster;
mod detach;
pub mod dump;
mod error;
mod history;
mod inspection;
mod marker;
mod plan;
mod prepare;
mod rebuild;
mod salvage;
mod semi_sync;
mod settings;
mod waits;
mod world;

pub use self::accept_loss::{Loss, refuse_empty};
pub use self::attach::Attach;
pub use self::catch_up::CatchUp;
pub use self::channel::{Ca, ChannelSettings};
pub use self::clone::BackupDonor;
pub use self::cluster::Cluster;
pub use self::detach::Detach;
pub use self::dump::{Dump, Tools};
pub use self::error::{Error, Problem};
pub use self::inspection::candidate_address;
pub use self::plan::{Plan, Step};
pub use self::prepare::{Account, Prepare};
pub use self::rebuild::{Method, Rebuild};
pub use self::salvage::{Salvage, SalvageReader};
pub use self::world::{Login, SESSION, Task, World};

/// A change to one or more servers.
pub enum Procedure {
    Prepare(Prepare),
    /// Makes the source's commits wait for kingbus, or stops that.
    SemiSync(bool),
    Attach(Attach),
    Detach(Detach),
    Rebuild(Rebuild),
}

impl Procedure {
    /// Returns what remains to be done. It changes nothing.
    pub fn plan(&self, world: &mut dyn World) -> Result<Plan, Error> {
        match self {
            Procedure::Prepare(prepare) => prepare.plan(world),
            Procedure::SemiSync(is_on) => semi_sync::plan(world, *is_on),
            Procedure::Attach(attach) => attach.plan(world),
            Procedure::Detach(detach) => detach.plan(world),
            Procedure::Rebuild(rebuild) => rebuild.plan(world),
        }
    }

    /// Runs a plan that the operator has agreed to, and checks the outcome.
    pub fn execute(&self, world: &mut dyn World, agreed: &Plan) -> Result<(), Error> {
        // A failover can happen while the operator reads the plan.
        agreed.lock(world)?;
        let plan = self.plan(world)?;
        if !plan.has_steps_of(agreed) {
            return Err(Error::Changed);
        }
        match self {
            Procedure::Prepare(_) | Procedure::SemiSync(_) => {
                plan.run(world)?;
                self.check_nothing_remains(world)
            }
            // Their last steps wait for the outcome.
            Procedure::Attach(_) | Procedure::Detach(_) => plan.run(world),
            Procedure::Rebuild(rebuild) => rebuild.execute(world, &plan),
        }
    }

    fn check_nothing_remains(&self, world: &mut dyn World) -> Result<(), Error> {
        match self.plan(world)?.steps.first() {
            Some(step) => Err(Problem::Undone(step.title.clone()).of(&step.server)),
            None => Ok(()),
        }
    }
}

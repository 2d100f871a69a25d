//! Holds the checks and the steps of a procedure, and runs them in order.

use std::collections::BTreeSet;

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Action, Dialect, StoreAccount, on};

use crate::error::Error;
use crate::world::{Task, World};

/// What a plan shows in place of a password.
pub(crate) const HIDDEN: &str = "...";

/// What remains to be done.
#[derive(Default)]
pub struct Plan {
    /// They change nothing, and all run before the first step, whenever they were added.
    checks: Vec<Check>,
    pub steps: Vec<Step>,
    /// The steps that are expected after those. They are planned again then.
    pub(crate) later: Vec<Step>,
    /// What the operator should know, or has to do by hand.
    pub notes: Vec<String>,
    /// Why the result will be incomplete.
    pub omission: Option<String>,
}

struct Check(Step);

/// One change to a server, or one wait.
pub struct Step {
    pub server: Server,
    pub title: String,
    work: Work,
}

type Call = dyn Fn(&mut dyn World, &Server) -> Result<(), Error>;

enum Work {
    Sql {
        statements: Vec<Statement>,
        /// It is executed after them, even if one fails.
        cleanup: Option<String>,
    },
    Call {
        /// Its SQL, as far as that is known in advance.
        shown: Vec<String>,
        call: Box<Call>,
    },
}

pub(crate) struct Statement {
    pub(crate) sql: String,
    /// The same without a password.
    pub(crate) shown: String,
}

impl From<String> for Statement {
    fn from(sql: String) -> Statement {
        Statement {
            shown: sql.clone(),
            sql,
        }
    }
}

impl Statement {
    pub(crate) fn with_password(password: &str, build: impl Fn(&str) -> String) -> Statement {
        Statement {
            sql: build(password),
            shown: build(HIDDEN),
        }
    }
}

/// Returns the statements of the reconciler's actions that need no account.
pub(crate) fn statements_of(actions: &[Action], dialect: Dialect) -> Vec<String> {
    let nobody = StoreAccount {
        host: String::new(),
        port: 0,
        user: String::new(),
        password: String::new(),
        compression: None,
    };
    let each = actions.iter();
    each.flat_map(|action| action.statements(dialect, &nobody))
        .collect()
}

impl Plan {
    /// Returns all that the operator agrees to, in order.
    pub fn outline(&self) -> impl Iterator<Item = &Step> {
        self.in_order().chain(&self.later)
    }

    fn in_order(&self) -> impl Iterator<Item = &Step> {
        self.checks.iter().map(|check| &check.0).chain(&self.steps)
    }

    fn push(&mut self, server: &Server, title: impl Into<String>, work: Work) {
        self.steps.push(Step {
            server: server.clone(),
            title: title.into(),
            work,
        });
    }

    /// Adds a step, unless it has no statements.
    pub(crate) fn sql<S: Into<Statement>>(
        &mut self,
        server: &Server,
        title: impl Into<String>,
        statements: impl IntoIterator<Item = S>,
    ) {
        let statements: Vec<Statement> = statements.into_iter().map(Into::into).collect();
        if !statements.is_empty() {
            let cleanup = None;
            self.push(
                server,
                title,
                Work::Sql {
                    statements,
                    cleanup,
                },
            );
        }
    }

    /// Adds a step that `super_read_only` would reject. `read_only` keeps applications out meanwhile.
    pub(crate) fn sql_past_fence(
        &mut self,
        server: &Server,
        is_fenced: bool,
        title: impl Into<String>,
        statements: Vec<String>,
    ) {
        if !is_fenced || statements.is_empty() {
            return self.sql(server, title, statements);
        }
        let lift = "SET GLOBAL super_read_only = OFF".to_owned();
        let statements = [lift]
            .into_iter()
            .chain(statements)
            .map(Into::into)
            .collect();
        let cleanup = Some("SET GLOBAL super_read_only = ON".to_owned());
        self.push(
            server,
            title,
            Work::Sql {
                statements,
                cleanup,
            },
        );
    }

    /// Adds a check that is too slow to run whenever a plan is made.
    pub(crate) fn check(
        &mut self,
        server: &Server,
        title: &str,
        check: impl Fn(&mut dyn World, &Server) -> Result<(), Error> + 'static,
    ) {
        self.checks.push(Check(Step {
            server: server.clone(),
            title: title.to_owned(),
            work: Work::Call {
                shown: Vec::new(),
                call: Box::new(check),
            },
        }));
    }

    /// Adds a wait, or a step that decides on its statements when it runs.
    pub(crate) fn call(
        &mut self,
        server: &Server,
        title: impl Into<String>,
        call: impl Fn(&mut dyn World, &Server) -> Result<(), Error> + 'static,
    ) {
        self.call_sql(server, title, Vec::new(), call);
    }

    /// Adds a step that executes the statements `shown` in a way of its own.
    pub(crate) fn call_sql(
        &mut self,
        server: &Server,
        title: impl Into<String>,
        shown: Vec<String>,
        call: impl Fn(&mut dyn World, &Server) -> Result<(), Error> + 'static,
    ) {
        let call = Box::new(call);
        self.push(server, title, Work::Call { shown, call });
    }

    pub(crate) fn task(&mut self, server: &Server, title: impl Into<String>, task: Task) {
        self.call(server, title, move |world, server| {
            world.perform(server, &task)
        });
    }

    pub(crate) fn has_steps_of(&self, other: &Plan) -> bool {
        let outline = |step: &Step| (step.server.clone(), step.title.clone(), step.statements());
        self.in_order()
            .map(outline)
            .eq(other.in_order().map(outline))
    }

    /// Keeps other procedures away from the servers, until the sessions end.
    pub(crate) fn lock(&self, world: &mut dyn World) -> Result<(), Error> {
        let servers: BTreeSet<&Server> = self.steps.iter().map(|step| &step.server).collect();
        for server in servers {
            on(world, server).lock()?;
        }
        Ok(())
    }

    pub(crate) fn run(&self, world: &mut dyn World) -> Result<(), Error> {
        for step in self.in_order() {
            world.announce(&format!("{}: {}", step.server, step.title));
            step.run(world)?;
        }
        Ok(())
    }
}

impl Step {
    /// Returns its SQL, without passwords.
    pub fn statements(&self) -> Vec<String> {
        match &self.work {
            Work::Sql {
                statements,
                cleanup,
            } => {
                let shown = statements.iter().map(|statement| &statement.shown);
                shown.chain(cleanup).cloned().collect()
            }
            Work::Call { shown, .. } => shown.clone(),
        }
    }

    fn run(&self, world: &mut dyn World) -> Result<(), Error> {
        let server = &self.server;
        match &self.work {
            Work::Sql {
                statements,
                cleanup,
            } => {
                let mut execute = |sql: &String| on(world, server).execute(sql).map(drop);
                let result = statements
                    .iter()
                    .try_for_each(|statement| execute(&statement.sql));
                let cleaned = cleanup.iter().try_for_each(execute);
                Ok(result.and(cleaned)?)
            }
            Work::Call { call, .. } => call(world, server),
        }
    }
}

#[test]
fn check_that_is_added_last_precedes_every_step() {
    let server = Server {
        host: "db2".to_owned(),
        port: 3306,
    };
    let mut plan = Plan::default();
    plan.check(&server, "first check", |_, _| Ok(()));
    plan.sql(&server, "erase", ["DROP DATABASE shop".to_owned()]);
    plan.check(&server, "second check", |_, _| Ok(()));
    let titles = Vec::from_iter(plan.outline().map(|step| step.title.as_str()));
    assert_eq!(titles, ["first check", "second check", "erase"]);
}

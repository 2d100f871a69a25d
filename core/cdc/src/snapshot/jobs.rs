//! Queues, cancels and ends the jobs of a snapshot.

use kingbus_api::stream_position::{Cursor, Job};

use super::contention::Contention;
use super::{Milestone, Snapshot};
use crate::table_cache::Tables;

/// More jobs than this are replaced by one for all tables.
const JOBS_MAX: usize = 64;

impl Snapshot {
    /// Adds a consumer's request, unless it is already known.
    pub(crate) fn add(&mut self, id: u64, job: Option<Job>) {
        let last = self
            .requests
            .back()
            .map_or(self.progress.last_request, |(last, _)| *last);
        if id > last {
            self.requests.push_back((id, job));
        }
    }

    pub(crate) fn reread(&mut self, job: Job) {
        if self.rereads.len() >= JOBS_MAX {
            self.rereads = vec![Job::default()];
        } else {
            self.rereads.push(job);
        }
    }

    pub(super) fn has_job_update(&self) -> bool {
        !self.requests.is_empty()
            || !self.rereads.is_empty()
            || self.skips_job
            || self.failures.is_suspension_due()
    }

    pub(super) fn update_jobs(&mut self, tables: &mut Tables) {
        if self.failures.is_suspension_due() {
            self.milestones.extend(self.failures.suspend());
            self.contention = Contention::default();
            self.drop_reads();
            self.postpone_job();
        } else if std::mem::take(&mut self.skips_job) {
            self.end_job();
        } else if let Some((id, job)) = self.requests.pop_front() {
            self.take_request(id, job, tables);
        } else {
            for job in std::mem::take(&mut self.rereads) {
                self.push_job(job);
            }
        }
    }

    /// Lets the other jobs go before a failing one, unless that would lose its progress.
    fn postpone_job(&mut self) {
        let is_for_one_table = self
            .target
            .as_ref()
            .is_some_and(|target| target.is_one_table());
        let has_rows = self
            .progress
            .job_cursor()
            .is_some_and(|cursor| cursor.rows > 0);
        if is_for_one_table && !has_rows && self.progress.jobs.len() > 1 {
            self.progress.jobs.rotate_left(1);
            self.failures.pass_turn(self.progress.jobs.len());
            self.reset_job();
        }
    }

    fn take_request(&mut self, id: u64, job: Option<Job>, tables: &mut Tables) {
        self.progress.last_request = id;
        if let Some(job) = job {
            tables.widen(&job.tables);
            return self.push_job(job);
        }
        let jobs = self.progress.jobs.drain(..).collect();
        self.milestones.push(Milestone::Cancelled(jobs));
        self.end_job();
        self.progress.cursor = Some(Cursor::default());
    }

    pub(super) fn push_job(&mut self, job: Job) {
        let jobs = &mut self.progress.jobs;
        if jobs.is_empty() {
            self.progress.cursor = None;
        }
        if jobs.len() >= JOBS_MAX {
            jobs.truncate(1);
            jobs.push_back(Job::default());
        } else if !jobs.iter().skip(1).any(|queued| *queued == job) {
            jobs.push_back(job);
        }
    }

    pub(super) fn end_job(&mut self) {
        self.progress.jobs.pop_front();
        self.reset_job();
        self.milestones.extend(self.failures.resume());
    }

    fn reset_job(&mut self) {
        self.progress.cursor = None;
        self.target = None;
        self.contention = Contention::default();
        self.was_refused = false;
        self.forget_tables();
    }

    pub(super) fn forget_tables(&mut self) {
        self.tables.clear();
        self.added_tables = 0;
        self.is_listed = false;
        self.drop_reads();
    }
}

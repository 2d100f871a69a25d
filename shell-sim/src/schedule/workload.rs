//! The settings and faults that a workload declares in its own directory.

use std::fmt;

use super::Settings;
use super::fault::What;
use super::syntax::{Syntax, SyntaxError, Words, one_of};
use crate::workloads;

/// A workload's setting.
#[derive(Clone, Copy)]
pub struct Setting {
    pub name: &'static str,
    pub default: u64,
    pub max: u64,
}

impl Setting {
    pub(super) fn all() -> impl Iterator<Item = &'static Setting> {
        workloads::ALL.iter().flat_map(|workload| workload.settings)
    }

    pub fn get(self, settings: &Settings) -> u64 {
        *settings
            .of_workloads
            .get(self.name)
            .unwrap_or(&self.default)
    }

    pub fn set(self, settings: &mut Settings, value: u64) {
        if value == self.default {
            settings.of_workloads.remove(self.name);
        } else {
            settings.of_workloads.insert(self.name, value);
        }
    }
}

/// A workload's fault, as its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkloadFault(String);

/// Recognizes the faults of one workload.
#[derive(Clone, Copy)]
pub struct FaultSyntax {
    /// The setting that enables the workload.
    setting: Option<&'static str>,
    keywords: fn() -> Vec<&'static str>,
    parse: fn(&mut Words<'_>) -> Result<WorkloadFault, SyntaxError>,
}

impl FaultSyntax {
    pub const fn of<F: Syntax>() -> FaultSyntax {
        FaultSyntax {
            setting: None,
            keywords: F::keywords,
            parse: |words| Ok(WorkloadFault(F::parse(words)?.to_string())),
        }
    }

    pub const fn enabled_by(mut self, setting: &'static str) -> FaultSyntax {
        self.setting = Some(setting);
        self
    }

    fn all() -> impl Iterator<Item = FaultSyntax> {
        workloads::ALL.iter().filter_map(|workload| workload.faults)
    }
}

impl What {
    pub fn of_workload(fault: impl Syntax) -> What {
        What::Workload(WorkloadFault(fault.to_string()))
    }

    /// Returns the setting that would have to be enabled for this fault to have any effect.
    pub fn missing_setting(&self, settings: &Settings) -> Option<&'static str> {
        let What::Workload(WorkloadFault(text)) = self else {
            return None;
        };
        let keyword = text.split(' ').next()?;
        let owner = FaultSyntax::all().find(|syntax| (syntax.keywords)().contains(&keyword))?;
        owner.setting.filter(|name| settings.value(name) == 0)
    }

    /// Returns the fault if it is a workload's, and of this type.
    pub fn downcast<F: Syntax>(&self) -> Option<F> {
        let What::Workload(WorkloadFault(text)) = self else {
            return None;
        };
        F::parse(&mut text.split_whitespace().peekable()).ok()
    }
}

impl Syntax for WorkloadFault {
    fn parse(words: &mut Words<'_>) -> Result<WorkloadFault, SyntaxError> {
        let keyword = one_of(&mut words.clone(), "fault", Self::keywords())?;
        let owner = FaultSyntax::all().find(|syntax| (syntax.keywords)().contains(&keyword));
        (owner.expect("the keyword is known").parse)(words)
    }

    fn keywords() -> Vec<&'static str> {
        FaultSyntax::all()
            .flat_map(|syntax| (syntax.keywords)())
            .collect()
    }
}

impl fmt::Display for WorkloadFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

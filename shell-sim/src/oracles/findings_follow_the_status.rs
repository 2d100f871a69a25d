//! A node looks at itself each second. What was wrong at three looks in a row is a finding, and nothing else
//! is (docs/internals/health.md).

use kingbus_core::api::finding::Kind;
use kingbus_core::api::status::Status;

use super::Violation;

/// So many looks in a row make a finding.
const LOOKS: u32 = 3;

/// What a status says of one kind of finding.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Sign {
    /// It is wrong, and the finding has these words.
    Wrong(String),
    Right,
    /// The status does not tell.
    Unknown,
}

/// What one node has seen at its last looks.
#[derive(Debug, Default)]
pub struct Looks {
    /// The signs directly before the tick of a look.
    before: Vec<(Kind, Sign)>,
    /// The second of the last look.
    second: u64,
    /// For each kind: the looks in a row at which it was wrong, and those since it was right.
    counts: [(u32, u32); Kind::ALL.len()],
}

impl Looks {
    /// The node is about to look.
    pub fn before(&mut self, status: &Status, is_unarchived: bool) {
        self.before = signs(status, is_unarchived);
    }

    /// It has looked, in this second since its start.
    pub fn after(
        &mut self,
        second: u64,
        status: &Status,
        is_unarchived: bool,
    ) -> Result<(), Violation> {
        if std::mem::replace(&mut self.second, second) + 1 != second {
            self.counts.fill((0, LOOKS));
        }
        let now = signs(status, is_unarchived);
        for (((kind, sign), (_, before)), counts) in
            now.iter().zip(&self.before).zip(&mut self.counts)
        {
            let sign = if sign == before { sign } else { &Sign::Unknown };
            *counts = match sign {
                Sign::Wrong(_) => (counts.0 + 1, counts.1 + 1),
                Sign::Right => (0, 0),
                Sign::Unknown => (0, counts.1 + 1),
            };
            let mut said = status.findings.iter().filter(|one| one.name == kind.name());
            let is_true = match sign {
                Sign::Wrong(words) if counts.0 >= LOOKS => said.any(|one| {
                    one.node.is_none_or(|node| node == status.node) && one.text.contains(words)
                }),
                // Those of the cluster may have come from another node.
                _ => counts.1 >= LOOKS || said.all(|one| one.node != Some(status.node)),
            };
            if !is_true {
                let text = format!("{kind:?} is {sign:?}, {counts:?} times, in {status:?}");
                return Err(Violation::new("findings_follow_the_status", text));
            }
        }
        Ok(())
    }
}

fn signs(status: &Status, is_unarchived: bool) -> Vec<(Kind, Sign)> {
    let (disk, source) = (&status.disk, &status.source);
    let with =
        |words: Option<&str>| words.map_or(Sign::Right, |words| Sign::Wrong(words.to_owned()));
    let when = |is: bool| with(is.then_some(""));
    let takes_part = !matches!(&*status.role, "damaged" | "outside");
    let has_binlog = takes_part && status.leader.is_some() && source.version.is_some();
    // A new leader says nothing of the source before it has applied an entry of its own.
    let of_leader = |is: bool| match status.role == "leader" && status.applied == status.last {
        true => when(is),
        false => Sign::Unknown,
    };
    let damage = |is_lost: bool| {
        let mut all = disk.damage.iter().filter(|one| one.lost == is_lost);
        match (all.next().filter(|_| disk.state != "damaged"), all.next()) {
            (Some(one), None) => with(Some(&format!("{:.100}", one.gtids.to_string()))),
            (first, _) => when(first.is_some()),
        }
    };
    let is_lost = matches!(&*source.state, "failed" | "connecting");
    vec![
        (Kind::DiskDamaged, when(disk.state == "damaged")),
        (Kind::DiskFull, when(disk.state == "full")),
        (Kind::DiskNearlyFull, when(disk.state == "nearly full")),
        (Kind::DataDamaged, damage(false)),
        (Kind::DataLost, damage(true)),
        (Kind::Outside, when(status.role == "outside")),
        (Kind::NoLeader, when(takes_part && status.leader.is_none())),
        (
            Kind::NotServing,
            with(status.not_serving_because.as_deref().filter(|_| has_binlog)),
        ),
        (Kind::Stranger, with(status.stranger.as_deref())),
        (Kind::Impostor, with(status.impostor.as_deref())),
        (Kind::NoSource, of_leader(source.state == "none")),
        (Kind::SourcePaused, of_leader(source.state == "paused")),
        (Kind::SourceRefused, of_leader(is_lost && source.refused)),
        (Kind::SourceLost, of_leader(is_lost && !source.refused)),
        (Kind::NotArchived, of_leader(is_unarchived)),
    ]
}

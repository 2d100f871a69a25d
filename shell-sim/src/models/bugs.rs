//! Bugs injected into the simulator's own models, to verify that the oracles detect them.

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ModelBug {
    /// The disk says `Written` before the bytes are durable.
    WrittenBeforeDurable,
    /// The network alters a byte now and then, and nobody checks.
    AlteredBytes,
    /// A transaction is left out of what a replica is sent.
    SkippedTransaction,
    /// A transaction is acknowledged to the source before it is committed.
    EarlyAcknowledgement,
    /// A node's recovery begins with an empty disk.
    ForgottenDisk,
    /// A node assumes that everything it reads at startup is durable.
    OpenedUnsynced,
}

impl ModelBug {
    pub const ALL: [ModelBug; 6] = [
        ModelBug::WrittenBeforeDurable,
        ModelBug::AlteredBytes,
        ModelBug::SkippedTransaction,
        ModelBug::EarlyAcknowledgement,
        ModelBug::ForgottenDisk,
        ModelBug::OpenedUnsynced,
    ];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            ModelBug::WrittenBeforeDurable => "written-before-durable",
            ModelBug::AlteredBytes => "altered-bytes",
            ModelBug::SkippedTransaction => "skipped-transaction",
            ModelBug::EarlyAcknowledgement => "early-acknowledgement",
            ModelBug::ForgottenDisk => "forgotten-disk",
            ModelBug::OpenedUnsynced => "opened-unsynced",
        }
    }
}

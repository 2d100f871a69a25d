//! Defines why a procedure is refused or stops.

use kingbus_binlog::Flavor;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::SessionError;

/// Why a procedure cannot continue.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A request to the cluster, a file or a tool has failed.
    #[error("{0}")]
    Io(String),
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error("{server} {problem}")]
    Server {
        server: Server,
        problem: Box<Problem>,
    },
    #[error(
        "The servers have changed since the plan was shown, so nothing was done. Run the command again."
    )]
    Changed,
    #[error("A failover or switchover is in progress. Run the command again when it has ended.")]
    ChangingSource,
    #[error(
        "The account '{0}' does not exist yet. Set KINGBUS_SOURCE_PASSWORD to the password that it is to get."
    )]
    PasswordNeeded(String),
    #[error("No node has reported its MySQL port. Name the nodes with --node.")]
    NoNodes,
    #[error(
        "The backup has transactions that kingbus does not: {0}. Check that the server belongs to this \
         stream and has no errant GTIDs, and that `kingbus status` shows no lag."
    )]
    BackupUnrelated(String),
    #[error(
        "Neither the backup nor kingbus has these transactions, so it could not be rolled forward: {0}. Back \
         up a server that is up to date."
    )]
    BackupTooOld(String),
    #[error("The dump has ended early.")]
    DumpTruncated,
    #[error("The dump does not say which transactions it has.")]
    DumpWithoutPosition,
    #[error("The position that the tool reports is missing {0}, which the server had before.")]
    PositionTooOld(String),
}

/// What is wrong with a server. Each text follows its address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("still needs this step, although it has run: {0}. Something else may have undone it.")]
    Undone(String),
    #[error("runs {own}, but the source runs {source_flavor}.")]
    OtherFlavor { own: Flavor, source_flavor: Flavor },
    #[error("is the source, or has its {0}. Name a replica, or run `kingbus switchover` first.")]
    IsSource(&'static str),
    #[error("is a kingbus node. Name a MySQL server.")]
    IsNode,
    #[error("is a member of a replication group, which provisions its own members.")]
    InGroup,

    #[error("needs a restart: {0}. Then run this command again.")]
    NeedsRestart(&'static str),
    #[error(
        "does not let this account change its settings. If it is a managed service, use the provider's \
         console: {0}. Then run this command again."
    )]
    NeedsConsole(&'static str),
    #[error("does not replicate from the source or from one of its replicas.")]
    NotInTopology,
    #[error(
        "replicates from {0}, which would have to switch to GTIDs too. Run this command for the topmost \
         source, or remove that channel."
    )]
    UnknownUpstream(String),
    #[error(
        "is a read-only replica of {0}, so an account that is created there would be an errant transaction. \
         Run this command for the topmost source."
    )]
    IsReplica(String),
    #[error(
        "has {unknown} binlog reader(s) that kingbus cannot identify, among: {readers}. After the switch to \
         GTIDs, a replica among them would stop replicating, and so would any reader that lags. Name each \
         replica with --replica, and stop the other readers or add --ignore-readers.{guesses}"
    )]
    UnknownReaders {
        unknown: usize,
        readers: String,
        guesses: String,
    },
    #[error(
        "is not replicating, and could not resume after the switch to GTIDs. Start its replication first."
    )]
    Stopped,
    #[error(
        "has not applied its transactions without GTIDs within {0} s. Run this command again when it has \
         caught up."
    )]
    Behind(u64),
    #[error(
        "has a replication delay of {0} s, and has not applied all transactions without GTIDs yet. Run this \
         command again after that time. The servers work normally meanwhile."
    )]
    Delayed(u64),
    #[error(
        "still has open transactions without GTIDs after {0} s. End them, and run this command again. `XA \
         RECOVER` lists the prepared ones."
    )]
    AnonymousTransactions(u64),
    #[error(
        "has run statements that GTIDs do not allow: {0}. They still work, and its error log has a warning \
         for each. Once the application is fixed, run this command again with --watch 0s."
    )]
    UnsafeStatements(String),
    #[error(
        "does not count the statements that GTIDs do not allow, but now writes a warning for each to its \
         error log. If a typical day shows none, run this command again with --watch 0s."
    )]
    UnsafeStatementsUnknown,

    #[error("has no semi-sync plugin. Run `kingbus source prepare --host HOST` first.")]
    NoSemiSyncPlugin,
    #[error(
        "does not have kingbus as a semi-sync replica, so its commits would block. Check `kingbus status`. \
         If the source is configured without semi-sync, run `kingbus source set --semi-sync`."
    )]
    NotAcknowledged,
    #[error(
        "has another semi-sync replica, which would acknowledge commits that kingbus does not have. Move it \
         behind kingbus with `kingbus replicas attach`, or disable semi-sync on it and restart its receiver."
    )]
    OtherAcknowledger,
    #[error(
        "acknowledges the source's commits, and kingbus does not. They could block without it. Run `kingbus \
         source set --semi-sync` first."
    )]
    Acknowledges,
    #[error(
        "has commits that wait for semi-sync, and would report them as successful. Wait until kingbus has \
         disconnected their clients, or restart it with SIGKILL."
    )]
    WaitingCommits,

    #[error(
        "has gtid_mode = {0}. Run `kingbus source prepare`, or for an empty server `kingbus replicas \
         rebuild`."
    )]
    GtidsOff(String),
    #[error("has server_id {0}, like the source or kingbus. Give it one of its own.")]
    SameServerId(u32),
    #[error(
        "would discard {0}, because a former source committed them under its server_id. Give it another \
         server_id, with SET GLOBAL and in its option file, or copy data that has those transactions."
    )]
    WouldDiscard(String),
    #[error("has an unfinished rebuild. Run `kingbus replicas rebuild` again.")]
    UnfinishedCopy,
    #[error(
        "replicates from {0}, which kingbus does not know under that address. Unrelated MariaDB servers can \
         have equal GTIDs. If that is the source or one of its replicas, add --force."
    )]
    UncertainUpstream(String),
    #[error(
        "has neither {0} nor any of the source's GTIDs. Data can be older than the binlog, so it needs a \
         copy. Run `kingbus replicas rebuild`."
    )]
    NeedsCopy(String),
    #[error(
        "has no transaction in common with this stream. If it is a replica that has just been switched to \
         GTIDs, wait until it has caught up. Otherwise, check the address."
    )]
    NoCommonGtids,
    #[error(
        "lacks the GTIDs {0}, although it has later ones, and would apply them again. Run `kingbus replicas \
         rebuild`."
    )]
    EarlyGtidsMissing(String),
    #[error("has errant GTIDs: {0}. Run `kingbus replicas rebuild`, or add --force to keep them.")]
    Errant(String),
    #[error("is missing {0}, which kingbus no longer has. Run `kingbus replicas rebuild`.")]
    PurgedByCluster(String),
    #[error("is missing {0}, which the source has purged. Let it catch up from kingbus first.")]
    PurgedBySource(String),
    #[error(
        "has no replication channel from kingbus or the source. Run `kingbus replicas attach` first."
    )]
    NoChannel,
    #[error(
        "cannot connect: {0}. It is not replicating. Correct that, and run this command again."
    )]
    Receiver(String),
    #[error(
        "cannot connect: {0}. It is not replicating. Give --replication-ca the absolute path of the right CA \
         on that host, or `none`."
    )]
    Certificate(String),
    #[error(
        "verifies the nodes' certificates, and a rebuild removes that setting. Give --replication-ca the \
         path of the CA again, or `none`."
    )]
    CaNeeded,
    #[error(
        "verifies the certificate of its current source, and would not verify the new one. Give \
         --replication-ca the path of the new source's CA on that host, or `none` to stop verifying."
    )]
    OtherCaNeeded,
    #[error(
        "has no TLS 1.2, which the nodes require, so it cannot verify their certificates. Upgrade it, or \
         give `--replication-ca none` for an unencrypted connection."
    )]
    OldTls,
    #[error(
        "has stopped applying: {0}. If its data differs from the source's, run `kingbus replicas rebuild`."
    )]
    Applier(String),
    #[error("has applied nothing for {0} s. Check `SHOW REPLICA STATUS` there.")]
    Stalled(u64),
    #[error(
        "has transactions that kingbus has not received yet. Check `kingbus status`, and try again."
    )]
    AheadOfCluster,
    #[error("replicates, but does not have {0}. Run `kingbus replicas rebuild`.")]
    MissingTable(String),
    #[error("replicates, but cannot be promoted. {0}")]
    Blocked(String),

    #[error("has {0}, which a second channel would bypass.")]
    PartialReplica(&'static str),
    #[error(
        "cannot have a second channel. Set master_info_repository and relay_log_info_repository to TABLE in \
         its option file, and with SET GLOBAL while its replication is stopped and super_read_only is off."
    )]
    OneChannel,
    #[error(
        "is missing {0}, and has writes from after a promotion. The missing transactions could overwrite \
         those rows. To see their tables, run `kingbus source accept-loss --dry-run` for the promoted \
         server. To apply them anyway, add --force."
    )]
    HasNewerWrites(String),
    #[error(
        "has replicated writes from after a promotion, so its position does not show whether it has the \
         stored transactions. See `kingbus status`."
    )]
    OtherWriter,
    #[error("cannot log in to kingbus: {0} Check KINGBUS_REPLICAS_PASSWORD.")]
    NodeLoginRefused(String),
    #[error("is missing its own transactions {0}, and cannot replicate those.")]
    OwnGtidsMissing(String),
    #[error(
        "has received transactions that kingbus does not have, and restarting its channel would discard \
         them. Start its applier first."
    )]
    RelayLogAhead,
    #[error("could not apply the transactions: {0}")]
    CatchUpFailed(String),
    #[error("is still missing {missing}.{cause}")]
    StillMissing { missing: String, cause: String },
    #[error("could not be put back as it was: {cause} Run this there: {statements};")]
    NotPutBack { cause: String, statements: String },

    #[error(
        "has the database {0}, and no transaction in common with this stream. kingbus does not erase \
         unrelated data. Check the address, or drop its databases yourself."
    )]
    Unrelated(String),
    #[error(
        "has the database {0}, which the source does not. To erase that too, add --erase-database with its \
         name."
    )]
    ExtraDatabase(String),
    #[error(
        "has the database {0}, but is not a candidate and does not replicate from the source or kingbus. \
         Unrelated MariaDB servers can have equal GTIDs. Check the address, and name each database with \
         --erase-database."
    )]
    UncertainData(String),
    #[error(
        "has the database {0} and logs no GTIDs, so it may have writes that kingbus can neither find nor \
         save. To erase them, name each database with --erase-database."
    )]
    WritesWithoutGtids(String),
    #[error(
        "has the database {0}, and may have the only correct copy of rows in which the source differs. \
         Follow the alert source-differs first, or name each database with --erase-database."
    )]
    MayHaveRightRows(String),
    #[error("also replicates from {0}, so it has unrelated data. Remove that channel first.")]
    OtherChannel(String),
    #[error(
        "is writable and has transactions of its own, so it may be another primary. If it is not, set \
         read_only = ON there first."
    )]
    MayBePrimary,
    #[error("has binlog readers, which depend on its data: {0}. Move or stop them first.")]
    HasReaders(String),
    #[error("has changed since the plan was made. Nothing was erased. Run this command again.")]
    ChangedMeanwhile,
    #[error("cannot be the donor: {0}. Choose another one with --donor.")]
    BadDonor(String),
    #[error("cannot be cloned: {0}. Try --method dump.")]
    CannotClone(String),
    #[error("cannot be loaded from a dump: {0}.")]
    CannotDump(String),
    #[error("hides data from the account, so a dump would be incomplete: {0}. Grant that again.")]
    PartialRevoke(String),
    #[error("cannot be backed up: {0}.")]
    CannotBackUp(String),
    #[error("cannot clone this backup: {0}. Correct that, or use another server.")]
    CannotCloneBackup(String),
    #[error(
        "now has the copy's accounts, and refuses this one. To continue, run this command again with a \
         --user and a password that are in the copy."
    )]
    AccountReplaced,
    #[error("cannot be dumped: {0}.")]
    CannotBeDumped(String),
    #[error(
        "has had long statements for 10 minutes, now in session {0}. A dump would make writes wait for them. \
         Try again later, or use a replica."
    )]
    LongStatement(String),
    #[error(
        "cannot be loaded from a dump, which changes {0}. Use --method clone, \
         restore a physical backup and run `kingbus replicas attach`, or name those columns in \
         --accept-inexact."
    )]
    Inexact(String),
    #[error("{0}, or add --ignore-settings.")]
    DifferentSetting(String),
    #[error("could not be cloned, and may be empty now: {0}. Run this command again.")]
    CloneFailed(String),
    #[error(
        "has not restarted within {0} s. Without a supervisor such as systemd, it shuts down after a clone. \
         Start it, and run this command again."
    )]
    NotRestarted(u64),
    #[error("did not send all requested transactions: {0}. Nothing was erased.")]
    NotSaved(String),
    #[error(
        "has applied the abandoned transactions {0}, which the source does not have. Run `kingbus replicas \
         rebuild`."
    )]
    HasAbandoned(String),
    #[error(
        "has no empty transactions in place of the abandoned {0}. Replicate those from the source, or run \
         `kingbus replicas attach`."
    )]
    NotEmptied(String),
    #[error(
        "has empty transactions in place of {0}, so it cannot get their rows. Run `kingbus source \
         accept-loss` for the promoted server."
    )]
    HasEmpty(String),
    #[error("cannot become the source this way: {0}.")]
    NoLossToAccept(String),
}

impl Problem {
    pub(crate) fn of(self, server: &Server) -> Error {
        Error::Server {
            server: server.clone(),
            problem: Box::new(self),
        }
    }
}

impl Error {
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Error::Server { problem, .. } => Some(problem),
            _ => None,
        }
    }
}

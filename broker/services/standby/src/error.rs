//! Errors of standby replication and role changes. Texts that begin with "it" are shown at the other site,
//! after "the other site:".

use warren_broker::ports::ProposalError;
use warren_broker::storage::backup::FormatError;
use warren_http_client::ClientError;
use warren_service::NotServing;

/// Why a standby operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    /// An address contains a login.
    #[error("pass the user name and password separately, not in the addresses")]
    CredentialsInAddress,
    /// A request names more queues than this limit.
    #[error("a request may name at most {0} queues")]
    TooManyQueues(usize),
    /// A request or response has an unknown format.
    #[error("cannot decode the other site's response: run the same version at both sites")]
    Decode,
    /// A request or response cannot be encoded.
    #[error(transparent)]
    Encode(#[from] postcard::Error),
    /// The role cannot be encoded for the catalog.
    #[error(transparent)]
    EncodeRole(#[from] serde_json::Error),
    /// This node does not serve clients.
    #[error(transparent)]
    NotServing(#[from] NotServing),
    /// This node's lease has expired, so its catalog may be stale.
    #[error("the node cannot reach its cluster")]
    NoLease,
    /// The catalog did not catch up after a step-down.
    #[error("timed out waiting for the queue: it may have no leader")]
    Timeout,
    /// No thread can be started for a request.
    #[error("cannot start a request to the other site: {0}")]
    Thread(std::io::Error),
    /// The thread of a request ended without a result.
    #[error(transparent)]
    RequestLost(#[from] tokio::sync::oneshot::error::RecvError),
    /// The task of a takeover ended without a result.
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
    /// The catalog refused a change or is unavailable.
    #[error(transparent)]
    Proposal(#[from] ProposalError),
    /// No address of the other site is configured.
    #[error("the other site: its address is unknown")]
    NoAddress,
    /// A request to the other site failed.
    #[error("the other site: {0}")]
    Remote(ClientError),
    /// The catalog's version predates standby sites.
    #[error("some nodes of this site do not support standby sites: upgrade them")]
    Unsupported,
    /// A concurrent operation changed the role.
    #[error("this site's role has changed in the meantime")]
    RoleChanged,
    /// The request is for another cluster.
    #[error("another cluster answers at its address")]
    WrongCluster,
    /// A standby cannot be copied from.
    #[error("it is a standby itself")]
    IsStandby,
    /// This site is newer than the standby that asks.
    #[error("it runs a later version of Warren: upgrade all nodes of the standby")]
    StandbyOutdated,
    /// This site is older than the site to follow.
    #[error("the other site runs a later version of Warren: upgrade all nodes of this one")]
    Outdated,
    /// A site cannot follow itself.
    #[error("the address belongs to this site: specify nodes of the active site")]
    SameSite,
    /// The named site cannot be followed.
    #[error("site '{0}' is not active")]
    NotActive(String),
    /// Following would delete this many queues.
    #[error("this site's existing queues ({0}) would be deleted: pass --discard to allow that")]
    HasQueues(usize),
    /// The request to step down has an outdated epoch.
    #[error("it has taken over since: follow it again first")]
    StaleEpoch,
    /// Only a forced takeover is possible.
    #[error("this site has stepped down: take over at its standby, or here with --force")]
    SteppedDown,
    /// There is nothing to take over.
    #[error("this site is already active")]
    AlreadyActive,
    /// The standby did not catch up in time.
    #[error("this site has not caught up (missing messages: {messages}; queues that cannot be compared: {unknown})")]
    Behind {
        /// Messages that the standby lacks.
        messages: u64,
        /// Queues that were not compared.
        unknown: u64,
    },
    /// A takeover failed before the active site was asked to step down.
    #[error("{} Nothing has changed; --force takes over without it", sentence(.0))]
    TakeOverNotStarted(Box<Self>),
    /// A takeover failed, and the other site has resumed.
    #[error("{} The other site is active as before", sentence(.0))]
    TakeOverRolledBack(Box<Self>),
    /// A takeover failed, and the role of the other site is unknown.
    #[error("{} The other site may have stepped down: try again, or take over with --force", sentence(.0))]
    TakeOverInDoubt(Box<Self>),
    /// There is no site to give back to.
    #[error("this site has not taken over from another one")]
    NoPredecessor,
    /// The named site is not this site's standby.
    #[error("site '{0}' does not follow this one yet: see `warren standby status`")]
    NotFollowing(String),
    /// The former active site was replaced.
    #[error("a new cluster is at the other site's address: `warren standby follow` makes it a standby")]
    Replaced,
    /// The records for the named queue are invalid.
    #[error("messages of queue '{0}' were corrupted in transit")]
    Corrupt(String),
    /// A queue from before a forced takeover cannot be sent to the active site.
    #[error("queue '{name}' in vhost '{vhost}' cannot be handed over to the active site: {cause}")]
    HandOver {
        /// The queue's virtual host.
        vhost: String,
        /// The queue's name.
        name: String,
        /// The failure.
        cause: HandOverError,
    },
}

/// Why the messages of a leftover queue did not reach the active site.
#[derive(Debug, thiserror::Error)]
pub enum HandOverError {
    /// The request failed.
    #[error(transparent)]
    Request(Box<StandbyError>),
    /// The target queue rejected messages.
    #[error("the queue at the active site is full or not responding")]
    Full,
    /// A local record is corrupt.
    #[error(transparent)]
    Format(FormatError),
    /// The local replica is damaged.
    #[error("its replica on this node cannot be read")]
    Unreadable,
    /// The local records ended early.
    #[error("reading it was interrupted")]
    Interrupted,
}

fn sentence(error: &StandbyError) -> String {
    let text = error.to_string();
    if text.ends_with(['.', '?']) { text } else { format!("{text}.") }
}

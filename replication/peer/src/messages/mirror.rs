//! The messages between replicas.

use warren_replication::message::{MirrorMessage, UncleanReset};
use warren_types::{Epoch, Index, Position, Version};

use super::MessageError;
use crate::link::{self as wire, queue_message::Kind};

pub(super) fn encode_mirror(message: MirrorMessage) -> (Epoch, Kind) {
    match message {
        MirrorMessage::Append { epoch, version, prev, commit, unclean, proven, entries } => {
            let append = wire::Append {
                version: version.0,
                prev_epoch: prev.epoch.0,
                prev_index: prev.index.0,
                commit: commit.0,
                entries,
                unclean_epoch: unclean.epoch.0,
                unclean_index: unclean.index.0,
                proven,
            };
            (epoch, Kind::Append(append))
        }
        MirrorMessage::Install { epoch, version, checkpoint, reset } => {
            let reset = reset.map(|reset| wire::UncleanReset {
                unclean_epoch: reset.unclean.epoch.0,
                unclean_index: reset.unclean.index.0,
                common: reset.common.0,
            });
            (epoch, Kind::Install(wire::Install { checkpoint, version: version.0, reset }))
        }
        MirrorMessage::Durable { epoch, version, index, received } => {
            (epoch, Kind::Durable(wire::Durable { version: version.0, index: index.0, received }))
        }
        MirrorMessage::Diverged { epoch, last, base, committed, left_behind, history } => {
            let diverged = wire::Diverged {
                last_epoch: last.epoch.0,
                last_index: last.index.0,
                base: base.0,
                committed_epoch: committed.epoch.0,
                committed_index: committed.index.0,
                left_behind,
                history: history.iter().flat_map(|position| [position.epoch.0, position.index.0]).collect(),
            };
            (epoch, Kind::Diverged(diverged))
        }
        MirrorMessage::Fenced { epoch } => (epoch, Kind::Fenced(wire::Nothing {})),
        MirrorMessage::Fetch { first, last } => {
            let first_epoch = first.epoch.0;
            let first_index = first.index.0;
            (Epoch(0), Kind::Fetch(wire::Fetch { first_epoch, first_index, last_index: last.0 }))
        }
        MirrorMessage::Fetched { entries } => (Epoch(0), Kind::Fetched(wire::Fetched { entries })),
    }
}

pub(super) fn decode_mirror(epoch: Epoch, kind: Kind) -> Result<MirrorMessage, MessageError> {
    Ok(match kind {
        Kind::Append(append) => MirrorMessage::Append {
            epoch,
            version: Version(append.version),
            prev: position(append.prev_epoch, append.prev_index),
            commit: Index(append.commit),
            unclean: position(append.unclean_epoch, append.unclean_index),
            proven: append.proven,
            entries: append.entries,
        },
        Kind::Install(install) => MirrorMessage::Install {
            epoch,
            version: Version(install.version),
            checkpoint: install.checkpoint,
            reset: install.reset.map(|reset| UncleanReset {
                unclean: position(reset.unclean_epoch, reset.unclean_index),
                common: Index(reset.common),
            }),
        },
        Kind::Durable(wire::Durable { version, index, received }) => {
            MirrorMessage::Durable { epoch, version: Version(version), index: Index(index), received }
        }
        Kind::Diverged(diverged) => {
            let (pairs, []) = diverged.history.as_chunks() else {
                return Err(MessageError("half a position"));
            };
            MirrorMessage::Diverged {
                epoch,
                last: position(diverged.last_epoch, diverged.last_index),
                base: Index(diverged.base),
                committed: position(diverged.committed_epoch, diverged.committed_index),
                left_behind: diverged.left_behind,
                history: pairs.iter().map(|[epoch, index]| position(*epoch, *index)).collect(),
            }
        }
        Kind::Fenced(_) => MirrorMessage::Fenced { epoch },
        Kind::Fetch(fetch) => MirrorMessage::Fetch {
            first: position(fetch.first_epoch, fetch.first_index),
            last: Index(fetch.last_index),
        },
        Kind::Fetched(fetched) => MirrorMessage::Fetched { entries: fetched.entries },
        _ => return Err(MessageError("not a mirror's message")),
    })
}

pub(super) fn position(epoch: u64, index: u64) -> Position {
    Position { epoch: Epoch(epoch), index: Index(index) }
}

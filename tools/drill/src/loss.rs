//! Checks whether the policy allows a loss and the cluster has reported it. Only a takeover by a
//! replica that trailed the leader, or that was not known to have everything, may lose messages
//! (docs/internals/REPLICATION.md §6.3).

use warren_http_client::model::UncleanRow;
use warren_load::Missing;
use warren_types::plural;

/// The confirmed messages of one publisher that were never delivered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lost {
    pub(super) missing: Missing,
    /// Messages that the publisher sent.
    pub(super) attempted: u64,
}

/// How a loss exceeds what the policy allows or the cluster has reported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UnexpectedLoss {
    #[error("{} not delivered", plural(.0, "confirmed message"))]
    Unreported(u64),
    #[error("{} lost; the limit is {limit}", plural(count, "confirmed message"))]
    TooManyMessages { count: u64, limit: u64 },
    #[error("{bytes} bytes of confirmed messages lost; the limit is {limit}")]
    TooManyBytes { bytes: u64, limit: u64 },
    #[error("messages were lost below offset {0}, although the cluster reported no loss there")]
    BelowOffset(u64),
    #[error("{} lost, and not as a contiguous range before a failover", plural(.0, "confirmed message"))]
    Scattered(u64),
}

/// Compares lost messages with the losses that the cluster reports for these takeovers. `size` is
/// the size of a message; `repeated` is how many messages were sent or delivered again.
pub(super) fn check_loss(
    lost: &[Lost],
    takeovers: &[UncleanRow],
    size: usize,
    repeated: u64,
) -> Result<(), UnexpectedLoss> {
    let count: u64 = lost.iter().map(|lost| lost.missing.count).sum();
    if takeovers.is_empty() {
        return Err(UnexpectedLoss::Unreported(count));
    }
    let bound = |nth: usize| {
        let each =
            takeovers.iter().map(|takeover| takeover.at_most.and_then(|limit| limit.get(nth).copied().flatten()));
        each.sum::<Option<u64>>()
    };
    if let Some(limit) = bound(0).filter(|limit| count > *limit) {
        return Err(UnexpectedLoss::TooManyMessages { count, limit });
    }
    let bytes = count.saturating_mul(size as u64);
    if let Some(limit) = bound(1).filter(|limit| bytes > *limit) {
        return Err(UnexpectedLoss::TooManyBytes { bytes, limit });
    }
    // The log has each publisher's messages in order. If nothing below `kept` is lost, all that is
    // there was sent before its publisher's first loss, or is a duplicate.
    let before: u64 = lost.iter().map(|lost| lost.missing.first.unwrap_or(lost.attempted)).sum();
    let kept = takeovers.iter().map(|takeover| takeover.kept_below).min().unwrap_or(0);
    if before + repeated < kept {
        return Err(UnexpectedLoss::BelowOffset(kept));
    }
    // A takeover loses only the end of a log.
    if lost.iter().any(|lost| lost.missing.runs > takeovers.len() as u64) {
        return Err(UnexpectedLoss::Scattered(count));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(first: u64, count: u64, runs: u64) -> Lost {
        let first = (count > 0).then_some(first);
        Lost { missing: Missing { count, first, runs }, attempted: 1000 }
    }

    fn takeover(kept_below: u64, at_most: Option<[Option<u64>; 3]>) -> UncleanRow {
        let node = "b".to_owned();
        let says = String::new();
        UncleanRow { node, former: None, epoch: 3, time: 0, kept_below, next_from: 1 << 32, at_most, says }
    }

    fn check(lost: &[Lost], kept: u64, at_most: Option<[Option<u64>; 3]>) -> Result<(), UnexpectedLoss> {
        check_loss(lost, &[takeover(kept, at_most)], 100, 0)
    }

    #[test]
    fn reported_loss_within_its_limits_is_allowed() {
        let two = [lost(300, 40, 1), lost(290, 60, 1)];
        assert_eq!(check(&two, 590, Some([Some(100), Some(10_000), None])), Ok(()));
        assert_eq!(check(&two, 0, None), Ok(()));
    }

    #[test]
    fn any_other_loss_is_a_failure() {
        let two = [lost(300, 40, 1), lost(290, 60, 1)];
        for (found, expected) in [
            (check_loss(&two, &[], 100, 0), "100 confirmed messages not delivered"),
            (check(&two, 590, Some([Some(99), None, None])), "the limit is 99"),
            (check(&two, 590, Some([None, Some(9_999), None])), "10000 bytes"),
            (check(&two, 591, None), "below offset 591"),
            (check(&[lost(300, 40, 2), lost(0, 0, 0)], 300, None), "not as a contiguous range"),
        ] {
            assert!(found.as_ref().is_err_and(|why| why.to_string().contains(expected)), "{expected}: {found:?}");
        }
    }
}

//! Checks whether the policy allows a loss and the cluster has reported it. Only a takeover by a
//! replica that trailed the leader, or that was not known to have everything, may lose messages
//! (docs/REPLICATION.md §6.3).

use warren_http_client::model::UncleanRow;
use warren_replication::plural;

use crate::load::Missing;

/// The confirmed messages of one publisher that were never delivered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lost {
    pub(super) missing: Missing,
    /// Messages that the publisher sent.
    pub(super) attempted: u64,
}

/// Compares lost messages with the losses that the cluster reports for these takeovers. `size` is
/// the size of a message; `again` is how many messages were sent or delivered again.
///
/// # Errors
/// How the loss differs from the report, as a sentence.
pub(super) fn excuse(lost: &[Lost], takeovers: &[UncleanRow], size: usize, again: u64) -> Result<(), String> {
    let count: u64 = lost.iter().map(|lost| lost.missing.count).sum();
    if takeovers.is_empty() {
        return Err(format!("{} not delivered", plural(count, "confirmed message")));
    }
    let bound = |nth: usize| {
        let each = takeovers.iter().map(|takeover| takeover.at_most.and_then(|most| most.get(nth).copied().flatten()));
        each.sum::<Option<u64>>()
    };
    if let Some(most) = bound(0).filter(|most| count > *most) {
        return Err(format!("{} lost; the limit is {most}", plural(count, "confirmed message")));
    }
    let bytes = count.saturating_mul(size as u64);
    if let Some(most) = bound(1).filter(|most| bytes > *most) {
        return Err(format!("{bytes} bytes of confirmed messages lost; the limit is {most}"));
    }
    // The log has each publisher's messages in order. If nothing below `kept` is lost, all that is
    // there was sent before its publisher's first loss, or is a duplicate.
    let before: u64 = lost.iter().map(|lost| lost.missing.first.unwrap_or(lost.attempted)).sum();
    let kept = takeovers.iter().map(|takeover| takeover.kept_below).min().unwrap_or(0);
    if before + again < kept {
        return Err(format!("messages were lost below offset {kept}, although the cluster reported no loss there"));
    }
    // A takeover loses only the end of a log.
    if lost.iter().any(|lost| lost.missing.runs > takeovers.len() as u64) {
        return Err(format!(
            "{} lost, and not as a contiguous range before a failover",
            plural(count, "confirmed message")
        ));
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
        let (node, says) = ("b".to_owned(), String::new());
        UncleanRow { node, former: None, epoch: 3, time: 0, kept_below, next_from: 1 << 32, at_most, says }
    }

    fn told(lost: &[Lost], kept: u64, at_most: Option<[Option<u64>; 3]>) -> Result<(), String> {
        excuse(lost, &[takeover(kept, at_most)], 100, 0)
    }

    #[test]
    fn what_is_told_and_within_its_bounds_is_excused() {
        let two = [lost(300, 40, 1), lost(290, 60, 1)];
        assert_eq!(told(&two, 590, Some([Some(100), Some(10_000), None])), Ok(()));
        assert_eq!(told(&two, 0, None), Ok(()));
    }

    #[test]
    fn nothing_else_is() {
        let two = [lost(300, 40, 1), lost(290, 60, 1)];
        for (found, expected) in [
            (excuse(&two, &[], 100, 0), "100 confirmed messages not delivered"),
            (told(&two, 590, Some([Some(99), None, None])), "the limit is 99"),
            (told(&two, 590, Some([None, Some(9_999), None])), "10000 bytes"),
            (told(&two, 591, None), "below offset 591"),
            (told(&[lost(300, 40, 2), lost(0, 0, 0)], 300, None), "not as a contiguous range"),
        ] {
            assert!(found.as_ref().is_err_and(|why| why.contains(expected)), "{expected}: {found:?}");
        }
    }
}

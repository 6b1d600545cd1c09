//! Checks the limits on open files and memory.

use procfs::process::{LimitValue, Process};
use warren_broker::process::descriptors::{self, Shares};
use warren_config::{Config, Share};
use warren_node::OversizedLimit;
use warren_types::plural;

use super::Finding;
use crate::cli::bytes;

const FILES: &str = "files";
const MEMORY: &str = "memory";
/// A lower memory limit blocks publishers too early.
const MIN_MEMORY: u64 = 256 << 20;

/// Uses the limits of the node's `process` if it is running.
pub(super) fn check(config: &Config, process: Option<i32>) -> Vec<Finding> {
    let total = warren_node::memory(&process.map_or_else(|| "self".to_owned(), |process| process.to_string()));
    let mut findings = vec![files(config, process), memory(config, total)];
    findings.extend(total.into_iter().flat_map(|total| size_limits(config, total)));
    findings
}

fn files(config: &Config, process: Option<i32>) -> Finding {
    let of_node =
        process.and_then(|process| match Process::new(process).ok()?.limits().ok()?.max_open_files.soft_limit {
            LimitValue::Value(limit) => usize::try_from(limit).ok(),
            LimitValue::Unlimited => Some(usize::MAX),
        });
    let who = if of_node.is_some() { "the node" } else { "a node started from this shell" };
    room(who, of_node.unwrap_or_else(descriptors::limit), config.amqp.max_connections)
}

fn room(who: &str, limit: usize, wanted: usize) -> Finding {
    let room = Shares::of(limit.min(1 << 20)).clients;
    let says = format!("{who} may open {limit} files, enough for {}", plural(room, "connection"));
    if room >= wanted {
        return Finding::ok(FILES, says);
    }
    let advice = format!(
        "for amqp.max-connections = {wanted}, set LimitNOFILE={0} in the systemd unit, or run `ulimit -n {0}`",
        enough(wanted)
    );
    Finding::warning(FILES, says, advice)
}

/// The power of two that is a sufficient limit for this many clients.
fn enough(clients: usize) -> usize {
    let mut limit = 1_024;
    while Shares::of(limit).clients < clients && limit < 1 << 20 {
        limit *= 2;
    }
    limit
}

fn size_limits(config: &Config, total: u64) -> Vec<Finding> {
    let finding = |OversizedLimit { option, advised }| {
        let says = format!("{option} is too high for {} of memory", bytes(total));
        Finding::warning(MEMORY, says, format!("lower it to {} or less, or add memory", bytes(advised)))
    };
    warren_node::oversized_limits(config, total).into_iter().map(finding).collect()
}

fn memory(config: &Config, total: Option<u64>) -> Finding {
    let Some(all) = total else {
        return Finding::warning(MEMORY, "cannot determine the available memory", "check that /proc is readable");
    };
    let limit = config.alarms.memory_high_watermark.of(all);
    let says = format!("{} available; publishers are blocked when the node uses {}", bytes(all), bytes(limit));
    match config.alarms.memory_high_watermark {
        Share::Size(_) if limit >= all => {
            let advice = "lower alarms.memory-high-watermark: the node would be killed before reaching it";
            Finding::problem(MEMORY, says, advice)
        }
        _ if limit < MIN_MEMORY => Finding::warning(MEMORY, says, "add memory, or raise alarms.memory-high-watermark"),
        _ => Finding::ok(MEMORY, says),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Grade;
    use super::*;

    #[test]
    fn a_low_file_limit_is_reported_with_a_sufficient_value() {
        assert_eq!(room("it", 65_536, 10_000).grade, Grade::Ok);
        let few = room("it", 1_024, 10_000);
        assert_eq!(
            (few.grade, few.says.as_str()),
            (Grade::Warning, "it may open 1024 files, enough for 576 connections")
        );
        assert!(few.advice.is_some_and(|advice| advice.contains("LimitNOFILE=16384 ")));
        assert!(Shares::of(enough(5_000)).clients >= 5_000);
    }

    #[test]
    fn size_limits_that_exceed_the_memory_are_reported() {
        let mut config = Config::default();
        assert_eq!(size_limits(&config, 512 << 20).len(), 1);
        config.mqtt.listen = Some(([127, 0, 0, 1], 1883).into());
        assert_eq!(size_limits(&config, 512 << 20).len(), 2);
        assert_eq!(size_limits(&config, 2 << 30), []);
    }

    #[test]
    fn a_limit_above_physical_memory_is_reported() {
        let mut config = Config::default();
        assert!(memory(&config, Some(1 << 30)).grade < Grade::Problem);
        config.alarms.memory_high_watermark = Share::Size(warren_config::Size::bytes(u64::MAX));
        assert_eq!(memory(&config, Some(1 << 30)).grade, Grade::Problem);
    }
}

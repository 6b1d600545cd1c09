//! Finds panics and violated invariants in the nodes' logs. A log outlives restarts and the loss of the node's
//! disk, and has every incident.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

use warren_local_cluster::Node;

use super::Local;

/// Parts of log lines that indicate a bug. The last two are an incident in the text format and in JSON.
const BUGS: [&str; 5] = [
    "panicked",
    "invariant violated",
    "a node task failed",
    r#"incident="violated-invariant""#,
    r#""incident":"violated-invariant""#,
];
/// The text of the only `violated-invariant` incident that a damaged disk explains.
const LOST_ENTRIES: &str = "the leader's disk has lost the committed entries";

impl Local {
    /// Ignores the current contents of the logs, which an earlier drill or another use of the cluster has written.
    pub(super) fn skip_logs(&mut self) {
        let length = |node: &Node| std::fs::metadata(node.log_file()).map_or(0, |meta| meta.len());
        self.log_starts = self.layout.nodes.iter().map(|node| (node.name.clone(), length(node))).collect();
    }

    /// The part of a node's log that was written during the drill.
    pub(crate) fn log(&self, node: &Node) -> String {
        let start = self.log_starts.get(&node.name).copied().unwrap_or(0);
        let mut bytes = Vec::new();
        // A node that has never run has no log.
        let _ = File::open(node.log_file()).and_then(|mut file| {
            file.seek(SeekFrom::Start(start))?;
            file.read_to_end(&mut bytes)
        });
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The first bug in a node's log.
    pub(super) fn bug(&self, node: &Node) -> Option<String> {
        first_bug(&self.log(node), self.has_damaged).map(|bug| format!("{} logged a bug: {bug}", node.name))
    }
}

fn first_bug(log: &str, has_damaged: bool) -> Option<String> {
    let is_bug =
        |line: &str| BUGS.iter().any(|part| line.contains(part)) && !(has_damaged && line.contains(LOST_ENTRIES));
    let mut lines = log.lines().skip_while(|line| !is_bug(line));
    let line = lines.next()?;
    // The message of a panic follows its location.
    let message = lines.next().filter(|_| line.contains("panicked at") && line.ends_with(':'));
    Some(message.map_or_else(|| line.to_owned(), |message| format!("{line} {message}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_reported_with_its_message() {
        let log = "INFO ready\nthread 'shard' panicked at a.rs:1:2:\ninvariant violated: order\nINFO ready\n";
        let bug = first_bug(log, true);
        assert_eq!(bug.as_deref(), Some("thread 'shard' panicked at a.rs:1:2: invariant violated: order"));
        assert_eq!(first_bug("INFO ready\nERROR skipped incident=\"skipped-data\"\n", false), None);
    }

    #[test]
    fn damage_explains_only_lost_entries() {
        let incident = |text| format!("ERROR {text} incident=\"violated-invariant\" queue=3 count=1");
        let lost = incident(LOST_ENTRIES);
        let undecodable = incident("entry 7 cannot be decoded");
        assert_eq!((first_bug(&lost, false), first_bug(&lost, true)), (Some(lost), None));
        assert_eq!(first_bug(&undecodable, true), Some(undecodable));
    }
}

//! Applies each proposal at most once. A node repeats a proposal whose response is late or lost, so the log can hold
//! it several times, and other commands can lie in between. A second application would report that a new topic exists or
//! that a deleted user is unknown, and would undo those other commands.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_types::Process;

use super::State;
use super::command::Command;
use super::outcome::{Change, Outcome};
use super::refusal::Refusal;

/// Identifies a proposal across its repetitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalId {
    /// The proposer.
    pub process: Process,
    /// Unique among the proposals of that process.
    pub number: u64,
    /// The process no longer waits for any proposal with a lower number.
    pub floor: u64,
}

/// The results that one process may still wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipts {
    floor: u64,
    results: BTreeMap<u64, Result<Outcome, Refusal>>,
}

impl Command {
    /// The command without its [`ProposalId`].
    #[must_use]
    pub fn without_id(&self) -> &Self {
        if let Self::Identified { command, .. } = self { command } else { self }
    }
}

impl State {
    pub(super) fn apply_identified(
        &mut self,
        ProposalId { process, number, floor }: ProposalId,
        command: &Command,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if !self.is_registered(&process) {
            return Err(Refusal::Node(format!("{} has restarted or was removed", self.name_of(process.node))));
        }
        if !self.receipts.contains_key(&process) {
            let nodes = &self.nodes;
            self.receipts.retain(|known, _| nodes.get(&known.node).is_some_and(|node| node.process == *known));
        }
        let receipts = self.receipts.entry(process).or_default();
        if floor > receipts.floor {
            *receipts = Receipts { floor, results: receipts.results.split_off(&floor) };
        }
        if number < receipts.floor {
            return Err(Refusal::Stale("the proposal has been answered or abandoned".to_owned()));
        }
        if let Some(result) = receipts.results.get(&number) {
            return result.clone();
        }
        let result = self.apply_into(command, changes);
        self.receipts.entry(process).or_default().results.insert(number, result.clone());
        result
    }
}

//! Parses each version of a process's record once. Records rarely change, but every lookup of another key needs them.

use std::collections::BTreeMap;

use chitchat::{ChitchatId, NodeState};

use super::{RECORD, Record, from_json};

/// The text of each process's record, and its parsed form unless it is malformed.
#[derive(Default)]
pub(super) struct Records(BTreeMap<ChitchatId, (String, Option<Record>)>);

impl Records {
    /// Applies `select` to each process that has a valid record, and forgets the processes that are not in `states`.
    pub(super) fn select<T>(
        &mut self,
        states: &BTreeMap<ChitchatId, NodeState>,
        select: impl Fn(&Record, &NodeState) -> Option<T>,
    ) -> Vec<T> {
        self.0.retain(|id, (text, _)| states.get(id).and_then(|state| state.get(RECORD)) == Some(text.as_str()));
        let selected = |(id, state): (&ChitchatId, &NodeState)| {
            let text = state.get(RECORD)?;
            let (_, record) = self.0.entry(id.clone()).or_insert_with(|| (text.to_owned(), from_json(text)));
            select(record.as_ref()?, state)
        };
        states.iter().filter_map(selected).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_record_is_parsed_again_and_a_removed_one_is_forgotten() {
        let rest = r#""name":"a","node":1,"incarnation":1,"boot":1,"version":"","catalog":"127.0.0.1:1",
            "peer":"127.0.0.1:2","amqp":"","http":"","leaving":false"#;
        let mut records = Records::default();
        let mut state = NodeState::for_test();
        for (cluster, expected) in [("1", vec![1]), ("1", vec![1]), ("malformed", vec![]), ("2", vec![2])] {
            state.set(RECORD, format!(r#"{{"cluster":{cluster},{rest}}}"#));
            let states = BTreeMap::from([(state.chitchat_id().clone(), state.clone())]);
            assert_eq!(records.select(&states, |record, _| record.cluster), expected);
        }
        records.select(&BTreeMap::new(), |record, _| record.cluster);
        assert!(records.0.is_empty());
    }
}

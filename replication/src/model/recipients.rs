//! Model checking of the note of recipients (§6.7), with the production [`Recorder`].
//!
//! The model has one leader, which applies the catalog arbitrarily late and never learns that it is
//! deposed. In every state, each log that a successor could inherit is checked: the committed entries
//! and any further prefix. A deposed leader is one that takes no more `Commit` steps.

use stateright::{Checker, HasDiscoveries, Model, Property};
use warren_types::mutation::{self, Mutation};
use warren_types::{Boot, Incarnation, Index, NodeId, Process};

use crate::recipients::{Recipients, Recorder};

/// The maximum number of notes in the log.
const NOTES: usize = 3;
/// The maximum number of changes of the in-sync set.
const ASSIGNMENTS: usize = 2;

fn process(number: u64) -> Process {
    Process { node: NodeId(number), incarnation: Incarnation(1), boot: Boot(1) }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    recorder: Recorder,
    log: Vec<Recipients>,
    committed: usize,
    /// The number of changes of the in-sync set. It is below `min-in-sync` after each odd one.
    assignments: usize,
    /// How many of them the leader has applied.
    applied: usize,
    /// For each process, whether it may hold a message of the leader.
    holds: [bool; 2],
    /// Whether the leader's mover may have a message.
    is_moving: bool,
}

impl State {
    /// The notes that a successor might trust if it were elected now.
    fn trusted(&self) -> impl Iterator<Item = &Recipients> {
        self.log[self.committed.saturating_sub(1)..].iter().filter_map(|note| {
            let mut successor = Recorder::default();
            // The election replaces the present in-sync set.
            successor.set_generation(generation(self.assignments) + u32::from(is_short(self.assignments)));
            successor.inherit(Some(note))
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Attach(usize),
    /// The process has settled its messages and has no consumer left.
    Leave(usize),
    SetUnordered(bool),
    Write,
    Commit,
    Deliver(usize),
    Move,
    ChangeIsr,
    Apply,
}

/// The catalog's generation after this many changes. It rises whenever a short in-sync set is replaced.
fn generation(assignments: usize) -> u32 {
    assignments as u32 / 2
}

fn is_short(assignments: usize) -> bool {
    assignments % 2 == 1
}

/// Consumers and the mover are checked separately, which keeps the models small.
struct Rule {
    mutation: Option<Mutation>,
    has_mover: bool,
}

impl Model for Rule {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let processes = if self.has_mover { 0..1 } else { 0..2 };
        steps.extend(processes.flat_map(|nth| [Step::Attach(nth), Step::Leave(nth), Step::Deliver(nth)]));
        if self.has_mover {
            steps.extend([Step::SetUnordered(true), Step::SetUnordered(false), Step::Move]);
        }
        steps.extend((state.log.len() < NOTES).then_some(Step::Write));
        steps.extend((state.applied < state.assignments).then_some(Step::Apply));
        steps.extend((state.committed < state.log.len() && !is_short(state.applied)).then_some(Step::Commit));
        steps.extend((state.assignments < ASSIGNMENTS).then_some(Step::ChangeIsr));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        mutation::set(self.mutation);
        let mut next = state.clone();
        let may_send = is_short(state.applied) || state.recorder.is_in_force(Index(state.committed as u64));
        let current = state.recorder.current();
        match step {
            Step::Attach(nth) => _ = next.recorder.add(process(nth as u64)),
            Step::Leave(nth) => {
                next.holds[nth] = false;
                next.recorder.retain(|other| *other != process(nth as u64));
            }
            Step::SetUnordered(is_unordered) => {
                next.is_moving &= !is_unordered;
                next.recorder.set_unordered(is_unordered);
            }
            Step::Write => next.recorder.write(|note| {
                next.log.push(note);
                Index(next.log.len() as u64)
            }),
            Step::Commit => next.committed += 1,
            Step::Deliver(nth) => next.holds[nth] |= may_send && current.processes.contains(&process(nth as u64)),
            Step::Move => next.is_moving |= may_send && !current.is_unordered,
            Step::ChangeIsr => next.assignments += 1,
            Step::Apply => {
                next.applied += 1;
                next.recorder.set_generation(generation(next.applied));
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a trusted note lists every process that the leader reaches", |_, state: &State| {
                let reached = || (0..2).filter(|nth| state.holds[*nth]).map(|nth| process(nth as u64));
                state.trusted().all(|note| reached().all(|process| note.processes.contains(&process)))
            }),
            Property::always("no successor delivers early while the leader moves messages", |_, state: &State| {
                !(state.is_moving && state.trusted().any(|note| note.is_unordered))
            }),
            Property::sometimes(USEFUL, |_, state: &State| state.holds[0] && state.trusted().next().is_some()),
        ]
    }
}

const USEFUL: &str = "a successor trusts a note while a process holds messages";

#[test]
fn a_successor_knows_every_recipient() {
    for has_mover in [false, true] {
        let checker = Rule { mutation: None, has_mover }.checker().spawn_bfs().join();
        println!("recipients: {} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn broken_rules_of_recipients_are_detected() {
    for rule in Mutation::RECIPIENTS {
        let model = Rule { mutation: Some(*rule), has_mover: false };
        let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        assert!(checker.discoveries().keys().any(|name| *name != USEFUL), "{rule:?}");
    }
}

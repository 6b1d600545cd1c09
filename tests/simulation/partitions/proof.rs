//! Mutation tests of partitioned queues. Each mutation has a stored history in `tests/simulation/partitions/histories`.

use warren_history::{Proof, check_declarations, mutations};
use warren_types::mutation::{self, Mutation};

use super::history::generate;
use super::{Kind, run};

const HISTORIES: &str = "partitions/histories";

mutations! {
    AcceptMisrouted => GroupOrder,
    NackMisrouted => PublishRefused,
    ClearEarly => GroupOrder,
    OvertakeDelivery => PrefetchExceeded,
}

fn prove(rule: Mutation, expected: &[Kind]) {
    let proof = Proof {
        directory: HISTORIES,
        name: format!("{rule:?}"),
        expected,
        generate: &generate,
        mutated: &|history| mutation::with(rule, || run(history).map(drop)),
        intact: &|history| run(history).map(drop),
    };
    proof.check();
}

#[test]
fn every_mutation_has_a_history() {
    check_declarations(HISTORIES, EXPECTED, Mutation::PARTITIONS.iter().copied());
}

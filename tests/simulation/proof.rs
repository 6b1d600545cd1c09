//! Mutation tests of shards and nodes. Each mutation has a stored history in `tests/simulation/histories`, which must cause one
//! of the violations that are declared here.

use std::fmt::Write;

use warren_history::{Proof, check_declarations, list, mutations, replace_table};
use warren_types::mutation::{self, Mutation};

use crate::generator::{Family, generate};
use crate::runner::play;
use crate::violation::Kind;

const HISTORIES: &str = "histories";

mutations! {
    ServeBeforeInherited => MessageStuck,
    SettleUncommitted => DoubleDelivery,
    DeliverAboveWatermark => UnmarkedRedelivery,
    SayAgainAsNew => UnmarkedRedelivery,
    ForgetClaims => DoubleDelivery,
    ClaimAnyDelivery => MessageStuck,
    CountForeignReturn => MessageStuck,
    HearOldEpoch => DoubleDelivery | StaleDelivery,
    LeadOldMessages => UnclaimedDelivery,
    HandOutUnleased => StaleDelivery,
    GiveBackAtOnce => DoubleDelivery,
    IgnoreSilentRecipients => DoubleDelivery,
    DeliverBelowFloor => DoubleDelivery | StaleDelivery,
    MoveBeforeNote => DeliveredAfterTransfer,
    SettleBeforeArrival => RuleBroken,
    ReserveUncommitted => ReservationBroken,
    ForgetReserved => ReservationBroken,
    TakeBackReturned => ReservationBroken,
    ForgetGroups => GroupOrder,
    TrustLaterLink => ReservationBroken,
    EndHeldSessions => Duplicate,
    KeepLateEntries => NoRecovery,
    ActOnReplay => ReplicaDeleted,
    KeepDroppedWitness => ExcessLoss,
    KeepLostWitness => ExcessLoss,
    PersistedTooEarly => ConflictingCommit | MessageLost,
    NoLeaseWait => DoubleDelivery | StaleDelivery,
    IgnoreExtension => StaleDelivery,
    ShortenWaitEarly => StaleDelivery,
    ExtendUnapplied => StaleDelivery,
    NoGrace => DoubleDelivery,
    IgnoreLease => StaleDelivery,
    SilentLoss => MessageStuck,
}

fn prove(rule: Mutation, expected: &[Kind]) {
    let family = match rule {
        Mutation::KeepDroppedWitness => Family::Unclean,
        Mutation::KeepLostWitness => Family::Memory,
        _ => Family::Lossless,
    };
    let proof = Proof {
        directory: HISTORIES,
        name: format!("{rule:?}"),
        expected,
        generate: &|seed| generate(seed, family),
        mutated: &|history| mutation::with(rule, || play(history).map(drop)),
        intact: &|history| play(history).map(drop),
    };
    proof.check();
}

#[test]
fn every_mutation_has_a_history() {
    check_declarations(HISTORIES, EXPECTED, Mutation::SHARD.iter().chain(Mutation::NODE).copied());
}

#[test]
#[ignore = "`make proof` runs it"]
fn write_table() {
    let mut table = "| Mutation | Section | Violation |\n| --- | --- | --- |\n".to_owned();
    for (rule, kinds) in EXPECTED {
        let (section, instead) = rule.about();
        writeln!(table, "| `{rule:?}`: {instead} | {section} | {} |", list(kinds)).unwrap();
    }
    replace_table("clusters", &table);
}

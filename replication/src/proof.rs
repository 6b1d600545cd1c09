//! Mutation tests of the replicas. Each mutation has a stored history in `replication/histories`, which must cause
//! one of the violations that are declared here. Mutations that the simulation cannot expose have a scenario instead.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::fmt::Write;

use warren_history::{Proof, check_declarations, mutations, replace_table};
use warren_types::mutation::{self, Mutation};

use crate::sim::generator::{Family, generate};
use crate::sim::violation::Kind;
use crate::{model, scenarios, sim};

const HISTORIES: &str = "histories";

mutations! {
    ConfirmBeforeSlowestMirror => LeaderLacksCommit,
    CommitUnsynced => LeaderLacksCommit,
    IgnoreMinInSync => LeaderLacksCommit,
    ReportUnsynced => UnsyncedReport,
    TrustFoundLog => UnsyncedReport,
    KeepEligible => LeaderLacksCommit,
    ChangeWithoutCompare => LeaderLacksCommit,
    IgnoreBoot => TwoLeaders,
    ShrinkAtOnce => LeaderLacksCommit,
    AddLate => LeaderLacksCommit,
    ForgetProposal => LeaderLacksCommit,
    AddToIsrEarly => LeaderLacksCommit,
    JoinBelowTakeover => LeaderLacksCommit,
    ReuseOffset => OffsetReused,
    ForgetTailSessions => Duplicate,
    ForgetSessions => Duplicate,
    IgnorePredecessor => FalseConfirm,
    ForgetEpoch => EpochNotDurable,
    AcceptOlderEpoch => EpochRegressed,
    CountOldDurable => UncommittedApplied | LeaderLacksCommit,
    SkipTruncation => UncommittedApplied,
    KeepDivergedTail => DivergentDisk,
    ReportBeforeTruncated => DivergentDisk,
    TrustCommit => UncommittedApplied,
    TruncateToCommit => LeaderLacksCommit,
    TrustShortLeader => ConflictingCommit,
    KeepEmptiedMember => NoRecovery,
    InstallInSync => MemberWiped,
    InstallTwice => MemberWiped,
    InstallWithoutSessions => WrongState,
    VouchForDamaged => LeaderLacksCommit,
    KeepUnsynced => LeaderLacksCommit,
    CountReceived => UnsyncedReport,
    CutHistory => Unreadable,
    IgnoreLag => ExcessLoss,
    NoGap => OffsetReused,
    CountAnyReturn => WrongCount,
    CompactUncommitted => BodyLost,
    CompactAboveCheckpoint => BodyLost,
    ApplyMerged => WrongState,
    SettleTwice => SettledTwice,
    ReleaseUnarchived => NotRestorable,
    ArchiveWithGap => OffloadLost,
    OffloadUncommitted => OffloadLost,
    ApplyIncluded => WrongState,
}

/// The mutations that have only a scenario.
const WITHOUT_HISTORY: &[Mutation] = &[
    Mutation::LeadAgain,
    Mutation::CountOldCopy,
    Mutation::CountForeignEpoch,
    Mutation::MakeRoomInSync,
    Mutation::UnmarkedStart,
    Mutation::JoinBeforeMark,
    Mutation::WitnessAfterRebuild,
    Mutation::MergeAboveCheckpoint,
];

fn prove(rule: Mutation, expected: &[Kind]) {
    let family = match rule {
        Mutation::IgnoreLag | Mutation::NoGap => Family::Async,
        Mutation::KeepUnsynced | Mutation::CountReceived => Family::Memory,
        Mutation::TrustShortLeader | Mutation::KeepEmptiedMember => Family::LostTail,
        Mutation::ReleaseUnarchived
        | Mutation::ArchiveWithGap
        | Mutation::OffloadUncommitted
        | Mutation::ApplyIncluded => Family::Archived,
        Mutation::ApplyMerged => Family::Merged,
        _ => Family::Sync,
    };
    let proof = Proof {
        directory: HISTORIES,
        name: format!("{rule:?}"),
        expected,
        generate: &|seed| generate(seed, family),
        mutated: &|history| mutation::with(rule, || sim::run(history)),
        intact: &sim::run,
    };
    proof.check();
}

#[test]
fn every_mutation_has_a_history_or_a_scenario() {
    let required = Mutation::REPLICA.iter().copied().filter(|rule| !WITHOUT_HISTORY.contains(rule));
    check_declarations(HISTORIES, EXPECTED, required);
    assert!(WITHOUT_HISTORY.iter().all(|rule| scenario(*rule).is_some()));
}

#[test]
fn scenarios_fail_under_their_mutations() {
    for &rule in Mutation::REPLICA {
        let Some((name, test)) = scenario(rule) else { continue };
        assert!(std::panic::catch_unwind(|| mutation::with(rule, test)).is_err(), "{name} passes under {rule:?}");
    }
}

/// The bounds of the models in which a violation is searched for, small ones first.
const BOUNDS: [&str; 4] = [
    "messages=1,ticks=1,minimum=1",
    "messages=1,elections=1,minimum=1",
    "messages=1,elections=1",
    "messages=1,crashes=1,ticks=1,minimum=1",
];

/// The scenario that fails if the rule is broken. Scenarios cover rules whose violation is unlikely to show in the
/// simulation or the model.
fn scenario(rule: Mutation) -> Option<(&'static str, fn())> {
    macro_rules! named {
        ($part:ident::$name:ident) => {
            Some((stringify!($name), scenarios::$part::$name as fn()))
        };
    }
    match rule {
        Mutation::CountOldCopy => named!(leading::a_report_of_an_earlier_copy_does_not_count),
        Mutation::CountForeignEpoch => named!(leading::a_durable_index_of_an_older_epoch_does_not_count),
        Mutation::VouchForDamaged => {
            named!(damaging::a_damaged_replica_never_leads_and_a_leader_that_finds_damage_resigns)
        }
        Mutation::MakeRoomInSync => named!(damaging::a_lost_replica_discards_its_log_only_after_leaving_the_sets),
        Mutation::KeepUnsynced => {
            named!(receiving::a_replica_that_may_have_lost_received_entries_does_not_count)
        }
        Mutation::CountReceived => {
            named!(receiving::received_entries_do_not_count_after_a_change_to_fsync)
        }
        Mutation::TrustCommit => named!(mirroring::the_commit_index_is_capped_at_the_matched_index),
        Mutation::JoinBelowTakeover => named!(leading::a_mirror_joins_only_with_all_inherited_entries),
        Mutation::UnmarkedStart => named!(leading::an_unclean_leader_marks_its_first_entry),
        Mutation::JoinBeforeMark => named!(leading::a_mirror_joins_an_unclean_leader_only_with_its_first_entry),
        Mutation::WitnessAfterRebuild => named!(mirroring::a_rebuilt_replica_is_no_witness),
        Mutation::MergeAboveCheckpoint => {
            named!(compacting::a_checkpoint_records_merged_entries_before_they_are_written)
        }
        Mutation::LeadAgain => named!(leading::a_leader_whose_disk_stalls_resigns_permanently),
        _ => None,
    }
}

/// Runs the model checker with the rule broken, and describes the counterexample if it finds one.
fn modelled(rule: Mutation) -> Option<String> {
    BOUNDS.iter().find_map(|bound| {
        let verdict = model::check(&bound.parse().unwrap(), Some(rule));
        let (_, _, steps) = verdict.violation?;
        Some(format!("{} steps, {} states of `{bound}`", steps.len(), verdict.unique))
    })
}

#[test]
#[ignore = "`make proof` runs it"]
fn write_table() {
    let mut table =
        "| Mutation | Section | Violation | Model checker | Scenario |\n| --- | --- | --- | --- | --- |\n".to_owned();
    for &rule in Mutation::REPLICA {
        let (section, instead) = rule.about();
        let kinds =
            EXPECTED.iter().find(|(declared, _)| *declared == rule).map(|(_, kinds)| warren_history::list(kinds));
        let scenario = scenario(rule).map(|(name, _)| format!("`{name}`"));
        let [kinds, modelled, scenario] = [kinds, modelled(rule), scenario].map(|cell| cell.unwrap_or("–".to_owned()));
        writeln!(table, "| `{rule:?}`: {instead} | {section} | {kinds} | {modelled} | {scenario} |").unwrap();
    }
    replace_table("rules", &table);
}

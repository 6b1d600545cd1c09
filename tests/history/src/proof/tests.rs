use serde::{Deserialize, Serialize};

use super::*;
use crate::violation;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Toy {
    jitter: u64,
    noise: u64,
    faults: Vec<u64>,
}

impl History for Toy {
    fn with_jitter(&self, jitter: u64) -> Self {
        Self { jitter, ..self.clone() }
    }
}

#[derive(Debug, PartialEq)]
enum Kind {
    Loss,
    Stall,
}

/// Faults 3 and 7 together expose the mutation under odd jitters. Fault 9 fails in any case.
fn run(toy: &Toy, is_mutated: bool) -> Outcome<Kind> {
    let has = |fault| toy.faults.contains(&fault);
    assert!(!has(13), "fault 13 panics");
    if is_mutated && has(3) && has(7) && toy.jitter % 2 == 1 {
        Err(violation!(Loss, "lost"))
    } else if has(9) {
        Err(violation!(Stall, "stalled"))
    } else {
        Ok(())
    }
}

fn with_proof<T>(stored: Option<&str>, test: impl FnOnce(&Proof<'_, Toy, Kind>) -> T) -> T {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let proof = Proof {
        directory: directory.path().to_str().expect("a UTF-8 path"),
        name: "Toy".to_owned(),
        expected: &[Kind::Loss],
        generate: &|seed| Toy { jitter: 1, noise: 5, faults: (0..seed).collect() },
        mutated: &|toy| run(toy, true),
        intact: &|toy| run(toy, false),
    };
    if let Some(text) = stored {
        std::fs::write(proof.path(), text).expect("a writable directory");
    }
    test(&proof)
}

#[test]
fn a_history_survives_a_change_of_timing() {
    let found = with_proof(Some(r#"{"jitter": 2, "faults": [3, 7]}"#), |proof| proof.verify());
    assert_eq!(found, Ok(violation!(Loss, "lost")));
}

#[test]
fn a_history_that_proves_nothing_fails() {
    for (stored, reason) in [
        (None, "No such file"),
        (Some(r#"{"faults": [3]}"#), r#"{"no violation": 1001}"#),
        (Some(r#"{"faults": [9]}"#), r#"{"Stall": 1001}"#),
        (Some(r#"{"faults": [13]}"#), r#"{"panic": 1001}"#),
        (Some(r#"{"faults": [3, 7, 9]}"#), "fails without the mutation: Stall"),
        (Some(r#"{"faults": [3, 7], "renamed": 1}"#), "unknown field `renamed`"),
    ] {
        let error = with_proof(stored, |proof| proof.verify()).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_recording_keeps_only_what_the_violation_needs() {
    let text = with_proof(Some(r#"{"faults": [3]}"#), |proof| {
        proof.record(0..20);
        std::fs::read_to_string(proof.path()).expect("a recorded file")
    });
    assert_eq!(text, "{\n  \"jitter\": 1,\n  \"faults\": [\n    3,\n    7\n  ]\n}\n");
}

//! The drill's report, as a table or as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

use crate::accounts::Account;
use crate::proxy::Cuts;

/// The injected faults and the resulting accounts.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) database: &'static str,
    pub(crate) seed: u64,
    /// The durations of the kill phase and of the subsequent drain, in seconds.
    pub(crate) seconds: u64,
    pub(crate) settled_after: f64,
    /// The number of kills per kind of process.
    pub(crate) killed: BTreeMap<&'static str, u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cuts: Option<Cuts>,
    pub(crate) accounts: Vec<Account>,
    /// Empty if the accounts balance.
    pub(crate) faults: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { database, seed, seconds, settled_after, killed, cuts, accounts, faults } = self;
        let killed: Vec<String> = killed.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        writeln!(f, "{database}, {} s, seed {seed}; killed: {}", seconds, killed.join(", "))?;
        if let Some(Cuts { before_commit, after_commit }) = cuts {
            writeln!(f, "connections cut during COMMIT: {before_commit} before it took effect, {after_commit} after")?;
        }
        let mut table = Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED).set_header([
            "orders",
            "committed",
            "rolled back",
            "effects",
            "known as not consumed",
            "missing",
            "doubled",
            "unfounded",
            "overtaken",
            "check-backs",
            "came again",
        ]);
        for account in accounts {
            let Account { variant, committed, rolled_back, effects, not_consumed, .. } = account;
            let Account { missing, doubled, unfounded, overtaken, check_backs, repeats, .. } = account;
            let counts = [committed, rolled_back, effects, not_consumed].map(i64::to_string);
            let faults = [missing, doubled, unfounded, overtaken].map(usize::to_string);
            let rest = [check_backs, repeats].map(i64::to_string);
            table.add_row([(*variant).to_owned()].into_iter().chain(counts).chain(faults).chain(rest));
        }
        table.column_iter_mut().skip(1).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
        writeln!(f, "{table}")?;
        for fault in faults {
            writeln!(f, "FAILED: {fault}")?;
        }
        let outcome = if faults.is_empty() { "the accounts balance" } else { "the accounts do not balance" };
        write!(f, "{outcome}; draining took {settled_after:.1} s")
    }
}

impl Report {
    pub(crate) fn new(database: &'static str, seed: u64, time: Duration) -> Self {
        let (killed, accounts, faults) = Default::default();
        Self { database, seed, seconds: time.as_secs(), settled_after: 0.0, killed, cuts: None, accounts, faults }
    }
}

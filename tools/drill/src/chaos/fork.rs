//! The step that runs a majority of the nodes from snapshots, as an operator does by mistake, and then undoes that. The
//! remaining node must neither join those nodes nor be changed by them.

use serde::de::IgnoredAny;

use super::ledger::now;
use super::run::Run;
use super::schedule::Step;
use crate::{Damage, DrillError, Evidence, Fault};

/// A part of both messages with which a node refuses to join nodes that have been restored.
const REFUSAL: &str = "were rolled back";

impl Run<'_> {
    pub(super) fn restore_majority(&mut self, step: &Step) -> Result<bool, DrillError> {
        self.settle()?;
        let chaos = self.chaos;
        let site = &mut self.sites[0];
        let all = site.names();
        let intact = site.node(step.node).name.clone();
        if all.len() != 3 {
            return Ok(false);
        }
        let restored: Vec<String> = all.iter().filter(|name| **name != intact).cloned().collect();
        let on_disks = |damage| restored.iter().map(|name| Fault::Damage(name.clone(), damage, 0)).collect::<Vec<_>>();
        site.kill(&all)?;
        site.inject(&on_disks(Damage::SaveDirectory))?;
        self.settle()?;

        // The restored nodes would confirm messages that are lost with their disks.
        self.clients.disconnect();
        let site = &mut self.sites[0];
        site.kill(&all)?;
        site.inject(&on_disks(Damage::SwapDirectory))?;
        let forked_at = now();
        // The restart raises their boot numbers beyond those that the intact node knows.
        for round in 0..2 {
            if round > 0 {
                site.kill(&restored)?;
            }
            for name in &restored {
                site.start_first(name)?;
            }
            chaos.eventually("the restored nodes", || {
                // Until they have registered, the intact node would make them notice their rollback instead.
                let serves = |nth| site.client(step.node + nth).get::<IgnoredAny>("/health", &[]).map(drop);
                Ok(serves(1).and_then(|()| serves(2)).map_err(|error| error.to_string()))
            })?;
        }
        let refusals = site.local.log(site.node(step.node)).matches(REFUSAL).count();
        site.expect_disk_errors(&intact);
        site.start_first(&intact)?;
        chaos.eventually("the intact node to refuse the restored ones", || {
            let has_refused = site.local.log(site.node(step.node)).matches(REFUSAL).count() > refusals;
            Ok(if has_refused { Ok(()) } else { Err("its log has no refusal".to_owned()) })
        })?;
        let fault = format!("restore {}", restored.join(" and "));
        let observed = format!("{intact} refuses to join");
        site.record(Evidence { fault, observed });
        site.kill(&all)?;
        site.inject(&on_disks(Damage::SwapDirectory))?;
        if let Some(archive) = &self.archive {
            archive.remove_markers_since(forked_at)?;
        }
        self.settle()?;
        Ok(true)
    }
}

//! Names the applications' queues that drills could harm, and obtains a separate consent for them.

use warren_catalog::Pattern;
use warren_drill::{Consent, Endangered};
use warren_types::plural;

use crate::cli::{CliError, removal};
use crate::text;

/// Parses a value of `--risk-queues`.
pub(super) fn pattern(source: &str) -> Result<Pattern, String> {
    // An unset variable in a script must not mean all queues.
    if source.is_empty() {
        return Err("the pattern is empty; '.*' matches all queues".to_owned());
    }
    Pattern::check(source).map_err(|error| error.to_string())?;
    Ok(Pattern::new(source))
}

/// A heading and a line for each queue; nothing without queues.
pub(super) fn describe(endangered: &[Endangered]) -> Vec<String> {
    let heading = format!("warning: the drill could harm {} of applications:", plural(endangered.len(), "queue"));
    let queues = endangered.iter().map(|queue| format!("  {}", text::line(&queue.to_string())));
    (!endangered.is_empty()).then_some(heading).into_iter().chain(queues).collect()
}

/// The consent of `--risk-queues`. With `may_ask`, a question extends it to the other endangered queues.
pub(super) fn obtain(patterns: &[Pattern], endangered: &[Endangered], may_ask: bool) -> Result<Consent, CliError> {
    let mut consent = Consent::matching(patterns.to_vec());
    let uncovered: Vec<Endangered> = endangered.iter().filter(|queue| !consent.covers(queue)).cloned().collect();
    let Some(first) = uncovered.first() else { return Ok(consent) };
    let count = plural(uncovered.len(), "queue");
    if !may_ask {
        return Err(CliError::Usage(format!(
            "the drill needs --risk-queues for {count} that it could harm, such as {}",
            text::line(&first.to_string())
        )));
    }
    let mut question = format!("The drill could harm {count} of applications, as listed above.");
    if uncovered.iter().any(Endangered::belongs_to_client) {
        question.push_str(" Your answer also covers other exclusive and auto-delete queues.");
    }
    removal::confirm(&format!("{question}\n"))?;
    consent.extend(&uncovered);
    Ok(consent)
}

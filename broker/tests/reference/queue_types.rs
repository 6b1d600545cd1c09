//! The section of the policy reference that shows the table of keys.

use warren_policy::QueueType;
use warren_policy::keys::{ALL, Argument, Key, Precedence, Support};

const INTRODUCTION: &str = "\
## Keys by queue type

Each cell has the effect of the policy key, and then the treatment of the argument with the prefix `x-`. A policy that
follows [RabbitMQ's rule](../operations/policies.md#keys-that-a-queues-type-lacks) does not match a type for which one
of its keys is marked with †.

- If a quorum queue declares `reject-publish` or `reject-publish-dlx`, only a policy with RabbitMQ's rule replaces that.
- For a [Kafka topic](kafka-configs.md#retention), the lower retention applies.
- The operator policy is combined with the policy first, and the result with the argument.
";

pub(super) fn section() -> String {
    let mut section = format!("{INTRODUCTION}\n");
    section +=
        "| Key | Values in a definition | Classic queues | Quorum queues | Streams | With an operator policy |\n";
    section += "| --- | --- | --- | --- | --- | --- |\n";
    for key in ALL {
        let values = key.values.map_or_else(|| "Only an argument".to_owned(), |values| values.to_string());
        let types = QueueType::ALL.map(|kind| cell(key, kind)).join(" | ");
        let operator = key.operator.map_or("Refused", |precedence| winner(precedence, "operator wins"));
        section += &format!("| `{}` | {values} | {types} | {operator} |\n", key.name);
    }
    section
}

fn cell(key: &Key, kind: QueueType) -> String {
    if key.values.is_none() {
        return if key.argument(kind) == Argument::Refused { "Refused" } else { "Applies" }.to_owned();
    }
    let policy = match key.support(kind) {
        Support::Applies => "Applies",
        Support::Extension => "Applies †",
        Support::Lacking => "No effect †",
        Support::Ignored => "No effect",
    };
    match key.argument(kind) {
        Argument::Ignored => policy.to_owned(),
        Argument::Refused => format!("{policy}; argument refused"),
        Argument::Combined(precedence) => format!("{policy}; {}", winner(precedence, "argument wins")),
    }
}

fn winner(precedence: Precedence, other: &'static str) -> &'static str {
    match precedence {
        Precedence::Lower => "lower wins",
        Precedence::Higher => "higher wins",
        Precedence::Policy => "policy wins",
        Precedence::Other => other,
    }
}

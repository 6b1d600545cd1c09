//! Translates a policy into RabbitMQ's keys, for tools that support only those.

use super::definition::{Definition, Setting};
use super::{Archiving, Leaders, Link, Mirror, Mode, Policy, Replicas, Synchronization};

/// Units of a stream's age, in milliseconds.
const AGES: [(u64, char); 4] = [(86_400_000, 'D'), (3_600_000, 'h'), (60_000, 'm'), (1_000, 's')];

impl Policy {
    /// RabbitMQ's definition with the same meaning, as far as its keys can express it.
    #[must_use]
    pub fn definition(&self) -> Definition {
        let mut definition = Definition::new();
        let mut set = |key: &str, value: Setting| drop(definition.insert(key.to_owned(), value));
        let text = |text: &str| Setting::Text(text.to_owned());
        match &self.mode {
            None => {}
            Some(Mode::PrimaryBackup(settings)) => {
                set("ha-mode", text("nodes"));
                set("ha-params", Setting::List(settings.nodes.clone()));
            }
            Some(Mode::Mirror(mirror)) => mirror.set(&mut set),
        }
        let limits = &self.limits;
        let numbers = [
            ("message-ttl", limits.message_ttl),
            ("expires", limits.expires),
            ("max-length", limits.max_length),
            ("max-length-bytes", limits.max_length_bytes),
            ("delivery-limit", limits.delivery_limit.map(u64::from)),
            ("consumer-timeout", self.consumer_timeout),
            ("consumer-disconnected-timeout", self.disconnected_timeout),
            ("delayed-retry-min", self.delayed_retry.min),
            ("delayed-retry-max", self.delayed_retry.max),
            ("delayed-retry-multiplier", self.delayed_retry.multiplier),
        ];
        for (key, value) in numbers {
            if let Some(value) = value {
                set(key, Setting::Number(i64::try_from(value).unwrap_or(i64::MAX)));
            }
        }
        let link = match &self.link {
            Some(Link::Upstream(name)) => Some(("federation-upstream", name)),
            Some(Link::UpstreamSet(name)) => Some(("federation-upstream-set", name)),
            Some(Link::UpstreamPattern(pattern)) => Some(("federation-upstream-pattern", pattern)),
            _ => None,
        };
        let texts = [
            ("overflow", limits.overflow.map(|overflow| overflow.as_str().to_owned())),
            ("dead-letter-exchange", limits.dead_letter_exchange.clone()),
            ("dead-letter-routing-key", limits.dead_letter_routing_key.clone()),
            ("dead-letter-strategy", self.keeps_dead_letters.then(|| "at-least-once".to_owned())),
            ("alternate-exchange", self.alternate_exchange.clone()),
            ("max-age", self.max_age.map(age)),
            ("delayed-retry-type", self.delayed_retry.kind.map(|kind| kind.as_str().to_owned())),
        ];
        for (key, value) in texts {
            if let Some(value) = value {
                set(key, Setting::Text(value));
            }
        }
        if let Some((key, name)) = link {
            set(key, text(name));
        }
        self.distribution.listed().for_each(|(key, value)| set(key, value));
        self.archiving.into_iter().flat_map(Archiving::listed).for_each(|(key, value)| set(key, value));
        if self.trace {
            set("trace", Setting::Flag(true));
        }
        definition
    }
}

impl Mirror {
    fn set(&self, set: &mut impl FnMut(&str, Setting)) {
        let text = |text: &str| Setting::Text(text.to_owned());
        match &self.replicas {
            Replicas::All => set("ha-mode", text("all")),
            Replicas::Count(count) => {
                set("ha-mode", text("exactly"));
                set("ha-params", Setting::Number(i64::from(*count)));
            }
            Replicas::Nodes(names) => {
                set("ha-mode", text("nodes"));
                set("ha-params", Setting::List(names.clone()));
            }
        }
        if self.leaders == Leaders::ClientLocal {
            set("queue-leader-locator", text("client-local"));
        }
        if self.synchronization == Synchronization::Manual {
            set("ha-sync-mode", text("manual"));
        }
        if self.unclean_after.is_some() {
            set("ha-promote-on-failure", text("always"));
        }
        if self.unclean_after_stop == Some(0) {
            set("ha-promote-on-shutdown", text("always"));
        }
    }
}

/// An age, as RabbitMQ's streams write it. It is rounded up, so that no message is removed sooner.
fn age(millis: u64) -> String {
    let (unit, name) = AGES.into_iter().find(|(unit, _)| millis.is_multiple_of(*unit)).unwrap_or((1_000, 's'));
    format!("{}{name}", millis.div_ceil(unit).max(1))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::PolicySource;

    fn policy(definition: &Definition) -> Policy {
        let name = "a".to_owned();
        let vhost = "/".to_owned();
        let source = PolicySource { name, vhost, definition: Some(definition.clone()), ..PolicySource::default() };
        Policy::try_from(source).unwrap()
    }

    #[test]
    fn a_rabbitmq_definition_round_trips() {
        let text = |text: &str| Setting::Text(text.to_owned());
        let definitions = [
            vec![("ha-mode", text("exactly")), ("ha-params", Setting::Number(2)), ("ha-sync-mode", text("manual"))],
            vec![
                ("ha-mode", text("all")),
                ("ha-promote-on-failure", text("always")),
                ("max-length", Setting::Number(5)),
            ],
            vec![
                ("message-groups", Setting::Flag(true)),
                ("message-group-key", text("header:tenant")),
                ("partitions", Setting::Number(8)),
            ],
            vec![("archive", Setting::Flag(true)), ("local-bytes", Setting::Number(1_000))],
            vec![("dead-letter-strategy", text("at-least-once"))],
            vec![("federation-upstream-set", text("all")), ("alternate-exchange", text("x"))],
            vec![("max-age", text("7D")), ("dead-letter-exchange", text("d")), ("overflow", text("drop-head"))],
            vec![
                ("delayed-retry-type", text("all")),
                ("delayed-retry-min", Setting::Number(100)),
                ("delayed-retry-max", Setting::Number(900)),
                ("delayed-retry-multiplier", Setting::Number(3)),
            ],
            vec![("ha-mode", text("nodes")), ("ha-params", Setting::List(vec!["b".to_owned(), "a".to_owned()]))],
        ];
        for definition in definitions {
            let definition: Definition = definition.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
            assert_eq!(policy(&definition).definition(), definition);
        }
    }
}

//! Topic aliases. Each direction of a connection has its own.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_mqtt::{Publish, Reason};

use crate::fault::Fault;

/// The aliases that the client has set.
#[derive(Debug, Default)]
pub(crate) struct InboundAliases(FxHashMap<u16, Bytes>);

impl InboundAliases {
    /// Records the packet's alias, or fills in the topic that it stands for.
    #[inline]
    pub(crate) fn resolve(&mut self, publish: &mut Publish, maximum: u16) -> Result<(), Fault> {
        let Some(alias) = publish.properties.topic_alias() else { return Ok(()) };
        if alias > maximum {
            let text = format_args!("topic alias {alias} exceeds the maximum of {maximum}");
            return Err(Fault::new(Reason::TOPIC_ALIAS_INVALID, text));
        }
        match self.0.get(&alias) {
            Some(topic) if publish.topic.is_empty() => publish.topic = topic.clone(),
            None if publish.topic.is_empty() => {
                return Err(Fault::protocol(format_args!("unknown topic alias {alias}")));
            }
            // Copied, because a slice would keep the read buffer alive.
            _ => drop(self.0.insert(alias, Bytes::copy_from_slice(&publish.topic))),
        }
        Ok(())
    }
}

/// The aliases that the server has set. The first topics get one, and keep it.
#[derive(Debug)]
pub(crate) struct OutboundAliases {
    maximum: u16,
    by_topic: FxHashMap<Box<[u8]>, u16>,
}

impl OutboundAliases {
    pub(crate) fn new(maximum: u16) -> Self {
        Self { maximum, by_topic: FxHashMap::default() }
    }

    /// The alias by which the client knows a topic.
    #[inline]
    pub(crate) fn get(&self, topic: &[u8]) -> Option<u16> {
        self.by_topic.get(topic).copied()
    }

    /// The alias that the next [`Self::assign`] sets, if one is left.
    #[inline]
    pub(crate) fn unused(&self) -> Option<u16> {
        (self.by_topic.len() < usize::from(self.maximum)).then(|| self.by_topic.len() as u16 + 1)
    }

    pub(crate) fn assign(&mut self, topic: &[u8]) {
        self.by_topic.extend(self.unused().map(|alias| (topic.into(), alias)));
    }
}

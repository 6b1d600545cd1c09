//! The last check of a message before it is encoded for a subscriber.
//!
//! A `PUBLISH` with text that subscribers may reject is refused. Release 0.3.0 accepted it, so such messages can still come
//! from queues, retained messages, wills, backups and nodes that are not upgraded yet.

use std::borrow::Cow;

use warren_convert::mqtt::Publication;
use warren_mqtt::{PropertyIter, topic};

/// The encoded properties that every client accepts. `None` if the message must not be sent, because clients may reject
/// its topic, or would take it for the broker's own.
#[inline]
pub(crate) fn properties<'a>(publication: &Publication<'a>) -> Option<Cow<'a, [u8]>> {
    if !topic::is_portable(publication.topic) || topic::is_reserved(publication.topic) {
        return None;
    }
    let all = || PropertyIter::new(publication.properties);
    if all().all(|property| property.is_portable()) {
        return Some(Cow::Borrowed(publication.properties));
    }
    let mut kept = Vec::new();
    all().filter(|property| property.is_portable()).for_each(|property| property.encode(&mut kept));
    Some(Cow::Owned(kept))
}

#[cfg(test)]
mod tests {
    use warren_mqtt::{Properties, Property};

    use super::*;

    #[test]
    fn stored_text_that_clients_may_reject_is_withheld() {
        let kept = [Property::User("größe", "1"), Property::CorrelationData(b"\r\0")];
        let dropped =
            [Property::User("a", "b\n"), Property::ContentType("\u{85}"), Property::ResponseTopic("\u{ffff}")];
        let stored: Properties = dropped.into_iter().chain(kept).collect();
        let sent = |topic| properties(&Publication { topic, properties: stored.as_bytes(), ..Publication::default() });
        for topic in ["a/ü", "$SYS/broker/connection/edge/state"] {
            assert_eq!(sent(topic).as_deref(), Some(&Properties::from_iter(kept).as_bytes()[..]));
        }
        assert_eq!(["a\r", "a/\u{7f}", "\u{fdd0}", "$SYS/broker/uptime"].map(sent), [None, None, None, None]);
    }
}

//! Sessions and consumers, which many messages contain.

use warren_queue_messages::{ConsumerKey, ConsumerSpec, Flow, Share, Standing};
use warren_selector::{Dialect, Selector};
use warren_types::{Process, Session};

use super::{MessageError, process_in, process_out};
use crate::link as wire;
use crate::reading::{reading_in, reading_out};

fn some_process(process: Option<wire::Process>) -> Result<Process, MessageError> {
    process.map(process_in).ok_or(MessageError("no process"))
}

fn channel_in(channel: u32) -> Result<u16, MessageError> {
    channel.try_into().map_err(|_| MessageError("a channel number is too large"))
}

pub(super) fn session_out(session: Session) -> wire::Session {
    wire::Session {
        process: Some(process_out(session.process)),
        connection: session.encoded_connection(),
        channel: u32::from(session.channel),
        opened: session.opened,
    }
}

pub(super) fn session_in(session: Option<wire::Session>) -> Result<Session, MessageError> {
    let session = session.ok_or(MessageError("no session"))?;
    let (connection, kind) = Session::decode_connection(session.connection);
    Ok(Session {
        process: some_process(session.process)?,
        kind,
        connection,
        channel: channel_in(session.channel)?,
        opened: session.opened,
    })
}

pub(super) fn key_out(key: ConsumerKey) -> wire::ConsumerKey {
    wire::ConsumerKey {
        process: Some(process_out(key.process)),
        connection: key.connection,
        channel: u32::from(key.channel),
        number: key.number,
    }
}

pub(super) fn key_in(key: Option<wire::ConsumerKey>) -> Result<ConsumerKey, MessageError> {
    let key = key.ok_or(MessageError("no consumer"))?;
    Ok(ConsumerKey {
        process: some_process(key.process)?,
        connection: key.connection,
        channel: channel_in(key.channel)?,
        number: key.number,
    })
}

pub(super) fn spec_out(spec: ConsumerSpec) -> wire::Consumer {
    wire::Consumer {
        key: Some(key_out(spec.key)),
        tag: spec.tag,
        prefetch: spec.prefetch,
        no_ack: spec.no_ack,
        exclusive: spec.exclusive,
        priority: spec.priority,
        reading: spec.reading.map(reading_out),
        site: spec.site,
        standing: (spec.standing != Standing::default()).then(|| standing_out(spec.standing)),
        share: spec.share.map(share_out),
        flow: spec.flow.map(flow_out),
        selector: spec.selector.map(selector_out).unwrap_or_default(),
    }
}

pub(super) fn spec_in(spec: wire::Consumer) -> Result<ConsumerSpec, MessageError> {
    Ok(ConsumerSpec {
        key: key_in(spec.key)?,
        tag: spec.tag,
        prefetch: spec.prefetch,
        no_ack: spec.no_ack,
        exclusive: spec.exclusive,
        priority: spec.priority,
        reading: spec.reading.map(reading_in).transpose()?,
        site: spec.site,
        standing: spec.standing.map(standing_in).unwrap_or_default(),
        share: spec.share.and_then(share_in),
        flow: spec.flow.map(flow_in),
        selector: selector_in(spec.selector)?,
    })
}

fn selector_out(selector: Selector) -> Vec<wire::Condition> {
    Vec::from(selector)
        .into_iter()
        .map(|(dialect, text)| wire::Condition { is_sql: dialect == Dialect::Sql, text })
        .collect()
}

fn selector_in(conditions: Vec<wire::Condition>) -> Result<Option<Selector>, MessageError> {
    let condition = |it: wire::Condition| (if it.is_sql { Dialect::Sql } else { Dialect::Jms }, it.text);
    let conditions: Vec<_> = conditions.into_iter().map(condition).collect();
    (!conditions.is_empty()).then(|| conditions.try_into().map_err(|_| MessageError("an invalid selector"))).transpose()
}

pub(super) fn share_out(share: Share) -> wire::Share {
    wire::Share { limit: Some(share.limit), contended: share.is_contended }
}

pub(super) fn share_in(share: wire::Share) -> Option<Share> {
    share.limit.map(|limit| Share { limit, is_contended: share.contended })
}

pub(super) fn standing_out(Standing { attached, activated, turn }: Standing) -> wire::Standing {
    wire::Standing { attached, activated, turn }
}

pub(super) fn standing_in(wire::Standing { attached, activated, turn }: wire::Standing) -> Standing {
    Standing { attached, activated, turn }
}

pub(super) fn flow_out(Flow { number, credit, drain }: Flow) -> wire::Flow {
    wire::Flow { number, credit, drain }
}

pub(super) fn flow_in(wire::Flow { number, credit, drain }: wire::Flow) -> Flow {
    Flow { number, credit, drain }
}

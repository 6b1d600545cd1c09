//! Topic names and filters (MQTT 5, section 4.7), and their translation to AMQP routing keys.

#[cfg(test)]
mod scale;
#[cfg(test)]
mod tests;
mod tree;

pub use tree::TopicTree;

/// The maximum number of levels in a topic name or filter. It bounds the memory of one entry in a [`TopicTree`].
pub const MAX_LEVELS: usize = 256;
/// The maximum length of a routing key, in bytes.
const MAX_KEY: usize = u8::MAX as usize;
/// The prefix of a shared subscription's filter.
const SHARE: &str = "$share/";

/// Why a topic name or filter is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// It has no characters.
    #[error("the topic is empty")]
    Empty,
    /// It does not fit into a packet.
    #[error("the topic is longer than 65535 bytes")]
    TooLong,
    /// It has more than [`MAX_LEVELS`] levels.
    #[error("the topic has more than {MAX_LEVELS} levels")]
    TooManyLevels,
    /// It contains U+0000.
    #[error("the topic contains a null character")]
    Null,
    /// A topic name contains `+` or `#`.
    #[error("a topic name must not contain '+' or '#'")]
    Wildcard,
    /// A wildcard is not a whole level, or `#` is not the last level.
    #[error("'+' and '#' must be whole levels, and '#' must be the last level")]
    MisplacedWildcard,
    /// A filter begins with `$share/`, but lacks a valid group or filter.
    #[error("a shared subscription must have the form $share/GROUP/FILTER")]
    InvalidShare,
}

/// Applies the rules that names and filters have in common, and returns whether the text contains a wildcard.
fn check(text: &str) -> Result<bool, TopicError> {
    let mut levels = 1;
    let mut has_wildcard = false;
    for byte in text.bytes() {
        match byte {
            0 => return Err(TopicError::Null),
            b'/' => levels += 1,
            b'+' | b'#' => has_wildcard = true,
            _ => {}
        }
    }
    match text.len() {
        0 => Err(TopicError::Empty),
        length if length > usize::from(u16::MAX) => Err(TopicError::TooLong),
        _ if levels > MAX_LEVELS => Err(TopicError::TooManyLevels),
        _ => Ok(has_wildcard),
    }
}

/// Validates the topic of a message.
///
/// # Errors
/// See [`TopicError`].
pub fn check_name(topic: &str) -> Result<(), TopicError> {
    if check(topic)? { Err(TopicError::Wildcard) } else { Ok(()) }
}

/// Validates a filter. The prefix `$share/` has no special meaning here; see [`split_shared`].
///
/// # Errors
/// See [`TopicError`].
pub fn check_filter(filter: &str) -> Result<(), TopicError> {
    check(filter)?;
    let is_misplaced = |level: &str| level.len() > 1 && level.contains(['+', '#']);
    if filter.contains("#/") || filter.split('/').any(is_misplaced) {
        return Err(TopicError::MisplacedWildcard);
    }
    Ok(())
}

/// Validates the filter of a subscription. Returns the group, if the subscription is shared, and the filter without it.
///
/// # Errors
/// See [`TopicError`].
pub fn split_shared(filter: &str) -> Result<(Option<&str>, &str), TopicError> {
    let Some(shared) = filter.strip_prefix(SHARE) else { return check_filter(filter).map(|()| (None, filter)) };
    let (group, filter) = shared.split_once('/').ok_or(TopicError::InvalidShare)?;
    if check_name(group).is_err() || filter.is_empty() || filter.starts_with(SHARE) {
        return Err(TopicError::InvalidShare);
    }
    check_filter(filter).map(|()| (Some(group), filter))
}

/// Whether a valid filter matches a topic name. A leading wildcard does not match a topic that begins with `$`.
#[must_use]
pub fn matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Translates one byte of a topic name or filter as RabbitMQ does.
const fn key_byte(byte: u8) -> u8 {
    match byte {
        b'/' => b'.',
        b'+' => b'*',
        other => other,
    }
}

/// The routing key of a topic name, or the binding key of a filter, at its full length. Topic permissions apply to it.
#[must_use]
pub fn to_key(topic: &str) -> String {
    // Only ASCII is replaced, so the result is always valid UTF-8.
    String::from_utf8(topic.bytes().map(key_byte).collect()).unwrap_or_default()
}

/// Like [`to_key`], but truncated to the 255 bytes of an AMQP 0-9-1 key.
#[must_use]
pub fn to_short_key(topic: &str) -> String {
    let end = (0..=topic.len().min(MAX_KEY)).rev().find(|at| topic.is_char_boundary(*at)).unwrap_or(0);
    to_key(&topic[..end])
}

/// The topic name of a message with this routing key. `None` if it would be invalid or not [portable](is_portable).
#[must_use]
pub fn from_key(routing_key: &str) -> Option<String> {
    let topic = routing_key.replace('.', "/");
    (check_name(&topic).is_ok() && is_portable(&topic)).then_some(topic)
}

/// Whether every client accepts this string. Clients may disconnect when they receive control characters or Unicode
/// noncharacters (MQTT 5, section 1.5.4).
#[inline]
#[must_use]
pub fn is_portable(text: &str) -> bool {
    // Without an early exit, the compiler vectorizes the loop.
    let is_printable_ascii = text.bytes().fold(true, |all, byte| all & (b' '..=b'~').contains(&byte));
    text.len() <= usize::from(u16::MAX) && (is_printable_ascii || text.chars().all(is_portable_char))
}

/// Whether every client accepts this character in a string.
#[must_use]
pub fn is_portable_char(character: char) -> bool {
    let code = u32::from(character);
    !(character.is_control() || code & 0xfffe == 0xfffe || (0xfdd0..=0xfdef).contains(&code))
}

/// Whether clients must not publish to this topic name: it belongs to the broker's statistics, or is the filter of a
/// shared subscription. Bridges report their state to `$SYS/broker/connection/ID/state`, which is not reserved.
#[inline]
#[must_use]
pub fn is_reserved(topic: &str) -> bool {
    match topic.strip_prefix("$SYS/broker/") {
        Some(rest) => !rest.strip_prefix("connection/").is_some_and(|bridge| bridge.ends_with("/state")),
        None => topic.starts_with(SHARE),
    }
}

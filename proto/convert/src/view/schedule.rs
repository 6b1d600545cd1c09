//! Schedule commands: publishes to a delayed-message exchange that cancel or move the delayed messages with
//! the same `message-id`.

use warren_amqp::FieldTable;
use warren_message::ScheduleCommand;

use super::delay;

/// The header that makes a publish a command: `cancel`, or `move` with a new `x-delay`.
pub const HEADER: &str = "x-scheduled";

/// The command in these headers, if any.
///
/// # Errors
/// A description of what the command lacks.
pub fn read(headers: &FieldTable, message_id: Option<&[u8]>) -> Result<Option<ScheduleCommand>, &'static str> {
    let Some(value) = headers.get(HEADER) else { return Ok(None) };
    let command = match value.as_str() {
        Some("cancel") => ScheduleCommand::Cancel,
        Some("move") => ScheduleCommand::Move(delay::read(headers).ok_or("'move' needs an x-delay from 1 on")?),
        // Applications may use this header for their own purposes.
        _ => return Ok(None),
    };
    message_id.filter(|id| !id.is_empty()).ok_or("it needs a message-id")?;
    Ok(Some(command))
}

/// Whether these properties may hold a command. It is cheap enough to call for every message.
#[must_use]
pub fn may_be_command(properties: &[u8]) -> bool {
    warren_amqp::has_header(properties, HEADER)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use warren_amqp::Value;

    use super::*;

    fn parse(id: Option<&str>, headers: &[(&'static str, Value)]) -> Result<Option<ScheduleCommand>, &'static str> {
        let headers = headers.iter().map(|(name, value)| (Bytes::from_static(name.as_bytes()), value.clone()));
        read(&headers.collect(), id.map(str::as_bytes))
    }

    #[test]
    fn a_command_needs_an_id_and_a_move_needs_a_delay() {
        let command = |word: &'static str| (HEADER, Value::from(word));
        let delay = || ("x-delay", Value::from(7));
        assert_eq!(parse(Some("a"), &[command("cancel")]), Ok(Some(ScheduleCommand::Cancel)));
        assert_eq!(parse(Some("a"), &[command("move"), delay()]), Ok(Some(ScheduleCommand::Move(7))));
        assert_eq!(parse(Some("a"), &[delay()]), Ok(None));
        assert_eq!(parse(None, &[command("tomorrow")]), Ok(None), "an application's own header");
        assert!(parse(Some("a"), &[command("move")]).unwrap_err().contains("x-delay"));
        for id in [None, Some("")] {
            assert!(parse(id, &[command("cancel")]).unwrap_err().contains("message-id"));
        }
    }
}

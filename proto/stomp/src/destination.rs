//! RabbitMQ's syntax for destinations, and ActiveMQ's prefixes.

/// The prefix of a `reply-to` that asks for a private reply queue.
pub const TEMP_QUEUE: &str = "/temp-queue/";
/// The prefix of the destination that a responder replies to.
pub const REPLY_QUEUE: &str = "/reply-queue/";
/// The maximum size of a name or a routing key, in bytes.
const MAX_NAME: usize = 255;

/// A parsed destination. Its names have at most 255 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// `/queue/NAME`, `queue://NAME` or `NAME`: a queue that is declared on first use.
    Queue(String),
    /// `/amq/queue/NAME` or `/reply-queue/NAME`: a queue that is never declared.
    ExistingQueue(String),
    /// `/topic/KEY` or `topic://KEY`: the default topic exchange.
    Topic(String),
    /// `/exchange/NAME/KEY` or `/exchange/NAME`.
    Exchange(String, String),
}

/// Why a destination cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DestinationError {
    /// The prefix is unknown.
    #[error("a destination begins with /queue/, /amq/queue/, /topic/, /exchange/ or /reply-queue/")]
    Unknown,
    /// The name has no known prefix, and looks like an address of another kind. Declaring a queue for it would hide the mistake.
    #[error("no queue has this name; to declare one, write /queue/NAME, with %2F for each slash")]
    Ambiguous,
    /// The rest has this defect.
    #[error("{0}")]
    Invalid(&'static str),
}

impl Destination {
    /// Parses the value of a `destination` header. `%2F` stands for a slash in a name.
    ///
    /// # Errors
    /// See [`DestinationError`].
    pub fn parse(value: &[u8]) -> Result<Self, DestinationError> {
        let text = std::str::from_utf8(value).map_err(|_| DestinationError::Invalid("it is not UTF-8"))?;
        if text.contains(['\r', '\n']) {
            return Err(DestinationError::Invalid("it contains a line break"));
        }
        if let Some(queue) = text.strip_prefix(REPLY_QUEUE) {
            return name(queue).map(Self::ExistingQueue);
        }
        let Some(path) = text.strip_prefix('/') else { return Self::parse_without_path(text) };
        match path.splitn(4, '/').collect::<Vec<_>>()[..] {
            ["queue", queue] => name(queue).map(Self::Queue),
            ["amq", "queue", queue] => name(queue).map(Self::ExistingQueue),
            ["topic", key] => name(key).map(Self::Topic),
            ["exchange", exchange] | ["exchange", exchange, ""] => Ok(Self::Exchange(name(exchange)?, String::new())),
            ["exchange", exchange, key] => Ok(Self::Exchange(name(exchange)?, name(key)?)),
            ["queue" | "topic" | "exchange", ..] | ["amq", "queue", ..] => {
                Err(DestinationError::Invalid("it has the wrong number of segments; write a slash in a name as %2F"))
            }
            ["temp-queue", ..] => Err(DestinationError::Invalid("a temporary queue can only be named in reply-to")),
            _ => Err(DestinationError::Unknown),
        }
    }

    /// The name of a queue that takes precedence if it exists, for a value that looks like an address of ActiveMQ. Such a
    /// queue may have been declared by another protocol, or by an earlier release.
    #[must_use]
    pub fn literal_queue(value: &[u8]) -> Option<String> {
        name(std::str::from_utf8(value).ok().filter(|text| !text.starts_with('/') && is_address(text))?).ok()
    }

    fn parse_without_path(text: &str) -> Result<Self, DestinationError> {
        let prefixed = text.split_once("://").map(|(prefix, rest)| match prefix {
            "anycast" => ("queue", rest),
            "multicast" => ("topic", rest),
            _ => (prefix, rest),
        });
        match prefixed {
            Some(("queue" | "topic", rest)) if rest.contains([',', '?']) || rest.contains("::") => {
                Err(DestinationError::Invalid("lists, options and qualified queue names are not supported"))
            }
            Some(("queue", queue)) if queue.contains(['*', '>']) => {
                Err(DestinationError::Invalid("the name of a queue cannot have wildcards"))
            }
            Some(("queue", queue)) => name(queue).map(Self::Queue),
            Some(("topic", key)) => {
                let words: Vec<_> = key.split('.').map(|word| if word == ">" { "#" } else { word }).collect();
                name(&words.join(".")).map(Self::Topic)
            }
            _ if is_address(text) => Err(DestinationError::Ambiguous),
            _ => name(text).map(Self::Queue),
        }
    }
}

/// Whether a destination without a leading slash is more than a plain name: a path, a qualified name, a list, a name with
/// options, or a pattern.
fn is_address(text: &str) -> bool {
    text.contains(['/', ','])
        || text.contains("::")
        || text.split_once('?').is_some_and(|(_, options)| options.contains('='))
        || text.split('.').any(|word| matches!(word, "*" | ">"))
}

fn name(segment: &str) -> Result<String, DestinationError> {
    let name = segment.replace("%2F", "/");
    match name.len() {
        0 => Err(DestinationError::Invalid("a name is empty")),
        1..=MAX_NAME => Ok(name),
        _ => Err(DestinationError::Invalid("a name is longer than 255 bytes")),
    }
}

/// Appends a name as a segment of a destination.
pub fn escape_name(name: &[u8], to: &mut Vec<u8>) {
    for byte in name {
        to.extend_from_slice(if *byte == b'/' { b"%2F" } else { std::slice::from_ref(byte) });
    }
}

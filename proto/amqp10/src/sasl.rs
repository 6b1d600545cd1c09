//! The frames of the SASL layer (part 5.3.3).

use bytes::Bytes;

use crate::composite::composite;
use crate::{Symbol, Symbols};

/// [`Outcome::code`] after a successful login.
pub const OK: u8 = 0;
/// [`Outcome::code`] if the credentials were rejected.
pub const AUTH: u8 = 1;
/// The login failed because of a transient error of the server.
pub const SYS_TEMP: u8 = 4;

composite! {
    /// The mechanisms that a server offers.
    Mechanisms(0x40, "amqp:sasl-mechanisms:list") {
        mechanisms: Symbols,
    }
}

composite! {
    /// The mechanism that a client has chosen.
    Init(0x41, "amqp:sasl-init:list") {
        mechanism: Symbol,
        initial_response: Option<Bytes>,
        hostname: Option<String>,
    }
}

composite! {
    /// A server's request for a response.
    Challenge(0x42, "amqp:sasl-challenge:list") {
        challenge: Bytes,
    }
}

composite! {
    /// A client's answer to a challenge.
    Response(0x43, "amqp:sasl-response:list") {
        response: Bytes,
    }
}

composite! {
    /// The result of the login.
    Outcome(0x44, "amqp:sasl-outcome:list") {
        code: u8,
        additional_data: Option<Bytes>,
    }
}

//! How Warren's brokers and links recognize each other: by the properties that both sides send in AMQP's handshake.

use warren_fields::FieldTable;

/// The property that names the product: the broker that clients should expect, or the client itself.
pub const PRODUCT: &str = "product";
/// The property with the product's version.
pub const VERSION: &str = "version";
/// The property that identifies the actual broker.
pub const BROKER: &str = "broker";
/// Its value for Warren.
pub const WARREN: &str = "Warren";
/// The product name of Warren's links.
pub const LINK_PRODUCT: &str = "warren link";

/// Whether a broker with these properties is Warren. Early versions identify themselves in `product`.
#[must_use]
pub fn is_warren(server: &FieldTable) -> bool {
    has_property(server, BROKER, WARREN) || has_property(server, PRODUCT, WARREN)
}

/// Whether the property `name` has the value `expected`.
#[must_use]
pub fn has_property(properties: &FieldTable, name: &str, expected: &str) -> bool {
    properties.get(name).is_some_and(|value| value.as_str() == Some(expected))
}

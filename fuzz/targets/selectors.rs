//! A selector, and after a zero byte the message that it is evaluated for. Nothing may panic, overflow the stack or need
//! unbounded memory.

#![no_main]

use bytes::Bytes;
use cap::Cap;
use libfuzzer_sys::fuzz_target;
use std::alloc::System;
use warren_convert::select;
use warren_message::{Envelope, Format, Message};
use warren_selector::{Dialect, Section, Selector, Value, property_filter};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, 256 << 20);

fuzz_target!(|input: &[u8]| {
    let (text, rest) = input.iter().position(|byte| *byte == 0).map_or((input, &[][..]), |at| (&input[..at], &input[at + 1..]));
    let Ok(text) = std::str::from_utf8(text) else { return };
    let rest = Bytes::copy_from_slice(rest);
    for dialect in [Dialect::Jms, Dialect::Sql] {
        let Ok(selector) = Selector::parse(dialect, text) else { continue };
        for value in [Value::Bytes(rest.clone()), Value::Integer(i128::MIN), Value::Float(f64::NAN)] {
            let _ = selector.matches(&vec![value; selector.fields().len()], 0);
        }
        for format in [Format::AMQP_091, Format::AMQP_10] {
            let envelope = Envelope { format, ..Envelope::default() }.encode();
            let message = Message { envelope, properties: rest.clone(), body: rest.clone(), ..Message::default() };
            let _ = select::matches(&selector, &message, 0);
        }
    }
    // No name or value may escape its quotes.
    if input.len() < 4_000 && !rest.starts_with(b"&") {
        let value = Value::Bytes(rest);
        let filter = property_filter(Section::ApplicationProperties, &[(text, value.clone())]).expect("one valid entry");
        let selector = Selector::parse(Dialect::Sql, &filter).expect("a property filter is valid SQL");
        assert!(selector.fields().len() == 1 && selector.matches(&[value], 0));
    }
});

//! Tests of one shard with a simulated disk. They form one program, because each would take seconds to link.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod attached;
mod codec;
mod leading;
mod rules;
mod scheduled;
mod streams;

fn settings() -> warren_shard::Settings {
    warren_shard::Settings::new(&codec::TestCodec)
}

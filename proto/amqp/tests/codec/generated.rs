//! The committed `generated.rs` is what the generator makes from the committed definition.

#[path = "../../examples/generate/render.rs"]
mod render;

#[test]
fn generated_table_is_up_to_date() {
    let fresh = render::render(include_str!("../../spec/amqp-0-9-1.json")).unwrap();
    assert!(
        fresh == include_str!("../../src/generated.rs"),
        "run: cargo run --release -p warren-amqp --example generate"
    );
}

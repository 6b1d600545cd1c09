use super::testing::{error, load};

#[test]
fn keys_are_mapped_or_reported_with_their_line() {
    assert_eq!(load(&[("rabbitmq.conf", "channel_max = 7")], &[]).config.amqp.channel_max, 7);
    let found = error(&[("rabbitmq.conf", "\nchanel_max = 7")], &[]);
    assert_eq!(found, "rabbitmq.conf:2:1: chanel_max: unknown key, did you mean channel_max?");
}

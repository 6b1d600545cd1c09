//! Messages that are reserved for the link of another site.

use super::*;

/// The connection of another site's link.
const LINK: u64 = 9;

impl Node {
    /// Attaches a link of a site with this prefetch.
    fn link(&mut self, number: u64, site: &'static str, prefetch: u32) -> Vec<ToChannel> {
        let key = ConsumerKey { connection: LINK, ..key(number) };
        let spec = ConsumerSpec { prefetch, site: Some(site.into()), ..ConsumerSpec::new(key) };
        self.request([Local::Consume { spec: Box::new(spec), cancel_on_failover: false }])
    }

    fn link_breaks(&mut self) -> Vec<ToChannel> {
        let session = Session::new(ME, LINK, CHANNEL.1, 0);
        let mut replies = self.request([Local::ChannelClosed { session }]);
        replies.append(&mut self.sync());
        replies
    }

    fn reserved(&mut self) -> Vec<(String, u64, bool)> {
        let sites = self.status().sites;
        sites.into_iter().map(|status| (status.site, status.reserved, status.linked)).collect()
    }
}

/// The deliveries to consumers: consumer, offset, and the reservation's number if there is one.
fn given(replies: &[ToChannel]) -> Vec<(u64, u64, Option<u64>)> {
    let delivered = replies.iter().filter_map(|event| match event {
        ToChannel::Deliver { consumer, offset, reservation, .. } => {
            Some((*consumer, offset.0, reservation.map(|to| to.number)))
        }
        _ => None,
    });
    delivered.collect()
}

const EPOCH: u64 = 1 << 40;

/// §4.9: a message that is reserved for a site goes to no other client.
#[test]
fn a_reservation_survives_link_failures_and_failovers() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b", b"c"]);
    assert_eq!(given(&node.link(1, "paris", 2)), [], "nothing is committed yet");
    assert_eq!(given(&node.sync()), [(1, 0, Some(EPOCH)), (1, 1, Some(EPOCH + 1))]);
    let status = node.status();
    assert_eq!((status.ready, status.unacked, status.consumers), (1, 2, 0), "a link is no consumer");
    assert_eq!(given(&node.link_breaks()), []);
    assert_eq!(node.reserved(), [("paris".to_owned(), 2, false)]);
    let mut replies = node.consume(2);
    replies.append(&mut node.sync());
    assert_eq!(given(&replies), [(2, 2, None)]);
    // The reserved messages go to no other site or consumer, not even in the next epoch or after a purge.
    let purge = Local::Purge { connection: CHANNEL.0, channel: CHANNEL.1, request: 5 };
    replies = node.request([purge]);
    replies.append(&mut node.link(3, "rome", 9));
    replies.append(&mut node.turn([elected(2)]));
    replies.append(&mut node.sync());
    assert_eq!(given(&replies), []);
    replies = node.link(4, "paris", 9);
    replies.append(&mut node.sync());
    assert_eq!(given(&replies), [(4, 0, Some(EPOCH)), (4, 1, Some(EPOCH + 1))], "under their numbers");
    node.request([Local::Settle(vec![Offset(0), Offset(1)], SettleReason::Acked)]);
    node.sync();
    node.wait(100_000);
    assert_eq!(node.status().unacked, 1);
    node.publish(&[b"d"]);
    assert_eq!(node.status().unacked, 2, "the consumer here comes first");
}

#[test]
fn a_message_that_a_link_returns_unused_is_reclaimed() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b"]);
    node.link(1, "paris", 2);
    node.sync();
    let mut replies =
        node.request([Local::Cancel(ConsumerKey { connection: LINK, ..key(1) }), Local::Return(vec![Offset(1)])]);
    replies.append(&mut node.consume(2));
    replies.append(&mut node.sync());
    assert_eq!(given(&replies), [(2, 1, None)]);
    assert_eq!(given(&node.link_breaks()), []);
    assert_eq!(node.reserved(), [("paris".to_owned(), 1, false)]);
    // The next link cannot know what the first one did with the other message.
    replies = node.link(3, "paris", 2);
    replies.append(&mut node.sync());
    assert_eq!(given(&replies), [(3, 0, Some(EPOCH))]);
    node.request([Local::Cancel(ConsumerKey { connection: LINK, ..key(3) }), Local::Return(vec![Offset(0)])]);
    assert_eq!(given(&node.sync()), []);
    assert_eq!(node.reserved(), [("paris".to_owned(), 1, false)]);
}

#[test]
fn unsent_reservations_are_reclaimed_when_the_last_link_detaches() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b"]);
    node.link(1, "paris", 1);
    node.link_breaks();
    assert_eq!(node.reserved(), []);
    let mut replies = node.consume(2);
    replies.append(&mut node.sync());
    assert_eq!(given(&replies), [(2, 0, None), (2, 1, None)]);
}

#[test]
fn the_reservations_of_a_lost_site_are_reclaimed() {
    let mut node = Node::new();
    node.publish(&[b"a"]);
    node.link(1, "paris", 1);
    node.sync();
    let lost = || Input::LostSites([Bytes::from_static(b"paris")].into());
    node.turn([lost()]);
    assert_eq!(node.reserved(), [("paris".to_owned(), 1, true)], "not while its link is there");
    node.link_breaks();
    assert_eq!(node.reserved(), []);
    let mut replies = node.consume(2);
    replies.append(&mut node.sync());
    assert_eq!(given(&replies), [(2, 0, None)]);
}

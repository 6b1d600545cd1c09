//! Streams, super streams and consumer groups.

use crate::auth::access::{DECLARE, MANAGE, OBSERVE, PEER, PEER_METRICS};
use crate::handlers::{consumer_groups as groups, records, streams, super_streams};
use crate::listing::PAGES;
use crate::routes::operations::Operations;

const GROUP: &str = "/api/consumer-groups/{vhost}/{name}";
const SUPER_STREAM: &str = "/api/stream/super-streams/{vhost}/{name}";

pub(super) fn add(operations: Operations) -> Operations {
    operations
        .get("/api/streams", OBSERVE, "Lists streams and super streams with the lag of their groups", streams::list)
        .query(&[PAGES])
        .get("/api/streams/{vhost}", OBSERVE, "Streams and super streams in a virtual host", streams::of_vhost)
        .query(&[PAGES])
        .get("/api/streams/{vhost}/{name}", OBSERVE, "A stream or super stream with its partitions", streams::one)
        .get("/api/streams/{vhost}/{name}/records", MANAGE, "Finds records by offset, time and key", records::search)
        .query(&[records::SEARCH])
        .get(
            groups::LOCAL_TOPICS,
            PEER_METRICS,
            "Internal: the topics that groups read, for metrics",
            groups::local_topics,
        )
        .get(groups::LOCAL, PEER, "Internal: offsets and group members on this node", groups::local)
        .get("/api/consumer-groups", OBSERVE, "Lists consumer groups with their offsets and lag", groups::list)
        .query(&[PAGES])
        .get("/api/consumer-groups/{vhost}", OBSERVE, "Consumer groups in a virtual host", groups::of_vhost)
        .query(&[PAGES])
        .get(GROUP, OBSERVE, "A consumer group", groups::one)
        .delete(GROUP, MANAGE, "Deletes the offsets of a consumer group without members", groups::delete)
        .query(&[groups::DELETE])
        .post("/api/consumer-groups/{vhost}/{name}/reset", MANAGE, "Resets a group without members", groups::reset)
        .body(groups::RESET)
        .get("/api/stream/super-streams", OBSERVE, "Lists super streams", super_streams::list)
        .query(&[PAGES])
        .get("/api/stream/super-streams/{vhost}", OBSERVE, "Super streams in a virtual host", super_streams::of_vhost)
        .query(&[PAGES])
        .put(SUPER_STREAM, DECLARE, "Creates a super stream", super_streams::create)
        .body(super_streams::CREATE)
        .delete(SUPER_STREAM, MANAGE, "Deletes a super stream with its partitions", super_streams::delete)
}

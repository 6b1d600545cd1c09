//! Tests connections against the in-memory broker.

use std::sync::Arc;

use bytes::BytesMut;
use warren_catalog::Value;
use warren_client_layer::Advertisement;
use warren_config::Config;
use warren_fake_broker::{Node, Pipe};
use warren_kafka::batch::Builder;
use warren_kafka::compression::Compression;
use warren_kafka::frame::{self, Header};
use warren_kafka::messages::{fetch, produce, sasl_authenticate, sasl_handshake};
use warren_kafka::{Api, ErrorCode};

use crate::{LISTENER, Server};

fn node() -> Node {
    let advertised = Advertisement { listener: LISTENER, ..Advertisement::default() };
    Node::with_queues(|_, clients| Server::new(clients.clone(), &Config::default(), Arc::default()).handler(advertised))
}

struct Client {
    pipe: Pipe,
    input: BytesMut,
    last_id: i32,
}

impl Client {
    fn new(node: &Node) -> Self {
        Self { pipe: node.pipe(), input: BytesMut::new(), last_id: 0 }
    }

    async fn log_in(node: &Node, password: &str) -> (Self, ErrorCode) {
        let mut client = Self::new(node);
        client.send(1, &sasl_handshake::Request { mechanism: "PLAIN".to_owned() }).await;
        let request = sasl_authenticate::Request { auth_bytes: format!("\0guest\0{password}").into() };
        let header = client.send(1, &request).await;
        client.response::<sasl_handshake::Request>(&Header { correlation_id: 1, ..header.clone() }).await;
        let code = client.response::<sasl_authenticate::Request>(&header).await.error_code;
        (client, code)
    }

    async fn open(node: &Node) -> Self {
        let (client, code) = Self::log_in(node, "guest").await;
        assert_eq!(code, ErrorCode::NONE);
        client
    }

    async fn send<A: Api>(&mut self, version: i16, request: &A) -> Header {
        self.last_id += 1;
        let header = Header { key: A::KEY, version, correlation_id: self.last_id, client_id: String::new() };
        self.pipe.send(header.encode_request(request)).await;
        header
    }

    async fn response<A: Api>(&mut self, header: &Header) -> A::Response {
        loop {
            if let Some(frame) = frame::split(&mut self.input, usize::MAX).unwrap() {
                return header.decode_response::<A>(frame).unwrap();
            }
            assert!(self.pipe.read(&mut self.input).await, "no response");
        }
    }

    async fn produce(&mut self, topic: &str, acks: i16) -> Header {
        let mut batch = Builder::new(0);
        batch.push(0, 0, None, Some(b"hello"), &[]);
        let partition_data = vec![produce::PartitionData {
            index: 0,
            records: Some(batch.finish(Compression::None).as_bytes().clone()),
        }];
        let topic_data = vec![produce::TopicData { name: topic.to_owned(), partition_data, ..Default::default() }];
        self.send(8, &produce::Request { transactional_id: None, acks, timeout_ms: 10_000, topic_data }).await
    }

    /// The error code and the offset in the response to a produce request.
    async fn produced(&mut self, header: &Header) -> (ErrorCode, i64) {
        let partition = &self.response::<produce::Request>(header).await.responses[0].partition_responses[0];
        (partition.error_code, partition.base_offset)
    }

    async fn expect_end(mut self) {
        assert!(!self.pipe.read(&mut self.input).await && self.input.is_empty(), "{:?}", self.input);
        self.pipe.hang_up().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_password_or_a_missing_login_is_refused() {
    let node = node();
    let (client, code) = Client::log_in(&node, "wrong").await;
    assert_eq!(code, ErrorCode::SASL_AUTHENTICATION_FAILED);
    client.expect_end().await;
    let mut client = Client::new(&node);
    client.produce("s", -1).await;
    client.expect_end().await;
    assert!(node.broker.requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn pipelined_produce_requests_are_answered_in_order_after_their_commits() {
    let node = node();
    let mut client = Client::open(&node).await;
    node.broker.stall(true);
    let headers = [client.produce("s", -1).await, client.produce("none", -1).await, client.produce("s", -1).await];
    client.pipe.expect_silence().await;
    node.broker.stall(false);
    assert_eq!(client.produced(&headers[0]).await, (ErrorCode::NONE, 0));
    assert_eq!(client.produced(&headers[1]).await, (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1));
    assert_eq!(client.produced(&headers[2]).await, (ErrorCode::NONE, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_fetch_receives_the_record_of_a_producer_that_disconnects_without_acks() {
    let node = node();
    let mut consumer = Client::open(&node).await;
    let mut producer = Client::open(&node).await;
    let partitions = vec![fetch::Partition { partition_max_bytes: 1024, ..Default::default() }];
    let topics = vec![fetch::Topic { topic: "s".to_owned(), partitions, ..Default::default() }];
    let header =
        consumer.send(4, &fetch::Request { max_wait_ms: 20_000, min_bytes: 1, topics, ..Default::default() }).await;
    consumer.pipe.expect_silence().await;
    producer.produce("s", 0).await;
    producer.pipe.hang_up().await;
    let response = consumer.response::<fetch::Request>(&header).await;
    let partition = &response.responses[0].partitions[0];
    assert_eq!((partition.error_code, partition.high_watermark), (ErrorCode::NONE, 1));
    assert!(format!("{:?}", partition.records).contains("hello"), "{partition:?}");
}

#[tokio::test(start_paused = true)]
async fn idle_partitions_cause_no_requests_to_their_streams() {
    for (has_session, max_wait_ms) in [(true, 0), (true, 10), (false, 10)] {
        let node = node();
        let names: Vec<_> = (0..20).map(|number| format!("t{number}")).collect();
        for name in &names {
            node.broker.declare(name, [("x-queue-type".to_owned(), Value::text("stream"))].into());
        }
        let mut consumer = Client::open(&node).await;
        let mut producer = Client::open(&node).await;
        let partitions = vec![fetch::Partition { partition_max_bytes: 1024, ..Default::default() }];
        let topic = |topic| fetch::Topic { topic, partitions: partitions.clone(), ..Default::default() };
        let topics = names.into_iter().map(topic).collect();
        let session_epoch = if has_session { 0 } else { -1 };
        let mut request = fetch::Request { max_wait_ms, min_bytes: 1, session_epoch, topics, ..Default::default() };
        let mut fetch_once = async || {
            let header = consumer.send(12, &request).await;
            let response = consumer.response::<fetch::Request>(&header).await;
            if has_session {
                request.session_id = response.session_id;
                request.session_epoch += 1;
                request.topics.clear();
            }
            let has_records = |topic: &&fetch::TopicResponse| topic.partitions[0].records.as_ref().unwrap().size() > 0;
            (response.responses.len(), response.responses.iter().filter(has_records).count())
        };
        assert_eq!(fetch_once().await, (20, 0));
        let before = node.broker.requests().len();
        let unchanged = if has_session { 0 } else { 19 };
        for _ in 0..10 {
            assert_eq!(fetch_once().await, (if has_session { 0 } else { 20 }, 0));
        }
        assert_eq!(node.broker.requests().len(), before);
        let header = producer.produce("t7", -1).await;
        producer.produced(&header).await;
        assert_eq!(fetch_once().await, (unchanged + 1, 1));
        assert_eq!(node.broker.requests().len(), before + 3, "a publish, a read and a watch");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_fetch_session_is_evicted() {
    let node = node();
    let mut client = Client::open(&node).await;
    let topics =
        vec![fetch::Topic { topic: "s".to_owned(), partitions: vec![Default::default()], ..Default::default() }];
    let mut request = fetch::Request { session_epoch: 0, topics, ..Default::default() };
    for (pause, expected) in
        [(0, ErrorCode::NONE), (100, ErrorCode::NONE), (160, ErrorCode::FETCH_SESSION_ID_NOT_FOUND)]
    {
        tokio::time::sleep(std::time::Duration::from_secs(pause)).await;
        let header = client.send(12, &request).await;
        let response = client.response::<fetch::Request>(&header).await;
        assert_eq!(response.error_code, expected);
        request.session_id = response.session_id;
        request.session_epoch += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_is_dropped_only_before_its_login() {
    let node = node();
    let mut client = Client::open(&node).await;
    Client::new(&node).expect_end().await;
    tokio::time::sleep(std::time::Duration::from_secs(600)).await;
    let header = client.produce("s", -1).await;
    assert_eq!(client.produced(&header).await, (ErrorCode::NONE, 0));
}

#[tokio::test(start_paused = true)]
async fn a_malformed_or_oversized_request_closes_the_connection() {
    let node = node();
    for bytes in [&[0, 0, 0, 1, 0][..], &[0x7f, 0, 0, 0]] {
        let mut client = Client::open(&node).await;
        client.pipe.send(bytes).await;
        client.expect_end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_completes_the_produce_requests_in_progress() {
    let node = node();
    let mut client = Client::open(&node).await;
    node.broker.stall(true);
    let header = client.produce("s", -1).await;
    client.pipe.expect_silence().await;
    node.stop.cancel();
    client.pipe.expect_silence().await;
    node.broker.stall(false);
    assert_eq!(client.produced(&header).await, (ErrorCode::NONE, 0));
    client.expect_end().await;
    assert_eq!(node.registry.connections(), 0);
}

//! The table of APIs, which both selects a request's handler and answers ApiVersions.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::Instant;
use warren_kafka::frame::Header;
use warren_kafka::{Api, ErrorCode, messages as m};

use crate::error::Fault;
use crate::session::{Call, Session};
use crate::{admin, coordinator, fetch, metadata, offsets, produce, producer_id, topic_partitions};

/// The levels of Kafka's features: the consumer protocol (KIP-848), and an epoch per transaction (KIP-890).
const FEATURES: [(&str, i16); 2] = [("group.version", 1), ("transaction.version", 2)];

pub(crate) type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The future of an encoded response, which is empty if the request has none.
pub(crate) type Reply = Boxed<Result<Vec<Bytes>, Fault>>;

/// A decoded request.
pub(crate) enum Job {
    /// Runs after all earlier requests and before all later ones.
    Exclusive(Reply),
    /// A produce request. The next request may start as soon as the outer future has sent the batches.
    Pipelined(Boxed<Reply>),
}

macro_rules! apis {
    ($($request:ty => $handler:path,)*) => {
        fn advertised() -> Vec<m::api_versions::ApiVersion> {
            let mut all = vec![
                // librdkafka before 2.11.1 compresses only if version 0 is advertised. Kafka also advertises and refuses it.
                m::api_versions::ApiVersion { min_version: 0, ..versions::<m::produce::Request>() },
                versions::<m::api_versions::Request>(),
                $(versions::<$request>(),)*
            ];
            all.sort_by_key(|api| api.api_key);
            all
        }

        fn exclusive(call: Call, header: Header, rest: Bytes) -> Result<Reply, Fault> {
            match header.key {
                $(<$request>::KEY => {
                    let request = decode::<$request>(&header, rest)?;
                    Ok(Box::pin(async move { Ok(header.response::<$request>(&$handler(call, request).await)) }))
                })*
                key => Err(Fault::Unsupported { key, version: header.version }),
            }
        }
    };
}

apis! {
    m::sasl_handshake::Request => repeated_sasl_handshake,
    m::sasl_authenticate::Request => repeated_sasl_authenticate,
    m::metadata::Request => metadata::metadata,
    m::describe_cluster::Request => metadata::describe_cluster,
    m::init_producer_id::Request => producer_id::init_producer_id,
    m::fetch::Request => fetch::fetch,
    m::list_offsets::Request => offsets::list_offsets,
    m::offset_for_leader_epoch::Request => offsets::offset_for_leader_epoch,
    m::delete_records::Request => offsets::delete_records,
    m::create_topics::Request => admin::create_topics,
    m::create_partitions::Request => admin::create_partitions,
    m::delete_topics::Request => admin::delete_topics,
    m::describe_topic_partitions::Request => topic_partitions::describe,
    m::alter_partition_reassignments::Request => admin::alter_reassignments,
    m::list_partition_reassignments::Request => admin::list_reassignments,
    m::elect_leaders::Request => admin::elect_leaders,
    m::describe_configs::Request => admin::describe_configs,
    m::alter_configs::Request => admin::alter_configs,
    m::incremental_alter_configs::Request => admin::incremental_alter_configs,
    m::list_config_resources::Request => admin::cluster::list_config_resources,
    m::describe_quorum::Request => admin::cluster::describe_quorum,
    m::describe_log_dirs::Request => admin::log_dirs::describe,
    m::alter_replica_log_dirs::Request => admin::log_dirs::alter,
    m::describe_producers::Request => admin::producers::describe,
    m::describe_client_quotas::Request => admin::quotas::describe,
    m::alter_client_quotas::Request => admin::quotas::alter,
    m::describe_user_scram_credentials::Request => admin::security::describe_scram_credentials,
    m::describe_acls::Request => admin::security::describe_acls,
    m::create_acls::Request => admin::security::create_acls,
    m::delete_acls::Request => admin::security::delete_acls,
    m::find_coordinator::Request => coordinator::find_coordinator,
    m::join_group::Request => coordinator::classic::join_group,
    m::sync_group::Request => coordinator::classic::sync_group,
    m::heartbeat::Request => coordinator::classic::heartbeat,
    m::leave_group::Request => coordinator::classic::leave_group,
    m::consumer_group_heartbeat::Request => coordinator::consumer::heartbeat,
    m::offset_commit::Request => coordinator::offsets::commit,
    m::offset_fetch::Request => coordinator::offsets::fetch,
    m::offset_delete::Request => coordinator::offsets::delete,
    m::list_groups::Request => coordinator::admin::list_groups,
    m::describe_groups::Request => coordinator::admin::describe_groups,
    m::consumer_group_describe::Request => coordinator::admin::describe_consumer_groups,
    m::delete_groups::Request => coordinator::admin::delete_groups,
    m::add_partitions_to_txn::Request => coordinator::transactions::add_partitions,
    m::add_offsets_to_txn::Request => coordinator::transactions::add_offsets,
    m::txn_offset_commit::Request => coordinator::transactions::commit_offsets,
    m::end_txn::Request => coordinator::transactions::end,
    m::describe_transactions::Request => coordinator::transactions::describe,
    m::list_transactions::Request => coordinator::transactions::list,
}

fn versions<A: Api>() -> m::api_versions::ApiVersion {
    m::api_versions::ApiVersion { api_key: A::KEY, min_version: *A::VERSIONS.start(), max_version: *A::VERSIONS.end() }
}

/// Decodes a request of a supported version.
pub(crate) fn decode<A: Api>(header: &Header, rest: Bytes) -> Result<A, Fault> {
    if header.version < *A::VERSIONS.start() {
        return Err(Fault::TooOld { api: A::NAME, version: header.version, min: *A::VERSIONS.start() });
    }
    if header.version > *A::VERSIONS.end() {
        return Err(Fault::Unsupported { key: header.key, version: header.version });
    }
    Ok(header.request(rest)?)
}

/// Decodes a frame of a logged-in client. Nothing runs until the job is polled.
pub(crate) fn job(session: &Arc<Session>, frame: Bytes, arrival: Instant) -> Result<Job, Fault> {
    let (mut header, rest) = Header::parse(frame)?;
    if header.key != m::api_versions::Request::KEY
        && session.is_login_presumed.swap(false, Ordering::Relaxed)
        && header.key == m::sasl_handshake::Request::KEY
    {
        // Clients reconnect after a close, but give up after any error code.
        return Err(Fault::Login("the client began its SASL login after amqp.handshake-timeout".to_owned()));
    }
    let call = Call {
        session: Arc::clone(session),
        version: header.version,
        client_id: std::mem::take(&mut header.client_id),
        arrival,
    };
    Ok(match header.key {
        m::produce::Request::KEY => {
            let request = decode(&header, rest)?;
            Job::Pipelined(Box::pin(produce::produce(call, header, request)))
        }
        m::import_records::Request::KEY => {
            let request = decode(&header, rest)?;
            Job::Pipelined(Box::pin(crate::import::import_records(call, header, request)))
        }
        m::api_versions::Request::KEY => Job::Exclusive(Box::pin(std::future::ready(Ok(api_versions(header))))),
        _ => Job::Exclusive(exclusive(call, header, rest)?),
    })
}

/// The response to ApiVersions. An unknown version is answered in version 0, so that the client can choose another.
pub(crate) fn api_versions(mut header: Header) -> Vec<Bytes> {
    let mut response = m::api_versions::Response { api_keys: advertised(), ..Default::default() };
    response.finalized_features_epoch = 0;
    for (name, level) in FEATURES {
        use m::api_versions::{FinalizedFeature, SupportedFeature};
        response.supported_features.push(SupportedFeature { name: name.into(), min_version: 1, max_version: level });
        let finalized = FinalizedFeature { name: name.into(), min_version_level: level, max_version_level: level };
        response.finalized_features.push(finalized);
    }
    if !m::api_versions::Request::VERSIONS.contains(&header.version) {
        header.version = 0;
        response.error_code = ErrorCode::UNSUPPORTED_VERSION;
    }
    header.response::<m::api_versions::Request>(&response)
}

async fn repeated_sasl_handshake(_: Call, _: m::sasl_handshake::Request) -> m::sasl_handshake::Response {
    m::sasl_handshake::Response { error_code: ErrorCode::ILLEGAL_SASL_STATE, mechanisms: Vec::new() }
}

async fn repeated_sasl_authenticate(_: Call, _: m::sasl_authenticate::Request) -> m::sasl_authenticate::Response {
    let error_message = Some("the client has already logged in".to_owned());
    m::sasl_authenticate::Response { error_code: ErrorCode::ILLEGAL_SASL_STATE, error_message, ..Default::default() }
}

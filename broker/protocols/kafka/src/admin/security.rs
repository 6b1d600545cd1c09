//! The ACL requests and DescribeUserScramCredentials. Permissions are not ACLs, so the former get the answer of a Kafka
//! without an authorizer.

use std::collections::BTreeMap;

use warren_broker::auth::scram::{self, Mechanism};
use warren_broker::authorization::Tag;
use warren_kafka::ErrorCode;
use warren_kafka::messages::describe_user_scram_credentials::{self, Credential, UserResult};
use warren_kafka::messages::{create_acls, delete_acls, describe_acls};

use crate::error::Failure;
use crate::session::Call;

/// Some tools recognize a cluster without ACLs by the first words.
fn no_authorizer() -> (ErrorCode, Option<String>) {
    (ErrorCode::SECURITY_DISABLED, Some("No Authorizer is configured on the broker: use Warren's permissions".into()))
}

pub(crate) async fn describe_acls(_: Call, _: describe_acls::Request) -> describe_acls::Response {
    let (error_code, error_message) = no_authorizer();
    describe_acls::Response { error_code, error_message, ..Default::default() }
}

pub(crate) async fn create_acls(_: Call, request: create_acls::Request) -> create_acls::Response {
    let (error_code, error_message) = no_authorizer();
    let results = vec![create_acls::CreationResult { error_code, error_message }; request.creations.len()];
    create_acls::Response { throttle_time_ms: 0, results }
}

pub(crate) async fn delete_acls(_: Call, request: delete_acls::Request) -> delete_acls::Response {
    let (error_code, error_message) = no_authorizer();
    let result = delete_acls::FilterResult { error_code, error_message, matching_acls: Vec::new() };
    delete_acls::Response { throttle_time_ms: 0, filter_results: vec![result; request.filters.len()] }
}

fn credentials(password_hash: &str) -> Vec<Credential> {
    let describe = |(number, mechanism)| {
        let iterations = i32::try_from(scram::iterations(password_hash, mechanism)?).ok()?;
        Some(Credential { mechanism: number, iterations })
    };
    [(1, Mechanism::Sha256), (2, Mechanism::Sha512)].into_iter().filter_map(describe).collect()
}

/// Like the list of users in the HTTP API, this needs the tag `monitoring`.
pub(crate) async fn describe_scram_credentials(
    Call { session, .. }: Call,
    request: describe_user_scram_credentials::Request,
) -> describe_user_scram_credentials::Response {
    let (error_code, error_message) = Failure::fields(&session.require(Tag::Monitoring));
    let mut response = describe_user_scram_credentials::Response { error_code, error_message, ..Default::default() };
    if error_code != ErrorCode::NONE {
        return response;
    }
    let mut mentions = BTreeMap::<String, usize>::new();
    request.users.into_iter().flatten().for_each(|user| *mentions.entry(user.name).or_default() += 1);
    let lists_all = mentions.is_empty();
    if lists_all {
        mentions.extend(session.broker().catalog().users().map(|(name, _)| (name.to_owned(), 1)));
    }
    for (user, count) in mentions {
        let known = session.broker().catalog().user(&user).map(|user| credentials(&user.password_hash));
        let found = match known.filter(|known| !known.is_empty()) {
            _ if count > 1 => Err(Failure::new(ErrorCode::DUPLICATE_RESOURCE, "the user is repeated")),
            Some(known) => Ok(known),
            None if lists_all => continue,
            None => Err(Failure::new(ErrorCode::RESOURCE_NOT_FOUND, "the user has no SCRAM credentials")),
        };
        let (error_code, error_message) = Failure::fields(&found);
        let credential_infos = found.unwrap_or_default();
        response.results.push(UserResult { user, error_code, error_message, credential_infos });
    }
    response
}

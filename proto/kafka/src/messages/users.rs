//! The APIs for the quotas and credentials of users.

/// Lists the quotas of the entities that match a filter.
pub mod describe_client_quotas {
    use super::alter_client_quotas::EntityPart;
    use crate::prelude::*;

    /// The `match_type` for the entity with the given name.
    pub const MATCH_NAME: i8 = 0;
    /// The `match_type` for the default entity.
    pub const MATCH_DEFAULT: i8 = 1;
    /// The `match_type` for all entities of a type.
    pub const MATCH_ANY: i8 = 2;

    api!(DescribeClientQuotas = 48, versions 0..=1, flexible 1);
    message! {
        Request { components: Vec<Component>, strict: bool }
        Component {
            entity_type: String,
            match_type: i8,
            /// The protocol guide calls this field `match`.
            name: Option<String>,
        }
        Response { throttle_time_ms: i32, error_code: ErrorCode, error_message: Option<String>, entries: Option<Vec<Entry>> }
        Entry { entity: Vec<EntityPart>, values: Vec<Value> }
        Value { key: String, value: f64 }
    }
}

/// Sets and removes quotas.
pub mod alter_client_quotas {
    use crate::prelude::*;

    api!(AlterClientQuotas = 49, versions 0..=1, flexible 1);
    message! {
        Request { entries: Vec<Entry>, validate_only: bool }
        Entry { entity: Vec<EntityPart>, ops: Vec<Operation> }
        EntityPart {
            entity_type: String,
            /// Null means the default entity.
            entity_name: Option<String>,
        }
        Operation { key: String, value: f64, remove: bool }
        Response { throttle_time_ms: i32, entries: Vec<EntryResult> }
        EntryResult { error_code: ErrorCode, error_message: Option<String>, entity: Vec<EntityPart> }
    }
}

/// Lists the SCRAM mechanisms with which users can log in.
pub mod describe_user_scram_credentials {
    use crate::prelude::*;

    api!(DescribeUserScramCredentials = 50, versions 0..=0, flexible 0);
    message! {
        Request {
            /// Null or empty means all users.
            users: Option<Vec<User>>,
        }
        User { name: String }
        Response { throttle_time_ms: i32, error_code: ErrorCode, error_message: Option<String>, results: Vec<UserResult> }
        UserResult { user: String, error_code: ErrorCode, error_message: Option<String>, credential_infos: Vec<Credential> }
        Credential {
            /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
            mechanism: i8,
            iterations: i32,
        }
    }
}

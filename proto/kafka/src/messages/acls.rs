//! The APIs for access control lists.

/// Lists the ACLs that match a filter.
pub mod describe_acls {
    use crate::prelude::*;

    api!(DescribeAcls = 29, versions 1..=3, flexible 2);
    message! {
        Request {
            resource_type_filter: i8,
            resource_name_filter: Option<String>,
            pattern_type_filter: i8,
            principal_filter: Option<String>,
            host_filter: Option<String>,
            operation: i8,
            permission_type: i8,
        }
        Response { throttle_time_ms: i32, error_code: ErrorCode, error_message: Option<String>, resources: Vec<Resource> }
        Resource { resource_type: i8, resource_name: String, pattern_type: i8, acls: Vec<Acl> }
        Acl { principal: String, host: String, operation: i8, permission_type: i8 }
    }
}

/// Creates ACLs.
pub mod create_acls {
    use crate::prelude::*;

    api!(CreateAcls = 30, versions 1..=3, flexible 2);
    message! {
        Request { creations: Vec<Creation> }
        Creation {
            resource_type: i8,
            resource_name: String,
            resource_pattern_type: i8,
            principal: String,
            host: String,
            operation: i8,
            permission_type: i8,
        }
        Response { throttle_time_ms: i32, results: Vec<CreationResult> }
        CreationResult { error_code: ErrorCode, error_message: Option<String> }
    }
}

/// Deletes the ACLs that match filters.
pub mod delete_acls {
    use super::describe_acls::Request as Filter;
    use crate::prelude::*;

    api!(DeleteAcls = 31, versions 1..=3, flexible 2);
    message! {
        Request { filters: Vec<Filter> }
        Response { throttle_time_ms: i32, filter_results: Vec<FilterResult> }
        FilterResult { error_code: ErrorCode, error_message: Option<String>, matching_acls: Vec<MatchingAcl> }
        MatchingAcl {
            error_code: ErrorCode,
            error_message: Option<String>,
            resource_type: i8,
            resource_name: String,
            pattern_type: i8,
            principal: String,
            host: String,
            operation: i8,
            permission_type: i8,
        }
    }
}

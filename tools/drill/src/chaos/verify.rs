//! Repairs and compares the replicas of a site.

use serde_json::json;
use warren_http_client::Client;
use warren_http_client::model::{ReplicaVerdict, VerifiedQueue, VerifyRequest};

use super::site::Site;
use crate::DrillError;

/// A verification may take this many times the timeout for recovery. Its duration grows with the number of queues and
/// with the machine's load, so the limit only detects a stall.
const TIMEOUT_FACTOR: u32 = 10;

impl Site {
    /// Verifies all queues once. [`Site::continue_verification`] repeats those without a result.
    pub(super) fn begin_verification(&mut self) -> Result<(), DrillError> {
        self.unverified = vec![VerifyRequest::default()];
        self.continue_verification().map(drop)
    }

    /// Verifies the queues that are left. The inner error describes one that is still left afterwards.
    pub(super) fn continue_verification(&mut self) -> Result<Result<(), String>, DrillError> {
        let client = Client::with_timeout(self.responsive(0).target(), self.local.setup().timeout * TIMEOUT_FACTOR);
        let mut state = Ok(());
        for request in std::mem::take(&mut self.unverified) {
            let queues: Vec<VerifiedQueue> = match client.post("/api/verify", &request) {
                Ok(queues) => queues,
                // A client has deleted the queue.
                Err(error) if error.status() == Some(404) && !request.queues.is_empty() => continue,
                Err(error) => {
                    state = Err(error.to_string());
                    self.unverified.push(request);
                    continue;
                }
            };
            for queue in queues {
                if !queue.differences.is_empty() {
                    return Err(DrillError::Violation(format!("replicas differ: {}", json!(queue))));
                }
                let is_intact = |state| matches!(state, ReplicaVerdict::Verified | ReplicaVerdict::Repaired);
                if !queue.replicas.iter().all(|replica| is_intact(replica.state)) {
                    state = Err(json!(queue).to_string());
                    self.unverified.push(VerifyRequest { vhost: Some(queue.vhost), queues: vec![queue.name] });
                }
            }
        }
        // The partitions of a queue have one name.
        self.unverified.sort_by(|one, other| (&one.vhost, &one.queues).cmp(&(&other.vhost, &other.queues)));
        self.unverified.dedup();
        Ok(state)
    }
}

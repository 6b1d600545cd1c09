//! Keeps the broker stopped after `join_cluster` has failed because of a weak cookie.
//!
//! RabbitMQ accepts such a cookie, and many scripts ignore the failure. A load balancer would then spread clients over
//! separate brokers. The marker is a file, because some scripts restart the process after the join.

use warren_config::Config;

use super::{LifecycleError, record};

pub(super) const FILE: &str = "join.refused";

/// Records an attempt to join `other`, if the cookie prevents it.
pub(super) fn note(config: &Config, other: &str) -> Result<(), LifecycleError> {
    if !config.cluster.joining.has_weak_cookie {
        return Ok(());
    }
    let path = config.node.data.join(FILE);
    std::fs::write(&path, other).map_err(LifecycleError::file(&path))
}

/// Fails if the broker must stay stopped. Removes the marker once the cookie is usable.
pub(super) fn check(config: &Config) -> Result<(), LifecycleError> {
    let path = config.node.data.join(FILE);
    let Ok(other) = std::fs::read_to_string(&path) else { return Ok(()) };
    let joining = &config.cluster.joining;
    match joining.obstacle.as_ref().filter(|_| joining.has_weak_cookie) {
        Some(obstacle) => Err(LifecycleError::Refused(format!(
            "the broker stays stopped, because it could not join {other} and would serve clients separately: \
             {obstacle}. Then repeat join_cluster. To run this node alone, delete {} and run `rabbitmqctl start_app`",
            path.display()
        ))),
        None => record::remove(&config.node.data, FILE),
    }
}

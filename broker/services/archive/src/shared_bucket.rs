//! Checks that the nodes use the same bucket, because any replica may have to read what another one has uploaded.
//!
//! Each node writes the marker `CLUSTER/nodes/ID` when it starts. A node archives only while its bucket has the markers
//! of all live data nodes, and of a majority of all data nodes. The majority excludes that two groups of nodes, which
//! never run at the same time, use different buckets.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::sleep;
use warren_bucket::{BucketError, keys};
use warren_replication::types::NodeId;

use crate::host::{DataNode, Host};
use crate::job::Context;
use crate::{Activity, CHECK_INTERVAL};

/// A node that has just joined needs a few seconds to write its marker.
const REPORT_AFTER_FAILURES: u32 = 6;

/// The names of the nodes whose missing markers prevent archiving.
pub(crate) fn blocking_nodes(nodes: &[DataNode], marked: &BTreeSet<NodeId>) -> Vec<String> {
    let unmarked = nodes.iter().filter(|node| !marked.contains(&node.id));
    let has_majority = 2 * unmarked.clone().count() < nodes.len();
    unmarked.filter(|node| node.is_alive || !has_majority).map(|node| node.name.clone()).collect()
}

pub(crate) async fn watch<H: Host>(context: &Context<H>) {
    let (mut marked, mut failures) = (BTreeSet::new(), 0);
    loop {
        let error = match check(context, &mut marked).await {
            Ok(names) if names.is_empty() => {
                failures = 0;
                context.is_shared.store(true, Ordering::Relaxed);
                context.archiver.report(Activity::Setup, None);
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            Ok(names) => (failures >= REPORT_AFTER_FAILURES).then(|| {
                let (url, names) = (context.bucket.url(), names.join(", "));
                format!("uploads are paused until all nodes use the same bucket: {url} was never written by {names}")
            }),
            Err(error) => Some(error.to_string()),
        };
        failures += 1;
        context.archiver.report(Activity::Setup, error);
        sleep(context.settings.backoff(failures)).await;
    }
}

/// Returns the blocking nodes. It makes no request once their markers have been seen.
async fn check<H: Host>(context: &Context<H>, marked: &mut BTreeSet<NodeId>) -> Result<Vec<String>, BucketError> {
    let Context { host, bucket, .. } = context;
    let directory = format!("{}/nodes", keys::cluster_directory(context.cluster));
    if !marked.contains(&host.node()) {
        bucket.put(&format!("{directory}/{:020}", host.node()), Bytes::from_static(b"\n")).await?;
        marked.insert(host.node());
    }
    let nodes = host.data_nodes();
    if !blocking_nodes(&nodes, marked).is_empty() {
        context.is_shared.store(false, Ordering::Relaxed);
        let markers = bucket.list(&directory).await?;
        marked.extend(markers.iter().filter_map(|marker| marker.key.rsplit('/').next()?.parse().ok().map(NodeId)));
    }
    Ok(blocking_nodes(&nodes, marked))
}

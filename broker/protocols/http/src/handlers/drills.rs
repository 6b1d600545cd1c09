//! Drills from the management page, for local test clusters that `warren cluster up` has created. `warren drill` runs
//! as a separate process, because it may kill the node that received the request. Its journal is in the cluster's
//! directory, so every node can serve it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use axum::Json;
use axum::extract::Path as Named;
use axum::http::StatusCode;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};
use warren_http_client::model::{DRILLS, DrillRecord, DrillRow, DrillRun, DrillsView};

use crate::error::{ApiError, ApiResult};
use crate::state::Api;

/// The directory of the test cluster, if drills are enabled and it exists.
fn directory(api: &Api) -> Option<PathBuf> {
    api.settings.drills.as_ref()?.canonicalize().ok()
}

/// How long a drill may take to begin.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn failed(what: &str) -> impl Fn(std::io::Error) -> ApiError {
    move |error| ApiError::unavailable(format!("cannot {what}: {error}"))
}

/// This program, as the command that lists or runs drills.
fn command(cluster: &Path) -> ApiResult<Command> {
    let mut command = Command::new(std::env::current_exe().map_err(failed("find the program"))?);
    command.arg("drill").arg("--data").arg(cluster).stdin(Stdio::null());
    Ok(command)
}

/// The drills that can run on this cluster.
async fn catalogue(cluster: &Path) -> ApiResult<Vec<DrillRow>> {
    let output = command(cluster)?.args(["--list", "--json"]).output().await.map_err(failed("run the program"))?;
    let unknown = |error| ApiError::unavailable(format!("cannot list the drills: {error}"));
    serde_json::from_slice(&output.stdout).map_err(unknown)
}

fn read(file: &Path) -> Option<DrillRecord> {
    let mut record: DrillRecord = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
    if record.run.state == "running" && !is_drill(record.run.process) {
        record.run.state = "ended".to_owned();
    }
    Some(record)
}

/// Whether a process is a drill. Its pid may have been reused.
fn is_drill(process: u32) -> bool {
    let line = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).any(|argument| argument == b"drill")
}

/// The drills that were started on this cluster, the latest first.
fn runs(cluster: &Path) -> Vec<DrillRun> {
    let files = std::fs::read_dir(cluster.join(DRILLS)).into_iter().flatten().flatten();
    let files = files.map(|file| file.path()).filter(|file| file.extension().is_some_and(|end| end == "json"));
    let mut runs: Vec<DrillRun> = files.filter_map(|file| Some(read(&file)?.run)).collect();
    runs.sort_by_key(|run| std::cmp::Reverse(run.id));
    runs
}

/// `GET /api/drills`.
pub(crate) async fn list(api: Api) -> ApiResult<Json<DrillsView>> {
    let Some(cluster) = directory(&api) else { return Ok(Json(DrillsView::default())) };
    let drills = catalogue(&cluster).await?;
    Ok(Json(DrillsView { folder: Some(cluster.display().to_string()), drills, runs: runs(&cluster) }))
}

/// `GET /api/drills/{id}`.
pub(crate) async fn one(api: Api, Named(id): Named<String>) -> ApiResult<Json<DrillRecord>> {
    let file = |id: u64| Some(directory(&api)?.join(DRILLS).join(format!("{id}.json")));
    let record = id.parse().ok().and_then(file).and_then(|file| read(&file));
    record.map(Json).ok_or_else(|| ApiError::missing(format!("no recent drill '{id}' on this node")))
}

/// `POST /api/drills/{name}`: starts a drill, and returns as soon as it has begun.
pub(crate) async fn start(api: Api, Named(name): Named<String>) -> ApiResult<(StatusCode, Json<DrillRun>)> {
    let not_here =
        || ApiError::bad_request("drills are available only on test clusters created by `warren cluster up`");
    let cluster = directory(&api).ok_or_else(not_here)?;
    let drill = catalogue(&cluster).await?.into_iter().find(|row| row.drill == name);
    let drill = drill.ok_or_else(|| ApiError::not_found(format!("there is no drill '{name}'")))?;
    if let Some(why) = drill.cannot {
        return Err(ApiError::bad_request(format!("{name} cannot run on this cluster: {why}")));
    }
    if let Some(run) = runs(&cluster).into_iter().find(|run| run.state == "running") {
        return Err(ApiError::new(StatusCode::CONFLICT, "refused", format!("{} is still running", run.drill)));
    }
    let log = cluster.join(DRILLS).join("log");
    std::fs::create_dir_all(cluster.join(DRILLS)).map_err(failed("keep records"))?;
    let stderr = File::create(&log).map_err(failed("keep records"))?;
    // A group of its own, so that it outlives the node.
    let child = command(&cluster)?.arg(&name).stdout(Stdio::null()).stderr(stderr).process_group(0).spawn();
    let run = await_start(child.map_err(failed("run the program"))?, &cluster, &log).await?;
    Ok((StatusCode::CREATED, Json(run)))
}

/// Waits until the drill has begun its record.
async fn await_start(mut child: Child, cluster: &Path, log: &PathBuf) -> ApiResult<DrillRun> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(run) = runs(cluster).into_iter().find(|run| Some(run.process) == child.id()) {
            // Reap the process when it exits.
            tokio::spawn(warren_tasks::inherited(async move { child.wait().await }));
            return Ok(run);
        }
        let ended = child.try_wait().map_err(failed("watch the drill"))?;
        if ended.is_some() || Instant::now() > deadline {
            let stderr = std::fs::read_to_string(log).unwrap_or_default();
            return Err(ApiError::unavailable(format!("the drill did not start: {}", stderr.trim())));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_drill_whose_process_is_gone_does_not_run() {
        let cluster = tempfile::tempdir().unwrap();
        let folder = cluster.path().join(DRILLS);
        assert!(runs(cluster.path()).is_empty());
        std::fs::create_dir(&folder).unwrap();
        for (id, state) in [(1, "passed"), (2, "running")] {
            // This process is a test, not a drill.
            let run = DrillRun { id, state: state.to_owned(), process: std::process::id(), ..DrillRun::default() };
            let text = serde_json::to_vec(&DrillRecord { run, ..DrillRecord::default() }).unwrap();
            std::fs::write(folder.join(format!("{id}.json")), text).unwrap();
        }
        std::fs::write(folder.join("3.json"), "{").unwrap();
        std::fs::write(folder.join("log"), "").unwrap();
        let known: Vec<(u64, String)> = runs(cluster.path()).into_iter().map(|run| (run.id, run.state)).collect();
        assert_eq!(known, [(2, "ended".to_owned()), (1, "passed".to_owned())]);
    }
}

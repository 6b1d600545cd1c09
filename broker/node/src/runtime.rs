//! The settings that the local operator changes through the control socket. A restart resets them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::info;
use warren_config::rabbitmq::plugins::with_dependencies;
use warren_config::{AlarmConfig, Config, Console, Level, Share, Size};
use warren_http_client::model::{Amount, CertificateRow, NodeSettings, Resources, SettingChange};
use warren_http_server::RuntimeSettings;
use warren_membership::{DISK_ALARM, MEMORY_ALARM};
use warren_service::{BoxFuture, Cluster};

use crate::alarms;
use crate::handle::Node;
use crate::listeners::Listeners;
use crate::log::LogControl;

/// How long a change of a threshold waits for the next measurement.
const MEASUREMENT: Duration = Duration::from_secs(2);
/// The interval between its checks.
const POLL: Duration = Duration::from_millis(10);

/// Variables whose names contain one of these words may hold secrets.
const SECRET_WORDS: [&str; 6] = ["PASS", "COOKIE", "SECRET", "TOKEN", "KEY", "ARGS"];

/// The parts of a node that have settings.
pub(super) struct Runtime {
    node: Arc<Node>,
    listeners: Arc<Listeners>,
    log: Arc<dyn LogControl>,
    /// The thresholds that the alarms use.
    thresholds: watch::Sender<AlarmConfig>,
    current: Mutex<Current>,
    /// Serializes changes.
    changing: tokio::sync::Mutex<()>,
}

struct Current {
    config: Config,
    plugins: Option<BTreeSet<String>>,
    monitors_disk: bool,
}

impl Runtime {
    pub(super) fn new(
        node: Arc<Node>,
        listeners: Arc<Listeners>,
        log: Arc<dyn LogControl>,
        thresholds: watch::Sender<AlarmConfig>,
    ) -> Self {
        let plugins = node.config.control.plugins.as_ref().map(|plugins| plugins.enabled.clone());
        let current = Mutex::new(Current { config: node.config.clone(), plugins, monitors_disk: true });
        Self { node, listeners, log, thresholds, current, changing: tokio::sync::Mutex::default() }
    }

    async fn apply(&self, change: &SettingChange) -> io::Result<()> {
        match change {
            SettingChange::Plugins(names) => {
                let plugins = self.node.config.control.plugins.as_ref();
                let plugins = plugins.ok_or_else(|| io::Error::other("the node does not run as rabbitmq-server"))?;
                let names = with_dependencies(names);
                self.listeners.set_optional(&plugins.listeners(&names).map_err(io::Error::other)?).await?;
                self.current.lock().plugins = Some(names);
            }
            SettingChange::SuspendListeners(is_suspended) => self.listeners.set_suspended(*is_suspended).await?,
            SettingChange::LogLevel(name) => {
                let level: Level = serde_json::from_value(name.as_str().into())?;
                self.log.set_level(level)?;
                let log = &mut self.current.lock().config.log;
                log.level = level;
                log.file_level = None;
            }
            SettingChange::ReopenLog => self.log.reopen(),
            SettingChange::MemoryHighWatermark(amount) => {
                let limit = Share::Size(size(*amount)?);
                self.set_thresholds(|current| current.config.alarms.memory_high_watermark = limit).await;
            }
            SettingChange::DiskFreeLimit(amount) => {
                let limit = size(*amount)?;
                self.set_thresholds(|current| set_disk_limit(&mut current.config.alarms, limit)).await;
            }
            SettingChange::DiskMonitoring(is_on) => self.set_thresholds(|current| current.monitors_disk = *is_on).await,
            SettingChange::ClearAuthCache => self.node.backends.iter().for_each(|backends| backends.clear_cache()),
        }
        Ok(())
    }

    /// Completes when the alarms reflect the change. A node that is still starting applies it later.
    async fn set_thresholds(&self, change: impl FnOnce(&mut Current)) {
        let thresholds = {
            let mut current = self.current.lock();
            change(&mut current);
            let mut thresholds = current.config.alarms.clone();
            if !current.monitors_disk {
                set_disk_limit(&mut thresholds, Size::bytes(0));
            }
            thresholds
        };
        let expected = alarms::measure(&thresholds, &self.node.config.node.data);
        self.thresholds.send_replace(thresholds);
        let applied = async {
            while !self.reports_alarms_for(&expected) {
                tokio::time::sleep(POLL).await;
            }
        };
        let _ = tokio::time::timeout(MEASUREMENT, applied).await;
    }

    /// Whether the last measurement had these limits, and its alarms have reached gossip, where checks read them.
    fn reports_alarms_for(&self, limits: &Resources) -> bool {
        let measured = *self.node.resources.borrow();
        let raised = alarms::alarms(&measured);
        let here = self.node.membership.process().node;
        let own = self.node.membership.nodes().into_iter().filter(|node| node.node == here);
        let reported = own.flat_map(|node| node.alarms).filter(|alarm| [MEMORY_ALARM, DISK_ALARM].contains(&&**alarm));
        (measured.memory_limit, measured.disk_free_limit) == (limits.memory_limit, limits.disk_free_limit)
            && reported.eq(raised)
    }
}

fn set_disk_limit(alarms: &mut AlarmConfig, limit: Size) {
    alarms.disk_free_limit = limit;
    alarms.disk_free_limit_relative = None;
}

fn size(amount: Amount) -> io::Result<Size> {
    Ok(Size::bytes(match amount {
        Amount::Bytes(bytes) => bytes,
        Amount::OfMemory(factor) => {
            let memory = alarms::memory("self").ok_or_else(|| io::Error::other("the node's memory size is unknown"))?;
            (factor * memory as f64) as u64
        }
    }))
}

impl RuntimeSettings for Runtime {
    fn show(&self) -> io::Result<NodeSettings> {
        let (config, plugins) = {
            let current = self.current.lock();
            (current.config.clone(), current.plugins.clone())
        };
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name.starts_with("RABBITMQ_"))?;
            let is_secret = SECRET_WORDS.iter().any(|word| name.contains(word));
            Some((name, if is_secret { "(not shown)".to_owned() } else { value.to_string_lossy().into_owned() }))
        });
        let certificates = self.node.stats().certificates.into_iter().map(|certificate| CertificateRow {
            protocol: certificate.protocol.to_owned(),
            file: certificate.file,
            expires: certificate.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
        });
        Ok(NodeSettings {
            configuration: config.to_redacted_toml().map_err(io::Error::other)?,
            variables: variables.collect(),
            plugins,
            log_file: config.log.file.as_deref().map(std::path::absolute).transpose()?,
            log_stream: match config.log.console {
                Console::Stdout => Some("stdout".to_owned()),
                Console::Stderr => Some("stderr".to_owned()),
                Console::Off => None,
            },
            seeds: config.cluster.seeds.clone(),
            expected_nodes: config.cluster.target_size.unwrap_or(config.cluster.size()),
            certificates: certificates.collect(),
        })
    }

    fn change(&self, change: SettingChange) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let _serialized = self.changing.lock().await;
            self.apply(&change).await?;
            info!(target: "audit", ?change, "changed a setting of this node");
            Ok(())
        })
    }
}

//! A node's configuration: built-in defaults, then a TOML file, then `WARREN_*`
//! environment variables, then command-line settings, each overriding the ones
//! before. deploy/warren.toml is the commented sample of every option.

mod address;
pub mod auth;
mod balancing;
pub mod control;
mod error;
mod lenient;
mod load;
mod network;
mod options;
mod secret;
mod source;
mod text;
mod units;
mod validate;

pub use balancing::BalancingConfig;
pub use error::{ConfigError, Problem, list};
pub use lenient::{deserialize_lenient, remove_value};
pub use load::{load, options};
pub use network::{InvalidNetwork, Network};
pub use options::{
    AlarmConfig, AmqpConfig, ClientCertificates, ClusterConfig, Config, Dialect, HttpConfig, Level, LogConfig,
    LogFormat, LoginFrom, MembershipConfig, NodeConfig, OauthConfig, PeerConfig, PolicyConfig, ReplicationConfig,
    TlsConfig, UserConfig,
};
pub use secret::Secret;
pub use source::{Place, SourceError, SourceFile, read_text};
pub use units::{Period, Share, Size, UnitError};

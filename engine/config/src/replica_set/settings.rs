//! The values of the replica set options, which [`OPTIONS`](super::options::OPTIONS) describes.

use std::path::PathBuf;
use std::time::Duration;

/// An empty text means that the option is not set. Addresses and lists are parsed by
/// [`ReplicaSetConfig`](super::ReplicaSetConfig), because their meaning depends on other options.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    pub listen: String,
    pub founders: String,
    pub expected_nodes: usize,
    pub join: String,
    pub group: String,
    pub mode: ReplicationMode,
    pub is_witness: bool,
    pub is_learner: bool,
    pub leader_priority: u32,
    pub tags: String,
    pub region: String,
    pub leader_regions: String,
    pub replica_set_name: String,
    pub peer_address: String,
    pub client_address: String,
    pub follower_reads: bool,
    pub follower_staleness: Duration,
    pub read_mode: ReadMode,
    pub secret_file: Option<PathBuf>,
    pub secondary_secret_file: Option<PathBuf>,
    pub tls_cert_file: Option<PathBuf>,
    pub tls_key_file: Option<PathBuf>,
    pub tls_ca_cert_file: Option<PathBuf>,
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub stall_timeout: Duration,
    pub clock_skew_max: Duration,
    pub detector: DetectorKind,
    pub phi_threshold: u32,
    pub suspect_timeout: Duration,
    pub dead_timeout: Duration,
    pub catch_up_bytes: CatchUpBytes,
    pub backlog_bytes: u64,
    pub sync_bytes_per_s: u64,
}

impl Default for PeerSettings {
    fn default() -> PeerSettings {
        PeerSettings {
            listen: String::new(),
            founders: String::new(),
            expected_nodes: 0,
            join: String::new(),
            group: String::new(),
            mode: ReplicationMode::Sync,
            is_witness: false,
            is_learner: false,
            leader_priority: 100,
            tags: String::new(),
            region: String::new(),
            leader_regions: String::new(),
            replica_set_name: "corewheel".to_owned(),
            peer_address: String::new(),
            client_address: String::new(),
            follower_reads: false,
            follower_staleness: Duration::ZERO,
            read_mode: ReadMode::Lease,
            secret_file: None,
            secondary_secret_file: None,
            tls_cert_file: None,
            tls_key_file: None,
            tls_ca_cert_file: None,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(750),
            stall_timeout: Duration::from_millis(6000),
            clock_skew_max: Duration::from_millis(5000),
            detector: DetectorKind::Timeout,
            phi_threshold: 8,
            suspect_timeout: Duration::from_millis(2000),
            dead_timeout: Duration::from_millis(10000),
            catch_up_bytes: CatchUpBytes(None),
            backlog_bytes: 16 << 20,
            sync_bytes_per_s: 0,
        }
    }
}

/// `peer-catch-up-bytes`. `None` if it is not set, so that an asynchronous group can choose less.
#[derive(Clone, Copy, Debug)]
pub struct CatchUpBytes(pub Option<u64>);

impl CatchUpBytes {
    pub(super) fn or_default(self) -> u64 {
        self.0.unwrap_or(256 << 20)
    }
}

/// Converts the value of an option from and to text.
pub(super) trait OptionValue {
    /// `text` has passed the option's [`Kind::check`](crate::settings::Kind::check).
    fn from_checked(text: &str) -> Self;

    fn show(&self) -> String;
}

/// Defines an enum whose variants an option names.
macro_rules! choices {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($variant,)+
        }

        impl $name {
            pub(super) const NAMES: &[&str] = &[$($word),+];
        }

        impl OptionValue for $name {
            fn from_checked(text: &str) -> $name {
                match text {
                    $($word => $name::$variant,)+
                    _ => unreachable!("the word was checked"),
                }
            }

            fn show(&self) -> String {
                $name::NAMES[*self as usize].to_owned()
            }
        }
    };
}

choices! {
    /// The value of `replication`.
    ReplicationMode {
        Sync = "sync",
        Async = "async",
    }
}

choices! {
    /// The value of `read-mode`.
    ReadMode {
        Lease = "lease",
        ReadIndex = "read-index",
    }
}

choices! {
    /// The value of `peer-detector`.
    DetectorKind {
        Timeout = "timeout",
        PhiAccrual = "phi-accrual",
        Quorum = "quorum",
    }
}

/// Implements [`OptionValue`] with `FromStr` and `Display`.
macro_rules! plain_values {
    ($($type:ty),+) => {
        $(impl OptionValue for $type {
            fn from_checked(text: &str) -> $type {
                text.parse().expect("the range was checked")
            }

            fn show(&self) -> String {
                self.to_string()
            }
        })+
    };
}

plain_values!(String, u32, u64, usize);

impl OptionValue for bool {
    fn from_checked(text: &str) -> bool {
        text == "yes"
    }

    fn show(&self) -> String {
        if *self { "yes" } else { "no" }.to_owned()
    }
}

impl OptionValue for Duration {
    fn from_checked(milliseconds: &str) -> Duration {
        Duration::from_millis(u64::from_checked(milliseconds))
    }

    fn show(&self) -> String {
        self.as_millis().to_string()
    }
}

impl OptionValue for Option<PathBuf> {
    fn from_checked(text: &str) -> Option<PathBuf> {
        (!text.is_empty()).then(|| text.into())
    }

    fn show(&self) -> String {
        self.as_ref()
            .map_or_else(String::new, |path| path.display().to_string())
    }
}

impl OptionValue for CatchUpBytes {
    fn from_checked(text: &str) -> CatchUpBytes {
        CatchUpBytes(Some(u64::from_checked(text)))
    }

    fn show(&self) -> String {
        self.or_default().show()
    }
}

//! Settings without a field of their own, since a new field would break programs that construct
//! [`Settings`].
//!
//! Declare a constant, and give it a row in [`SETTINGS`](super::SETTINGS) with
//! `get: |s| NAME.text(s).to_owned()` and `set: Some(|s, text| NAME.store(s, text))`. A read
//! searches and parses, so the request path must keep its own copy.

use super::{INERT, Settings};
use shards::Eviction;
use std::str::FromStr;

/// A setting whose validated text follows the inert parameters in [`Settings::inert`].
#[derive(Clone, Copy)]
pub struct Extended {
    pub(crate) name: &'static str,
    pub(crate) default: &'static str,
}

pub const DISK_LIMIT: Extended = Extended {
    name: "disk-limit",
    default: "0",
};
/// The smallest `disk-limit`, for each core.
pub const DISK_LIMIT_PER_CORE_MIN: u64 = 8 << 20;
pub const DISK_SPILL_ALL: Extended = Extended {
    name: "disk-spill-all",
    default: "no",
};
/// The largest share of a limit that history may take.
pub const HISTORY_PERCENT_MAX: Extended = Extended {
    name: "history-max-percent",
    default: "25",
};
pub const HTTP_CONNECTIONS_MAX: Extended = Extended {
    name: "http-max-connections",
    default: "1024",
};
pub const KEYSPACE_SCOPE: Extended = Extended {
    name: "notify-keyspace-scope",
    default: "cluster",
};
pub const LOAD_REDIS_DATA: Extended = Extended {
    name: "load-redis-data",
    default: "yes",
};
pub const OTLP_METRICS_EVERY_S: Extended = Extended {
    name: "otlp-metrics-every-s",
    default: "0",
};
pub const RESTORE_POINT_EVERY_S: Extended = Extended {
    name: "restore-point-every-s",
    default: "60",
};
pub const SQL_MEMORY_MIB: Extended = Extended {
    name: "sql-memory-mb",
    default: "0",
};

impl Extended {
    pub fn text(self, settings: &Settings) -> &str {
        self.stored(settings).unwrap_or(self.default)
    }

    /// Whether it was given a value, even the default one.
    pub fn is_set(self, settings: &Settings) -> bool {
        self.stored(settings).is_some()
    }

    fn stored(self, settings: &Settings) -> Option<&str> {
        settings
            .inert
            .iter()
            .skip(INERT.len())
            .find(|(name, _)| *name == self.name)
            .map(|(_, text)| text.as_str())
    }

    /// The value of a `Count` or `Bytes` setting.
    pub fn get<T: FromStr>(self, settings: &Settings) -> T {
        self.text(settings)
            .parse()
            .unwrap_or_else(|_| panic!("the kind of {} admits only values of its type", self.name))
    }

    pub(crate) fn store(self, settings: &mut Settings, text: &str) -> Result<(), String> {
        settings.inert.retain(|(name, _)| *name != self.name);
        settings.inert.push((self.name, text.to_owned()));
        Ok(())
    }
}

/// The eviction policy that [`Eviction`] has no variant for. [`Settings::policy`] holds it as LRU,
/// which it refines.
const ADAPTIVE: &str = "allkeys-adaptive";
const LRU_VARIANT: Extended = Extended {
    name: "maxmemory-policy",
    default: Eviction::AllKeysLru.name(),
};

/// The values of `maxmemory-policy`.
pub(super) const POLICY_NAMES: [&str; Eviction::NAMES.len() + 1] = {
    let mut names = [ADAPTIVE; Eviction::NAMES.len() + 1];
    names
        .split_at_mut(Eviction::NAMES.len())
        .0
        .copy_from_slice(&Eviction::NAMES);
    names
};

/// The value of `maxmemory-policy`.
pub fn policy_name(settings: &Settings) -> &'static str {
    if is_adaptive(settings) {
        ADAPTIVE
    } else {
        settings.policy.name()
    }
}

/// Whether the eviction policy is `allkeys-adaptive`.
pub fn is_adaptive(settings: &Settings) -> bool {
    settings.policy == Eviction::AllKeysLru && LRU_VARIANT.text(settings) == ADAPTIVE
}

pub(super) fn set_policy(settings: &mut Settings, name: &str) -> Result<(), String> {
    settings.policy = Eviction::named(name).unwrap_or(Eviction::AllKeysLru);
    LRU_VARIANT.store(settings, name)
}

//! The released names of methods that have been renamed. New code must not use them.

use crate::durability::DurabilityPolicy;
use crate::keyring::Keyring;
use crate::settings::Settings;
use shards::Db;

impl Settings {
    pub fn ladder(&self) -> DurabilityPolicy {
        self.durability_policy()
    }

    pub fn ladder_said(&self) -> DurabilityPolicy {
        self.configured_durability()
    }

    pub fn db_meant(&self, word: &[u8]) -> Option<Db> {
        self.resolve_db(word)
    }
}

impl DurabilityPolicy {
    pub fn parks_reads(&self) -> bool {
        self.reads_await_commit()
    }
}

impl Keyring {
    pub fn said(&self) -> String {
        self.describe()
    }
}

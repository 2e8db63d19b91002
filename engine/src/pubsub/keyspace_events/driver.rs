//! Publishes keyspace notifications once their writes are committed.

use super::KeyspaceEvent;
use crate::pubsub::Publication;
use crate::runtime::core::Core;
use netio::Kernel;
use shards::events::Classes;
use shards::wal::Lsn;

impl<K: Kernel> Core<K> {
    /// Publishes what was named, when it may be told.
    pub(crate) fn publish_keyspace_events(&mut self, notices: Vec<KeyspaceEvent>) {
        for KeyspaceEvent { name, db, key } in notices {
            let classes = self.executor.notices.classes();
            // Keys of other cores are durable by now.
            let until = if self.executor.journal.is_on() { self.reply_lsn(&[(db, key.clone())]) } else { Lsn(0) };
            if classes.has(Classes::BY_KEY) {
                let channel = [format!("__keyspace@{}__:", db.0).as_bytes(), &key].concat();
                self.publish_when_safe(until, &channel, name.as_bytes());
            }
            if classes.has(Classes::BY_EVENT) {
                self.publish_when_safe(until, format!("__keyevent@{}__:{name}", db.0).as_bytes(), &key);
            }
        }
    }

    fn publish_when_safe(&mut self, until: Lsn, channel: &[u8], message: &[u8]) {
        if !self.has_subscribers(channel) {
            return;
        }
        self.publish_after(until, Publication::new(false, channel, message));
    }
}

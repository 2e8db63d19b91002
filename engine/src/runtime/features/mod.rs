//! Connects each feature to the event loop: lends it a context, and carries out the actions that it returns.

mod cluster;
mod groups;
mod indexes;
mod memory;
mod migration;
mod moves;
mod namespaces;
mod psync;
mod pubsub;
mod replica_set;
mod scripting;
mod system;

// FORWARDERS
use crate::runtime::core::Core;
use netio::{ConnId, Kernel};
impl<K: Kernel> Core<K> {
    pub(crate) fn protected_mode_rejects(&mut self, id: ConnId) -> bool {
        self.sessions().protected_mode_rejects(id)
    }
    pub(crate) fn denial(&mut self, id: ConnId, command: u16, args: shards::wire::Args<'_>) -> Option<Vec<u8>> {
        self.sessions().denial(id, command, args)
    }
    pub(crate) fn denial_at_exec(&mut self, id: ConnId, request: &base::request::Request) -> Option<String> {
        self.sessions().denial_at_exec(id, request)
    }
    pub(crate) fn check_user_permissions(
        &self,
        user: &auth::User,
        command: u16,
        args: shards::wire::Args<'_>,
        db: shards::Db,
    ) -> Result<(), shards::acl::Denial> {
        user.rights.check(command, args, db, &|word| self.executor.settings.db_meant(word))
    }
    pub(crate) fn caller(&mut self, id: ConnId) -> Option<std::sync::Arc<auth::Caller>> {
        self.sessions().caller(id)
    }
    pub(crate) fn admit_or_close(&mut self, id: ConnId) {
        self.sessions().admit_or_close(id)
    }
    pub(crate) fn log_in_by_certificate(&mut self, id: ConnId) {
        self.sessions().log_in_by_certificate(id)
    }
    pub(crate) fn tenant_of(&mut self, id: ConnId) -> Option<shards::share::Tenant> {
        self.sessions().tenant_of(id)
    }
    pub(crate) fn count_deferred_script(&mut self, id: ConnId, request: &base::request::Request, replies: &crate::txn::multi::Replies) {
        self.sessions().count_deferred_script(id, request, replies)
    }
    pub(crate) fn set_gather_timeout(&mut self, id: ConnId, until: netio::MonotonicNs, reply: Vec<u8>) {
        self.commands.set_gather_timeout(id, until, reply)
    }
    pub(crate) fn set_timeout_reply(&mut self, handle: base::request::ReplyHandle, reply: Vec<u8>, at_once: bool) {
        self.commands.set_timeout_reply(handle, reply, at_once)
    }
    pub(crate) fn gather_of(&self, id: ConnId) -> Option<base::request::ReplyHandle> {
        self.commands.gather_of(id)
    }
}

//! Connects scripts and function libraries to the event loop.

use crate::exec::admission::shard::Demand;
use crate::exec::admission::{Admission, Source};
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::{Executor, OUT_OF_MEMORY};
use crate::exec::script::{Context, ScriptQuery, Server, new_runtime};
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::runtime::core::{Core, context};
use crate::scripting::functions::{Change, LIBRARY_CORE};
use base::request::Request;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use scripts::Digest;
use shards::wal::Lsn;
use wire::Reply;

impl<K: Kernel> Server for Core<K> {
    type Kernel = K;

    #[inline]
    fn context(&mut self) -> Context<'_, K> {
        Context {
            worker: context!(self),
            scripts: &mut self.scripts,
            monitors: &mut self.monitors,
            txn: &mut self.txn,
            mesh: &mut self.mesh,
        }
    }

    fn admit_call(&mut self, source: Source<'_>, request: &Request) -> Admission {
        self.admit(source, request)
    }

    fn run_handler(&mut self, request: &Request, out: &mut Vec<u8>) {
        self.serve_script(request, out);
    }

    fn send_script_query(&mut self, to: CoreId, query: Box<CoreQuery>) {
        // Cores always poll the response channel, even under backpressure.
        self.send_message(to, Channel::RESPONSES, CoreMessage::ScriptQuery(query));
    }
}

impl<K: Kernel> Core<K> {
    /// The responses to a query made on behalf of a script, or `None` if they must be gathered
    /// first.
    pub(crate) fn responses_for_script(&mut self, query: &CoreQuery) -> Option<Vec<CoreResponse>> {
        let cores = self.placement.cores();
        let interest = &self.shared.interest;
        Some(match (query, std::mem::take(&mut self.scripts.query)) {
            (_, ScriptQuery::Sent(responses)) => responses,
            (CoreQuery::SubscribedNames { kind, pattern }, _) => cores
                .map(|core| CoreResponse::Keys(interest.names(core, *kind, pattern.as_deref())))
                .collect(),
            (CoreQuery::SubscriberCounts { kind, names }, _) => cores
                .map(|core| CoreResponse::Counts(interest.counts(core, *kind, names)))
                .collect(),
            (CoreQuery::Stats | CoreQuery::Slowlog { .. } | CoreQuery::SlowlogLen, _)
                if self.placement.core_count() > 1 || self.transfer.is_transferred() =>
            {
                self.scripts.query = ScriptQuery::Wanted(Box::new(query.clone()));
                return None;
            }
            _ => vec![self.answer_query(query)],
        })
    }

    /// Answers the script that has this core's shard.
    pub(crate) fn on_script_query(&mut self, from: CoreId, query: &CoreQuery) {
        let response = Box::new(self.answer_query(query));
        self.send_message(
            from,
            Channel::RESPONSES,
            CoreMessage::ScriptResponse(response),
        );
    }

    /// Changes the libraries on behalf of a client of any core. The reply waits for the commit.
    pub(crate) fn change_libraries(&mut self, request: &Request) -> CoreResponse {
        assert_eq!(self.id, LIBRARY_CORE, "only the owner changes libraries");
        let now = self.now_ms();
        let mut bytes = Vec::new();
        if let Err(why) = self
            .executor
            .admit(Demand::part(std::slice::from_ref(request), None), now)
        {
            return CoreResponse::Reply(why.to_vec());
        }
        let Executor {
            shard,
            journal,
            effects,
            settings,
            ..
        } = &mut self.executor;
        let change = Change::of(request).expect("the sender validated the request");
        if !self.functions.has_capacity(
            &change,
            self.placement.core_count(),
            settings.memory_bytes_max,
        ) {
            return CoreResponse::Reply(OUT_OF_MEMORY.to_vec());
        }
        let steps = self.functions.apply(
            &change,
            settings.origin.is_some(),
            shard,
            || new_runtime(&self.shared, self.id),
            &mut Reply::new(&mut bytes, request.proto),
        );
        if !steps.is_empty() {
            let library_version = self.functions.store(&steps, shard, journal, now);
            effects.record_libraries(request.args());
            match self.functions.uncommitted_lsn(journal) {
                Lsn(0) => self.shared.scripts.put_libraries(library_version, steps),
                until => self.after_commit(until, CommitWaiter::Libraries(library_version, steps)),
            }
        }
        // An error also reveals the current libraries, so it waits too.
        self.executor.depends = self.functions.uncommitted_lsn(&self.executor.journal);
        CoreResponse::Reply(bytes)
    }

    pub(crate) fn load_script(&mut self, id: ConnId, text: &[u8]) -> Result<Digest, String> {
        let tenant = self.sessions().tenant_of(id);
        self.scripts.load(&self.shared, self.id, tenant, text)
    }

    pub(crate) fn open_libraries(&mut self) {
        self.functions
            .open(&self.executor.shard, &self.shared.scripts, || {
                new_runtime(&self.shared, self.id)
            });
    }
}

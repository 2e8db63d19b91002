//! Records large requests and replies for `COMMANDLOG`.

use crate::exec::executor::Executor;
use crate::net::clients::Clients;
use base::request::Job;
use netio::{ConnId, Kernel};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use telemetry::large_commands::Measure;
use telemetry::request_trace::TraceSample;
use telemetry::slowlog::SlowlogRef;
use wire::Args;

impl Executor {
    /// Whether either size may have reached its threshold.
    #[inline]
    pub(crate) fn may_be_logged_as_large(&self, args: Args<'_>, reply_bytes: usize) -> bool {
        args.size_bytes() + reply_bytes >= self.slowlog.large.bytes_min()
    }

    #[cold]
    #[inline(never)]
    pub(super) fn note_large_request_or_reply(
        &mut self,
        job: &Job<'_>,
        reply_bytes: usize,
        ended_ns: u64,
    ) {
        let request = (Measure::Request, job.args.size_bytes());
        self.note_large_job(job, &[request, (Measure::Reply, reply_bytes)], ended_ns);
    }

    /// For the request that this shard has just run. Its sample brings back the client's name.
    #[cold]
    pub(crate) fn note_large_job(
        &mut self,
        job: &Job<'_>,
        sizes: &[(Measure, usize)],
        ended_ns: u64,
    ) {
        let earlier = self.noticed.as_ref().and_then(|sample| sample.slow);
        let command = (job.command, job.args);
        let entry = self.slowlog.note_sizes(command, sizes, job.now, earlier);
        if entry.is_some() {
            let sample = self.noticed.get_or_insert_with(|| {
                Box::new(TraceSample {
                    command: job.command,
                    db: job.db,
                    ended_ns,
                    ..TraceSample::default()
                })
            });
            sample.slow = entry;
        }
    }

    /// For a command that several shards or none have run. Pass the result to
    /// [`Executor::name_client_of`].
    #[inline]
    pub(crate) fn note_if_large(
        &mut self,
        command: u16,
        args: Args<'_>,
        reply_bytes: usize,
        now: u64,
    ) -> Option<SlowlogRef> {
        let flags = || COMMANDS_BY_NUMBER[usize::from(command)].flags;
        if !self.may_be_logged_as_large(args, reply_bytes) || flags().has(Flags::SKIP_SLOWLOG) {
            return None;
        }
        let sizes = [
            (Measure::Request, args.size_bytes()),
            (Measure::Reply, reply_bytes),
        ];
        self.slowlog.note_sizes((command, args), &sizes, now, None)
    }

    #[cold]
    pub(crate) fn name_client_of(
        &mut self,
        entry: SlowlogRef,
        kernel: &impl Kernel,
        clients: &Clients,
        id: ConnId,
    ) {
        if let Some(conn) = clients.get(id) {
            let addr = conn.peer_text(kernel, &self.settings);
            let name = conn.names.as_ref().map_or("", |names| &names.name);
            self.slowlog.large.set_client(entry.id, &addr, name);
        }
    }
}

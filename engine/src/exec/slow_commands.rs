//! Metrics and slow log entries of engine commands, which name the client that ran them.

use crate::net::sessions::Sessions;
use crate::txn::multi::Replies;
use base::request::Request;
use netio::{ConnId, Kernel};
use telemetry::redaction;
use telemetry::request_trace::{Times, TraceSample};

impl<K: Kernel> Sessions<'_, K> {
    /// Completes the metrics of a script that finished after its handler had returned.
    pub(crate) fn count_deferred_script(
        &mut self,
        id: ConnId,
        request: &Request,
        replies: &Replies,
    ) {
        let has_failed = replies.bytes().first() == Some(&b'-');
        if has_failed && !replies.error_is_counted {
            self.cx.executor.metrics.count_error(replies.bytes());
        }
        self.count_deferred(id, request, replies.script_ns, has_failed);
    }

    /// Adds the time that a command ran after its handler had returned to its metrics and the slow
    /// log.
    pub(crate) fn count_deferred(
        &mut self,
        id: ConnId,
        request: &Request,
        ns: u64,
        has_failed: bool,
    ) {
        let count = &mut self.cx.executor.metrics.commands[usize::from(request.command)];
        count.ns += ns;
        count.ns_max = count.ns_max.max(ns);
        count.failed += u64::from(has_failed);
        if self.cx.executor.is_slow(ns) {
            self.note_slow(id, request, ns);
        }
    }

    /// Records a slow engine command with its secrets redacted.
    #[cold]
    pub(super) fn note_slow(&mut self, id: ConnId, request: &Request, ns: u64) {
        let arguments = redaction::shown(request.command, request.args());
        let shown = Request::of(
            request.command,
            request.db,
            request.proto,
            arguments.iter().map(|argument| &**argument),
        );
        let conn = self.clients.get(id);
        let addr = conn.map_or_else(String::new, |conn| {
            conn.peer_text(self.cx.kernel, &self.cx.executor.settings)
        });
        let name = conn
            .and_then(|conn| conn.names.as_ref())
            .map_or_else(String::new, |names| names.name.clone());
        let Some(kept) =
            self.cx
                .executor
                .note_slow(request.command, shown.args(), ns, self.cx.now.wall.0)
        else {
            return;
        };
        if let Some(slow) = self.cx.executor.slowlog.newest() {
            slow.client_addr = addr;
            slow.client_name = name;
        }
        let times = Times {
            apply_ns: ns,
            ..Times::default()
        };
        let ended_ns = self.cx.kernel.stamp_ns();
        let sample = TraceSample {
            slow: Some(kept),
            command: request.command,
            db: request.db,
            times,
            ended_ns,
            ..TraceSample::default()
        };
        self.cx.executor.noticed = Some(Box::new(sample));
    }
}

//! What goes into the audit log and the access log: what a client did or tried, and what came of it, which may be known only later.

use crate::auth::Caller;
use crate::auth::audit::{WORDS_MAX, cut, is_told};
use crate::commands::audited;
use crate::mesh::message::ReplyHandle;
use crate::runtime::core::Core;
use crate::txn::locks::Request;
use crate::txn::multi::Outcome;
use netio::{ConnId, Kernel};
use shards::command::{COMMANDS_BY_NUMBER, keys_of};

/// How an entry begins that tells of a transaction.
const EXEC: &str = "EXEC";

/// Something that was begun, until it is known what came of it.
pub(crate) struct PendingEvent {
    /// The place of its answer.
    ticket: ReplyHandle,
    user: Vec<u8>,
    from: String,
    /// The database, if it is for the access log.
    db: Option<u16>,
    what: Vec<String>,
}

impl<K: Kernel> Core<K> {
    /// To be called before a request runs: remembers it if it is one that is told. Whether it is.
    pub(crate) fn begin_audit(&mut self, id: ConnId, request: &Request) -> bool {
        let what = if self.shared.audit.is_on() { self.audited_args(id, request) } else { Vec::new() };
        let of_keys = if self.shared.accesses.is_on() { self.keys_reviewed(request) } else { None };
        let entries = [(!what.is_empty()).then_some((None, what)), of_keys.map(|(db, what)| (Some(db), what))];
        let begun: Vec<PendingEvent> = entries.into_iter().flatten().filter_map(|(db, what)| self.begun(id, db, what)).collect();
        let is_told = !begun.is_empty();
        self.trail.extend(begun);
        is_told
    }

    /// To be called after it ran, with its answer. If there is none yet, somebody else will have it, or nobody.
    pub(crate) fn continue_audit(&mut self, id: ConnId, command: u16, reply: &[u8]) {
        // What is answered later has a place in the order of answers by now; who ends the server is owed nothing.
        let is_last = COMMANDS_BY_NUMBER[usize::from(command)].full_name == "shutdown";
        let sequence_next = self.connection(id).map(|conn| conn.sequence_next());
        let Some(ticket) = self.trail.iter().rev().map(|begun| begun.ticket).find(|ticket| ticket.conn == id) else { return };
        if !reply.is_empty() || is_last || sequence_next == Some(ticket.sequence) {
            self.tell_ended(|begun| begun.ticket == ticket, reply);
        }
    }

    /// A connection is given an answer that it was owed.
    pub(crate) fn finish_audit(&mut self, ticket: ReplyHandle, reply: &[u8]) {
        // A command of several steps reserves a new place in each, and says nothing in the one before.
        let newest = self.connection(ticket.conn).map(|conn| conn.sequence_next().wrapping_sub(1));
        match newest.filter(|newest| reply.is_empty() && *newest != ticket.sequence) {
            Some(sequence) => {
                let its = self.trail.iter_mut().filter(|begun| begun.ticket == ticket);
                its.for_each(|begun| begun.ticket.sequence = sequence);
            }
            None => self.tell_ended(|begun| begun.ticket == ticket, reply),
        }
    }

    /// Tells of those that are over, in the order in which they were begun.
    fn tell_ended(&mut self, is_over: impl Fn(&PendingEvent) -> bool, reply: &[u8]) {
        let over: Vec<PendingEvent> = self.trail.extract_if(.., |begun| is_over(begun)).collect();
        over.into_iter().for_each(|begun| self.end_told(begun, reply));
    }

    /// An `EXEC` has run, or not. Its answer comes in pieces, none of which says that.
    pub(crate) fn finish_exec_audit(&mut self, id: ConnId, outcome: &Outcome) {
        let reply: &[u8] = match outcome {
            Outcome::Refused(why) => why,
            Outcome::Changed => b"-a key that was watched has changed",
            _ => b"+OK",
        };
        self.tell_ended(|begun| begun.ticket.conn == id && begun.what[0] == EXEC, reply);
    }

    /// A connection is closed: nobody hears what came of what it began.
    pub(crate) fn abandon_audit(&mut self, id: ConnId) {
        self.tell_ended(|begun| begun.ticket.conn == id, b"");
    }

    /// Tells what a connection did at once, and what came of it.
    #[cold]
    pub(crate) fn audit_event(&mut self, id: ConnId, what: Vec<String>, reply: &[u8]) {
        if let Some(begun) = self.begun(id, None, what) {
            self.end_told(begun, reply);
        }
    }

    /// The same of a command that a script has run for somebody.
    #[cold]
    pub(crate) fn audit_script_call(&mut self, caller: Option<&Caller>, request: &Request, reply: &[u8]) {
        let user = caller.map_or_else(Vec::new, |caller| caller.user.name.to_vec());
        let from = caller.and_then(|caller| caller.client.split(' ').find_map(|field| field.strip_prefix("addr=")));
        let what = std::iter::once("script".to_owned()).chain(words(request)).collect();
        self.shared.audit.tell(self.now.wall.0, &user, from.unwrap_or_default().to_owned(), None, what, result(reply));
    }

    /// The name of a request with those of its keys that are under review, and their database; `None` if there are none.
    #[cold]
    fn keys_reviewed(&self, request: &Request) -> Option<(u16, Vec<String>)> {
        let (command, args) = (COMMANDS_BY_NUMBER[usize::from(request.command)], request.args());
        let keys = keys_of(command, args).map(|index| args.get(index));
        let keys = keys.filter(|key| self.executor.settings.access_prefixes.cover(key));
        let words: Vec<String> = std::iter::once(command.full_name.to_uppercase()).chain(keys.map(cut)).take(WORDS_MAX).collect();
        (words.len() > 1).then_some((request.db.0, words))
    }

    /// A request in words, if it is told; for `EXEC` the names of what it runs.
    fn audited_args(&mut self, id: ConnId, request: &Request) -> Vec<String> {
        let name = COMMANDS_BY_NUMBER[usize::from(request.command)].full_name;
        // Whoever reads settings again looks at those there are first.
        let only_looks = name == "gateway|config" && request.args().get(2).eq_ignore_ascii_case(b"get");
        if is_told(request.command) && !only_looks {
            return words(request).collect();
        }
        if name != "exec" {
            return Vec::new();
        }
        let queued = self.connection(id).and_then(|conn| conn.multi.as_ref()).map_or(&[][..], |multi| multi.queued());
        let names = queued.iter().filter(|queued| is_told(queued.command)).map(|queued| COMMANDS_BY_NUMBER[usize::from(queued.command)]);
        let names: Vec<String> = names.take(WORDS_MAX).map(|command| command.full_name.replace('|', " ")).collect();
        if names.is_empty() { names } else { std::iter::once(EXEC.to_owned()).chain(names).collect() }
    }

    fn begun(&mut self, id: ConnId, db: Option<u16>, what: Vec<String>) -> Option<PendingEvent> {
        let conn = self.connections.get(id.index as usize).and_then(|slot| slot.as_deref()).filter(|conn| conn.id == id)?;
        let ticket = ReplyHandle { conn: id, sequence: conn.sequence_next() };
        // What this process does to itself is its operator's: a signal made it read its settings again.
        let is_own = conn.is_gateway() && conn.origin().is_none();
        let (user, from) = if is_own { (Vec::new(), "a signal".to_owned()) } else { (conn.user_name().to_vec(), self.peer_text(conn)) };
        Some(PendingEvent { ticket, user, from, db, what })
    }

    fn end_told(&self, PendingEvent { user, from, db, what, .. }: PendingEvent, reply: &[u8]) {
        let log = if db.is_some() { &self.shared.accesses } else { &self.shared.audit };
        log.tell(self.now.wall.0, &user, from, db, what, result(reply));
    }
}

/// A request as the audit log shows it: without secrets, and not all of what is long.
fn words(request: &Request) -> impl Iterator<Item = String> {
    audited(request.command, request.args()).into_iter().take(WORDS_MAX).map(|word| cut(&word)).collect::<Vec<_>>().into_iter()
}

/// What came of it, by its answer. Without one it was refused by nobody.
fn result(reply: &[u8]) -> String {
    match reply {
        // What follows is a rule that makes no sense: a password, perhaps, that lacks its mark.
        [b'-', error @ ..] if error.starts_with(b"ERR Error in ACL") || error.starts_with(b"ERR Unmatched") => {
            "ERR a rule that makes no sense".to_owned()
        }
        [b'-', error @ ..] => String::from_utf8_lossy(error).trim_end().to_owned(),
        [] => "begun".to_owned(),
        b"+QUEUED\r\n" => "queued".to_owned(),
        _ => "ok".to_owned(),
    }
}

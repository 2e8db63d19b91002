//! What stands between the key and the identifier of an `XADD`, and behind the key of an `XTRIM`.

use super::delete::RefPolicy;
use super::{INVALID_ID, Keep, Trim};
use crate::collection::stream::{EntryId, NodeLimits};
use crate::command::{Call, errors};

/// See the head of this file.
pub(super) struct AddOptions {
    /// Nothing is to happen if there is no stream.
    pub(super) must_exist: bool,
    pub(super) trim: Option<Trim>,
    pub(super) policy: Option<RefPolicy>,
    pub(super) id: IdWanted,
    /// Where the identifier is.
    pub(super) end: usize,
}

/// Which identifier an entry is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdWanted {
    /// The next there is now.
    Any,
    /// The next of this millisecond.
    Of(u64),
    Given(EntryId),
}

impl IdWanted {
    /// The identifier behind `last`; `None` if what is wanted is not behind it.
    #[inline]
    pub(super) fn choose(self, last: EntryId, now: u64) -> Option<EntryId> {
        let id = match self {
            IdWanted::Any if now > last.ms => EntryId { ms: now, seq: 0 },
            IdWanted::Any => last.next()?,
            IdWanted::Of(ms) if ms == last.ms => EntryId { ms, seq: last.seq.checked_add(1)? },
            IdWanted::Of(ms) => EntryId { ms, seq: 0 },
            IdWanted::Given(id) => id,
        };
        (id > last).then_some(id)
    }
}

/// A rough trim removes no more full nodes at once, unless it is told to.
const NODES_MAX: usize = 100;
/// Nor more entries than that, or than that where nodes have no limit. As in Redis.
const REMOVED_MAX: usize = 1_000_000;
const REMOVED_MAX_USUAL: usize = 10_000;

impl AddOptions {
    /// Answers the error and gives `None` if something is wrong. `adds` for an `XADD`; else there is a trim.
    #[inline]
    pub(super) fn parse(call: &mut Call<'_, '_>, adds: bool, nodes: NodeLimits) -> Option<AddOptions> {
        if adds && call.args.get(2) == b"*" {
            return Some(AddOptions { must_exist: false, trim: None, policy: None, id: IdWanted::Any, end: 2 });
        }
        AddOptions::parse_all(call, adds, nodes)
    }

    fn parse_all(call: &mut Call<'_, '_>, adds: bool, nodes: NodeLimits) -> Option<AddOptions> {
        let mut options = AddOptions { must_exist: false, trim: None, policy: None, id: IdWanted::Any, end: call.args.len() };
        let mut limit = None;
        let mut index = 2;
        while index < call.args.len() {
            let more = call.args.len() - 1 - index;
            let is_len = call.arg_is(index, "MAXLEN");
            if adds && call.args.get(index) == b"*" {
                options.end = index;
                break;
            } else if more > 0 && (is_len || call.arg_is(index, "MINID")) {
                if options.trim.is_some() {
                    call.reply.error("ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
                    return None;
                }
                let word = if more > 1 { call.args.get(index + 1) } else { b"" };
                let is_rough = word == b"~";
                index += 1 + usize::from(is_rough || word == b"=");
                options.trim = Some(Trim { keep: Keep::parse(call, index, is_len)?, is_rough, most: usize::MAX });
            } else if more > 0 && call.arg_is(index, "LIMIT") {
                index += 1;
                let count = call.integer_at(index)?;
                let Ok(count) = usize::try_from(count) else {
                    call.reply.error("ERR The LIMIT argument must be >= 0.");
                    return None;
                };
                limit = Some(count);
            } else if adds && call.arg_is(index, "NOMKSTREAM") {
                options.must_exist = true;
            } else if options.policy.is_none()
                && let Some(policy) = RefPolicy::parse(call.args.get(index))
            {
                options.policy = Some(policy);
            } else if adds {
                options.id = wanted_at(call, index)?;
                options.end = index;
                break;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        options.limit(call, adds, limit, nodes)
    }

    /// How much a trim may do.
    fn limit(mut self, call: &mut Call<'_, '_>, adds: bool, limit: Option<usize>, nodes: NodeLimits) -> Option<AddOptions> {
        let refusal = match (&mut self.trim, limit) {
            (None, Some(1..)) => "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if !adds => "ERR syntax error, XTRIM must be called with a trimming strategy",
            (None, Some(0)) => "ERR syntax error, LIMIT cannot be used without the special ~ option",
            (Some(Trim { is_rough: false, .. }), Some(_)) => "ERR syntax error, LIMIT cannot be used without the special ~ option",
            (Some(trim), limit) if trim.is_rough => {
                trim.most = match limit {
                    Some(0) => usize::MAX,
                    Some(limit) => limit,
                    None if nodes.entries == 0 => REMOVED_MAX_USUAL,
                    None => nodes.entries.saturating_mul(NODES_MAX).min(REMOVED_MAX),
                };
                return Some(self);
            }
            _ => return Some(self),
        };
        call.reply.error(refusal);
        None
    }
}

/// An identifier, or the beginning of one.
fn wanted_at(call: &mut Call<'_, '_>, index: usize) -> Option<IdWanted> {
    let arg = call.args.get(index);
    let wanted = EntryId::parse(arg, 0).map(IdWanted::Given).or_else(|| EntryId::parse_open(arg).map(IdWanted::Of));
    if wanted.is_none() {
        call.reply.error(INVALID_ID);
    }
    wanted
}

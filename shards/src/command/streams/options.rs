//! Option parsing for `XADD` and `XTRIM`.

use super::delete::RefPolicy;
use super::producers::MessageOption;
use super::{INVALID_ID, Keep, Trim};
use crate::collection::stream::{EntryId, NodeLimits};
use crate::command::{Call, errors};

/// The parsed options of `XADD` or `XTRIM`.
pub(super) struct AddOptions {
    /// `NOMKSTREAM`: do nothing if the stream is missing.
    pub(super) must_exist: bool,
    pub(super) trim: Option<Trim>,
    pub(super) policy: Option<RefPolicy>,
    pub(super) message: Option<MessageOption>,
    pub(super) id: IdSpec,
    /// The argument index of the ID.
    pub(super) end: usize,
}

/// The ID argument of `XADD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdSpec {
    /// `*`: generate the whole ID.
    Any,
    /// `<ms>-*`: generate the sequence number.
    Of(u64),
    Given(EntryId),
}

impl IdSpec {
    /// The ID for the new entry, or `None` if it would not be greater than `last`.
    #[inline]
    pub(super) fn choose(self, last: EntryId, now: u64) -> Option<EntryId> {
        let id = match self {
            IdSpec::Any if now > last.ms => EntryId { ms: now, seq: 0 },
            IdSpec::Any => last.next()?,
            IdSpec::Of(ms) if ms == last.ms => EntryId {
                ms,
                seq: last.seq.checked_add(1)?,
            },
            IdSpec::Of(ms) => EntryId { ms, seq: 0 },
            IdSpec::Given(id) => id,
        };
        (id > last).then_some(id)
    }
}

/// Without `LIMIT`, an approximate trim removes at most this many full nodes.
const NODES_MAX: usize = 100;
/// The cap on that default, in entries. The next constant is the default if nodes have no entry
/// limit. Both match Redis.
const REMOVED_MAX: usize = 1_000_000;
const REMOVED_MAX_DEFAULT: usize = 10_000;

impl AddOptions {
    /// Replies with an error and returns `None` if an option is invalid. `adds` is set for `XADD`;
    /// otherwise a trim option is required.
    #[inline]
    pub(super) fn parse(
        call: &mut Call<'_, '_>,
        adds: bool,
        nodes: NodeLimits,
    ) -> Option<AddOptions> {
        if adds && call.args.get(2) == b"*" {
            return Some(AddOptions {
                must_exist: false,
                trim: None,
                policy: None,
                message: None,
                id: IdSpec::Any,
                end: 2,
            });
        }
        AddOptions::parse_all(call, adds, nodes)
    }

    fn parse_all(call: &mut Call<'_, '_>, adds: bool, nodes: NodeLimits) -> Option<AddOptions> {
        let mut options = AddOptions {
            must_exist: false,
            trim: None,
            policy: None,
            message: None,
            id: IdSpec::Any,
            end: call.args.len(),
        };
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
                    call.reply.error(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not \
                         compatible",
                    );
                    return None;
                }
                let keyword = if more > 1 {
                    call.args.get(index + 1)
                } else {
                    b""
                };
                let is_rough = keyword == b"~";
                index += 1 + usize::from(is_rough || keyword == b"=");
                options.trim = Some(Trim {
                    keep: Keep::parse(call, index, is_len)?,
                    is_rough,
                    most: usize::MAX,
                });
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
            } else if adds && let Some(message) = MessageOption::at(call, index) {
                let checked = match options.message.replace(message) {
                    Some(_) => Err("ERR syntax error, IDMP/IDMPAUTO specified multiple times"),
                    None => message.check(call.args),
                };
                checked.inspect_err(|error| call.reply.error(error)).ok()?;
                index = message.last_index();
            } else if adds {
                options.id = id_spec_at(call, index)?;
                options.end = index;
                break;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        // Redis refuses a whole ID too, but sends one to its replicas.
        if options.message.is_some() && matches!(options.id, IdSpec::Of(_)) {
            call.reply
                .error("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");
            return None;
        }
        options.limit(call, adds, limit, nodes)
    }

    /// Validates `LIMIT` and sets the maximum number of entries that the trim may remove.
    fn limit(
        mut self,
        call: &mut Call<'_, '_>,
        adds: bool,
        limit: Option<usize>,
        nodes: NodeLimits,
    ) -> Option<AddOptions> {
        let error = match (&mut self.trim, limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !adds => "ERR syntax error, XTRIM must be called with a trimming strategy",
            (None, Some(0)) => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            (
                Some(Trim {
                    is_rough: false, ..
                }),
                Some(_),
            ) => "ERR syntax error, LIMIT cannot be used without the special ~ option",
            (Some(trim), limit) if trim.is_rough => {
                trim.most = match limit {
                    Some(0) => usize::MAX,
                    Some(limit) => limit,
                    None if nodes.entries == 0 => REMOVED_MAX_DEFAULT,
                    None => nodes.entries.saturating_mul(NODES_MAX).min(REMOVED_MAX),
                };
                return Some(self);
            }
            _ => return Some(self),
        };
        call.reply.error(error);
        None
    }
}

/// Parses an explicit ID or `<ms>-*`.
fn id_spec_at(call: &mut Call<'_, '_>, index: usize) -> Option<IdSpec> {
    let arg = call.args.get(index);
    let spec = EntryId::parse(arg, 0)
        .map(IdSpec::Given)
        .or_else(|| EntryId::parse_open(arg).map(IdSpec::Of));
    if spec.is_none() {
        call.reply.error(INVALID_ID);
    }
    spec
}

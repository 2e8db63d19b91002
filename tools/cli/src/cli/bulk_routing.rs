//! `--pipe -c`: sends each command to the primary that has its keys.
//!
//! A batch goes to one primary, and the commands that it redirects go on in their order. All
//! commands of a key take the same path, so they keep their order, and the client needs no table of
//! key positions.

use super::fan_out::{combine, is_one_of, is_per_key, needs_all_primaries};
use super::session::{REDIRECTIONS_MAX, Session};
use crate::ToolError;
use crate::link::Link;
use client::Endpoint;
use wire::slot::Slot;
use wire::{Args, Limits, Redirect, Value, parse, put_request};

/// Bounds the replies that wait in the socket buffers; see [`Link::pipeline`].
const PIPELINE_UNITS_MAX: usize = 1000;

/// A command, or a transaction, which a redirect aborts as a whole.
#[derive(Default)]
struct Unit {
    requests: Vec<u8>,
    count: usize,
    /// From the last server that it was sent to.
    replies: Vec<Value>,
    /// The servers that have redirected it.
    refused_by: Vec<Endpoint>,
}

/// A server, and whether `ASKING` must precede the request.
type Destination = (Endpoint, bool);

pub(super) struct Router<'a> {
    session: &'a mut Session,
    /// The first one gets each batch.
    links: Vec<Link>,
    units: Vec<Unit>,
    /// It is held back until its `EXEC`, which may be in a later batch.
    transaction: Option<Unit>,
}

impl<'a> Router<'a> {
    pub(super) fn new(session: &'a mut Session) -> Result<Router<'a>, ToolError> {
        let first = session.links()?[0].endpoint().clone();
        Ok(Router {
            links: vec![session.connect_to(&first)?],
            session,
            units: Vec::new(),
            transaction: None,
        })
    }

    /// Runs requests, and passes their replies to `on_reply` in the same order.
    pub(super) fn send<'r>(
        &mut self,
        requests: impl Iterator<Item = &'r [u8]>,
        on_reply: &mut impl FnMut(Value),
    ) -> Result<(), ToolError> {
        let mut spans = Vec::new();
        for request in requests {
            spans.clear();
            parse(request, &Limits::OPEN, &mut spans);
            let args = Args::new(request, &spans);
            let name = args.get(0);
            let needs_every_link =
                needs_all_primaries(name) || is_one_of(name, &["AUTH", "RESET", "SELECT"]);
            if needs_every_link || is_one_of(name, &["WATCH"]) {
                self.flush(on_reply)?;
                if self.transaction.is_some() || !needs_every_link {
                    return Err(ToolError::Usage(format!(
                        "--pipe -c does not support this {}, because a transaction runs on one \
                         primary",
                        name.escape_ascii()
                    )));
                }
                on_reply(self.call_everywhere(args)?);
                continue;
            }
            let is_open = (self.transaction.is_some() || is_one_of(name, &["MULTI"]))
                && !is_one_of(name, &["EXEC", "DISCARD"]);
            let mut unit = self.transaction.take().unwrap_or_default();
            unit.requests.extend_from_slice(request);
            unit.count += 1;
            if is_open {
                self.transaction = Some(unit);
            } else if unit.count == 1 && is_per_key(name) && spans_slots(args) {
                // Its keys may have several primaries, so nothing else may be under way.
                self.flush(on_reply)?;
                on_reply(self.call_per_key(args)?);
            } else {
                self.units.push(unit);
            }
        }
        self.flush(on_reply)
    }

    /// Fails if the input has ended inside a transaction.
    pub(super) fn finish(self) -> Result<(), ToolError> {
        match self.transaction {
            None => Ok(()),
            Some(unit) => Err(ToolError::Usage(format!(
                "the last {} commands were not sent, because their MULTI has no EXEC",
                unit.count
            ))),
        }
    }

    /// Runs a command that concerns all keys, or that changes the state of every connection.
    fn call_everywhere(&mut self, args: Args<'_>) -> Result<Value, ToolError> {
        let args: Vec<Vec<u8>> = args.iter_from(0).map(<[u8]>::to_vec).collect();
        if needs_all_primaries(&args[0]) {
            return self.session.call(&args);
        }
        let replies = self.links.iter_mut().map(|link| link.call(&args));
        let reply = combine(replies.collect::<Result<_, _>>()?);
        self.session.track_state(&args, &reply);
        Ok(reply)
    }

    fn call_per_key(&mut self, args: Args<'_>) -> Result<Value, ToolError> {
        for key in args.iter_from(1) {
            let mut unit = Unit {
                count: 1,
                ..Unit::default()
            };
            put_request(&mut unit.requests, &[args.get(0), key]);
            self.units.push(unit);
        }
        let mut replies = Vec::new();
        self.flush(&mut |reply| replies.push(reply))?;
        Ok(combine(replies))
    }

    fn flush(&mut self, on_reply: &mut impl FnMut(Value)) -> Result<(), ToolError> {
        let mut units = std::mem::take(&mut self.units);
        let first: Destination = (self.links[0].endpoint().clone(), false);
        let mut pending: Vec<(usize, Destination)> = (0..units.len())
            .map(|index| (index, first.clone()))
            .collect();
        while !pending.is_empty() {
            let endpoint = pending[0].1.0.clone();
            let here: Vec<_> = pending.extract_if(.., |(_, to)| to.0 == endpoint).collect();
            for page in here.chunks(PIPELINE_UNITS_MAX) {
                self.exchange(&endpoint, page, &mut units)?;
            }
            let redirected = here.iter();
            pending.extend(redirected.filter_map(|(index, _)| {
                Some((*index, units[*index].follow_redirect(&endpoint)?))
            }));
            pending.sort_by_key(|(index, _)| *index);
        }
        units
            .into_iter()
            .flat_map(|unit| unit.replies)
            .for_each(on_reply);
        Ok(())
    }

    fn exchange(
        &mut self,
        endpoint: &Endpoint,
        page: &[(usize, Destination)],
        units: &mut [Unit],
    ) -> Result<(), ToolError> {
        let mut requests = Vec::new();
        let mut count = 0;
        for (index, (_, is_asking)) in page {
            if *is_asking {
                put_request(&mut requests, &[b"ASKING"]);
            }
            requests.extend_from_slice(&units[*index].requests);
            count += usize::from(*is_asking) + units[*index].count;
        }
        let mut replies = self.link(endpoint)?.pipeline(&requests, count)?.into_iter();
        for (index, (_, is_asking)) in page {
            let own = replies.by_ref().skip(usize::from(*is_asking));
            units[*index].replies = own.take(units[*index].count).collect();
        }
        Ok(())
    }

    fn link(&mut self, endpoint: &Endpoint) -> Result<&mut Link, ToolError> {
        let known = self
            .links
            .iter()
            .position(|link| link.endpoint() == endpoint);
        match known {
            Some(index) => Ok(&mut self.links[index]),
            None => Ok(self.links.push_mut(self.session.connect_to(endpoint)?)),
        }
    }
}

fn spans_slots(args: Args<'_>) -> bool {
    let mut slots = args.iter_from(1).map(Slot::of);
    let first = slots.next();
    slots.any(|slot| Some(slot) != first)
}

impl Unit {
    /// Where to send it next. `None` if its replies are final, including a redirect that must be
    /// reported as an error.
    fn follow_redirect(&mut self, from: &Endpoint) -> Option<Destination> {
        let mut errors = self.replies.iter().filter_map(|reply| match reply {
            Value::Error(text) => Some(text.as_str()),
            _ => None,
        });
        // A transaction whose last reply is a result has run.
        let has_run = !matches!(self.replies.last(), Some(Value::Error(_)));
        let redirect = errors.find_map(Redirect::parse).filter(|_| !has_run)?;
        let to = from.follow(&redirect);
        self.refused_by.push(from.clone());
        // If the slot has moved to a server that refused this, later commands may have run there.
        let may_be_overtaken = self.refused_by.contains(&to) && !redirect.is_ask;
        (!may_be_overtaken && self.refused_by.len() <= REDIRECTIONS_MAX)
            .then_some((to, redirect.is_ask))
    }
}

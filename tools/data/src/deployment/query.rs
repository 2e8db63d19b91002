//! Pipelined reads of many keys, each from the primary that has it.

use super::{Deployment, Destination, Failure, NodeId, Retry};
use crate::{ToolError, now_ms};
use std::collections::BTreeMap;
use upstream::Answer;
use wire::put_request;

/// Request bytes sent before replies are read. Small enough for the socket buffers, so neither side
/// blocks the other.
const QUERY_BYTES: usize = 32 * 1024;

/// One command for many keys.
struct Query<'a> {
    db: u32,
    command: &'a [&'a [u8]],
    keys: &'a [Vec<u8>],
    /// The arguments after the key.
    options: &'a [&'a [u8]],
    /// The indexes of the keys that must be sent, with the redirects that they got.
    unanswered: Vec<(usize, Option<Destination>)>,
    /// Why the last of them has no reply.
    error: Option<ToolError>,
}

impl<'a> Query<'a> {
    fn new(db: u32, command: &'a [&'a [u8]], keys: &'a [Vec<u8>], options: &'a [&'a [u8]]) -> Self {
        Query {
            db,
            command,
            keys,
            options,
            unanswered: (0..keys.len()).map(|index| (index, None)).collect(),
            error: None,
        }
    }
}

impl Deployment {
    /// Runs the read `command KEY` for each key. `visit` gets the key's index and the reply, once,
    /// in any order.
    pub(crate) fn for_each_reply(
        &mut self,
        db: u32,
        command: &[&[u8]],
        keys: &[Vec<u8>],
        visit: impl FnMut(usize, Answer) -> Result<(), ToolError>,
    ) -> Result<(), ToolError> {
        self.run(Query::new(db, command, keys, &[]), visit)
    }

    fn run(
        &mut self,
        mut query: Query<'_>,
        mut visit: impl FnMut(usize, Answer) -> Result<(), ToolError>,
    ) -> Result<(), ToolError> {
        let mut retry = Retry::default();
        loop {
            let mut by_node: BTreeMap<usize, Vec<(usize, bool)>> = BTreeMap::new();
            for (index, redirect) in std::mem::take(&mut query.unanswered) {
                let to: Destination = redirect.unwrap_or_else(|| self.route(&query.keys[index]));
                let requests = by_node.entry(to.node.0).or_default();
                requests.push((index, to.is_asking));
            }
            for (node, requests) in by_node {
                let mut rest = &requests[..];
                match self.query_node(NodeId(node), &mut query, &mut rest, &mut visit) {
                    Ok(()) => {}
                    Err(Failure::Fatal(error)) => return Err(error),
                    Err(Failure::Transient(error)) => query.error = Some(error),
                }
                let unsent = rest.iter().map(|(index, _)| (*index, None));
                query.unanswered.extend(unsent);
            }
            match query.error.take() {
                Some(error) => self.back_off(&mut retry, error)?,
                None => return Ok(()),
            }
        }
    }

    /// Sends `rest`, the indexes of keys with their `ASKING` flags, and removes those that got a
    /// reply.
    fn query_node(
        &mut self,
        node: NodeId,
        query: &mut Query<'_>,
        rest: &mut &[(usize, bool)],
        visit: &mut impl FnMut(usize, Answer) -> Result<(), ToolError>,
    ) -> Result<(), Failure> {
        self.select(node, query.db)?;
        let mut args = [query.command, &[b""], query.options].concat();
        while !rest.is_empty() {
            let mut bytes = Vec::new();
            let mut count = 0;
            for &(index, is_asking) in *rest {
                let key = &query.keys[index];
                if count > 0 && bytes.len() + key.len() > QUERY_BYTES {
                    break;
                }
                if is_asking {
                    put_request(&mut bytes, &[b"ASKING"]);
                }
                args[query.command.len()] = key;
                put_request(&mut bytes, &args);
                count += 1;
            }
            self.exchange(node, |peer| peer.send(&bytes))
                .map_err(Failure::Transient)?;
            for _ in 0..count {
                let (index, is_asking) = rest[0];
                let answer = self.exchange(node, |peer| {
                    if is_asking {
                        peer.answer()?;
                    }
                    peer.answer()
                });
                let answer = answer.map_err(Failure::Transient)?;
                *rest = &rest[1..];
                if let Answer::Error(text) = &answer
                    && let Some(refusal) = self.refusal(node, text)
                {
                    query.unanswered.push((index, refusal.destination()));
                    query.error = Some(self.refused(node, text));
                    continue;
                }
                // The other replies stay unread, so the connection cannot be used again.
                visit(index, answer).inspect_err(|_| self.disconnect(node))?;
            }
        }
        Ok(())
    }

    /// Like [`Deployment::for_each_reply`], and returns the mapped replies in the order of `keys`.
    pub(crate) fn query<T>(
        &mut self,
        db: u32,
        command: &[&[u8]],
        keys: &[Vec<u8>],
        mut map: impl FnMut(Answer) -> T,
    ) -> Result<Vec<T>, ToolError> {
        let mut results: Vec<Option<T>> = keys.iter().map(|_| None).collect();
        self.for_each_reply(db, command, keys, |index, answer| {
            results[index] = Some(map(answer));
            Ok(())
        })?;
        let results = results.into_iter();
        Ok(results
            .map(|result| result.expect("each key has a reply"))
            .collect())
    }

    /// Runs a read whose second argument is its only key, and fails on an error reply.
    pub(crate) fn read_key(&mut self, db: u32, args: &[&[u8]]) -> Result<Answer, ToolError> {
        let keys = [args[1].to_vec()];
        let mut result = Answer::Null;
        self.run(
            Query::new(db, &args[..1], &keys, &args[2..]),
            |_, answer| {
                result = answer;
                Ok(())
            },
        )?;
        match result {
            Answer::Error(text) => Err(self.refused(self.route(args[1]).node, &text)),
            answer => Ok(answer),
        }
    }

    /// The replies to `PEXPIRETIME`. For Redis before 7.0, they are computed from `PTTL` and this
    /// machine's clock.
    pub(crate) fn expiry_times(
        &mut self,
        db: u32,
        keys: &[Vec<u8>],
    ) -> Result<Vec<Answer>, ToolError> {
        Ok(self.expiry_times_or_estimates(db, keys)?.0)
    }

    /// Like [`Deployment::expiry_times`], and returns whether they were computed from `PTTL`.
    pub(crate) fn expiry_times_or_estimates(
        &mut self,
        db: u32,
        keys: &[Vec<u8>],
    ) -> Result<(Vec<Answer>, bool), ToolError> {
        let times = self.query(db, &[b"PEXPIRETIME"], keys, |reply| reply)?;
        if !matches!(times.first(), Some(Answer::Error(_))) {
            return Ok((times, false));
        }
        let estimates = self.query(db, &[b"PTTL"], keys, |reply| match reply {
            Answer::Integer(ttl_ms @ 0..) => {
                Answer::Integer(ttl_ms.saturating_add_unsigned(now_ms()))
            }
            other => other,
        })?;
        Ok((estimates, true))
    }
}

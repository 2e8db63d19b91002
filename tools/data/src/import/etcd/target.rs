//! The server that receives an import from etcd, through `KV.IMPORT` and `KV.INGEST`.

use super::Failure;
use crate::ToolError;
use client::TlsConfig;
use gateway::etcd_messages::KeyValue;
use std::collections::BTreeSet;
use upstream::{Address, Answer, Password, Peer, UpstreamError};
use wire::{Code, Redirect, ServerError, put_request};

/// The limits of one request, which are within those of a transaction.
const REQUEST_CHANGES_MAX: usize = 10_000;
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Loading uses smaller requests, to leave the core to other clients in between.
const LOAD_CHANGES: usize = 500;
const LOAD_BYTES: usize = 1 << 20;
const PIPELINE_MAX: usize = 256;
const REDIRECTS_MAX: usize = 8;

const TRANSIENT_ERRORS: &[Code] = &[
    Code::Busy,
    Code::ClusterDown,
    Code::Loading,
    Code::MasterDown,
    Code::Moved,
    Code::ReadOnly,
    Code::TryAgain,
];

pub(super) struct TargetAddress {
    /// `--to`, and the nodes to which it has redirected.
    pub(super) addresses: Vec<Address>,
    pub(super) tls: Option<TlsConfig>,
    pub(super) password: Option<Password>,
    pub(super) namespace: Option<String>,
}

/// What a revision does to one key.
pub(super) enum Change<'a> {
    Put(&'a KeyValue),
    Delete(&'a [u8]),
}

impl Change<'_> {
    fn key(&self) -> &[u8] {
        match self {
            Change::Put(entry) => &entry.key,
            Change::Delete(key) => key,
        }
    }

    fn bytes(&self) -> usize {
        // A leased key is written twice.
        2 * self.key().len()
            + if let Change::Put(entry) = self {
                entry.value.len()
            } else {
                0
            }
    }
}

pub(super) struct Target {
    peer: Peer,
    /// Requests whose replies have not been read.
    pending: usize,
}

impl Target {
    /// Begins or continues an import on the leader. Also returns the source's revision that the
    /// target has, if it has a whole one.
    pub(super) fn begin(
        address: &mut TargetAddress,
        source: &str,
        discards: bool,
    ) -> Result<(Target, Option<i64>), Failure> {
        let mut target = Target::find_leader(address)?;
        let begin: [&[u8]; 3] = [b"KV.IMPORT", b"BEGIN", source.as_bytes()];
        if discards {
            // There may be nothing to discard.
            target.peer.call(&[b"KV.IMPORT", b"ABORT"]).map_err(lost)?;
        }
        let Answer::Array(reply) = target.call(&begin)? else {
            return Err(target.unexpected());
        };
        match reply[..] {
            [Answer::Integer(revision), Answer::Integer(1)] => Ok((target, Some(revision))),
            _ if target.leases()?.is_empty() && target.page(b"\0")?.0.is_empty() => {
                Ok((target, None))
            }
            // An interrupted copy may have keys that the source has deleted since.
            _ => {
                target.control("ABORT")?;
                target.call(&begin).map(|_| (target, None))
            }
        }
    }

    /// `LEASE.RENEW` of no lease changes nothing, and only the leader of the versioned keys answers
    /// it.
    fn find_leader(address: &mut TargetAddress) -> Result<Target, Failure> {
        let mut candidates = address.addresses.clone();
        let mut failure = None;
        for _ in 0..address.addresses.len() + REDIRECTS_MAX {
            let Some(node) = candidates.pop() else { break };
            let probe = || {
                let mut peer = Peer::open(
                    "target",
                    &node,
                    address.password.as_ref(),
                    address.tls.as_ref(),
                )?;
                if let Some(name) = &address.namespace {
                    select_namespace(&mut peer, name)?;
                }
                let leader = match peer.call(&[b"LEASE.RENEW", b"0"])? {
                    Answer::Error(text) if Code::of(&text) == Code::ReadOnly => {
                        leader_in(&peer.info("replication")?)
                    }
                    Answer::Error(text) => {
                        Redirect::parse_moved(&text).map(|redirect| redirect.address())
                    }
                    _ => None,
                };
                Ok((peer, leader))
            };
            match probe().map_err(lost) {
                Ok((peer, None)) => return Ok(Target { peer, pending: 0 }),
                Ok((_, Some(leader))) => {
                    let leader = Address {
                        user: node.user,
                        ..Address::parse("the leader's address", &leader).map_err(lost)?
                    };
                    address.addresses.retain(|known| *known != leader);
                    address.addresses.push(leader.clone());
                    candidates.push(leader);
                }
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| Failure::Transient("the target has no leader".to_owned())))
    }

    pub(super) fn control(&mut self, step: &str) -> Result<(), Failure> {
        self.call(&[b"KV.IMPORT", step.as_bytes()]).map(drop)
    }

    /// Writes keys without history. The import is incomplete until the step `LOADED`.
    pub(super) fn load(
        &mut self,
        revision: i64,
        mut changes: &[Change<'_>],
    ) -> Result<(), Failure> {
        loop {
            let mut bytes = 0;
            let fits = |change: &&Change<'_>| {
                bytes += change.bytes();
                bytes <= LOAD_BYTES
            };
            let count = changes
                .iter()
                .take(LOAD_CHANGES)
                .take_while(fits)
                .count()
                .max(1)
                .min(changes.len());
            self.ingest("LOAD", revision, &changes[..count])?;
            changes = &changes[count..];
            if changes.is_empty() {
                return Ok(());
            }
        }
    }

    /// Writes one revision. If it cannot be one ordinary transaction, it is loaded, and the history
    /// before it is lost.
    pub(super) fn apply(
        &mut self,
        revision: i64,
        previous: i64,
        changes: &[Change<'_>],
    ) -> Result<(), Failure> {
        let is_small = changes.len() <= REQUEST_CHANGES_MAX
            && changes.iter().map(Change::bytes).sum::<usize>() <= REQUEST_BYTES_MAX;
        if is_small
            && revision == previous + 1
            && changes
                .iter()
                .map(Change::key)
                .collect::<BTreeSet<_>>()
                .len()
                == changes.len()
        {
            return self.ingest("APPLY", revision, changes);
        }
        // Unlike APPLY, LOAD would run after a failed request, and LOADED after a failed LOAD.
        self.flush()?;
        self.load(revision, changes)?;
        self.control("LOADED")
    }

    /// A TTL of zero removes a lease that has no keys.
    pub(super) fn set_leases(
        &mut self,
        mut leases: impl Iterator<Item = (i64, i64)>,
    ) -> Result<(), Failure> {
        leases.try_for_each(|(id, ttl_ms)| {
            self.send(&[
                b"KV.INGEST",
                b"LEASE",
                id.to_string().as_bytes(),
                ttl_ms.to_string().as_bytes(),
            ])
        })
    }

    pub(super) fn leases(&mut self) -> Result<BTreeSet<i64>, Failure> {
        let mut all = BTreeSet::new();
        let mut after = 0;
        while let Answer::Array(reply) =
            self.call(&[b"LEASE.LIST", b"AFTER", after.to_string().as_bytes()])?
        {
            let [_, Answer::Integer(more), Answer::Array(ids)] = &reply[..] else {
                break;
            };
            for id in ids {
                after = if let Answer::Integer(id) = id {
                    *id
                } else {
                    return Err(self.unexpected());
                };
                all.insert(after);
            }
            if *more == 0 {
                return Ok(all);
            }
        }
        Err(self.unexpected())
    }

    /// Some keys from `start` on, and the start of the next page.
    pub(super) fn page(
        &mut self,
        start: &[u8],
    ) -> Result<(Vec<KeyValue>, Option<Vec<u8>>), Failure> {
        let Answer::Array(mut reply) = self.call(&[b"KV.RANGE", start, b"TO", b"\0"])? else {
            return Err(self.unexpected());
        };
        let (cursor, Some(Answer::Array(entries))) = (reply.pop(), reply.pop()) else {
            return Err(self.unexpected());
        };
        let entries = entries
            .into_iter()
            .map(entry_of)
            .collect::<Option<_>>()
            .ok_or_else(|| self.unexpected())?;
        Ok((
            entries,
            if let Some(Answer::Bulk(cursor)) = cursor {
                Some(cursor)
            } else {
                None
            },
        ))
    }

    /// Waits for the replies to all requests so far.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        (0..std::mem::take(&mut self.pending)).try_for_each(|_| self.reply().map(drop))
    }

    fn ingest(&mut self, kind: &str, revision: i64, changes: &[Change<'_>]) -> Result<(), Failure> {
        let numbers = |change: &Change<'_>| match change {
            Change::Put(entry) => [
                entry.create_revision,
                entry.mod_revision,
                entry.version,
                entry.lease,
            ]
            .map(|number| number.to_string()),
            Change::Delete(_) => Default::default(),
        };
        let revision = revision.to_string();
        let numbers = changes.iter().map(numbers).collect::<Vec<_>>();
        let mut words: Vec<&[u8]> = vec![b"KV.INGEST", kind.as_bytes(), revision.as_bytes()];
        for (change, numbers) in changes.iter().zip(&numbers) {
            match change {
                Change::Put(entry) => words.extend(
                    [&b"PUT"[..], &entry.key, &entry.value]
                        .into_iter()
                        .chain(numbers.iter().map(String::as_bytes)),
                ),
                Change::Delete(key) => words.extend([b"DEL", *key]),
            }
        }
        self.send(&words)
    }

    fn send(&mut self, words: &[&[u8]]) -> Result<(), Failure> {
        if self.pending == PIPELINE_MAX {
            self.flush()?;
        }
        let mut request = Vec::new();
        put_request(&mut request, words);
        self.pending += 1;
        self.peer.send(&request).map_err(lost)
    }

    /// Runs a command once all earlier ones have succeeded.
    fn call(&mut self, words: &[&[u8]]) -> Result<Answer, Failure> {
        self.flush()?;
        self.send(words)?;
        self.pending = 0;
        self.reply()
    }

    fn reply(&mut self) -> Result<Answer, Failure> {
        let text = match self.peer.answer().map_err(lost)? {
            Answer::Error(text) => text,
            answer => return Ok(answer),
        };
        let error = self.peer.refused(&text);
        Err(match Code::of(&text) {
            Code::Diverged => Failure::Outdated(error.text),
            code if TRANSIENT_ERRORS.contains(&code) => Failure::Transient(error.text),
            _ => Failure::Fatal(error.into()),
        })
    }

    fn unexpected(&self) -> Failure {
        Failure::Fatal(ToolError::from(self.peer.nonsense()))
    }
}

fn select_namespace(peer: &mut Peer, name: &str) -> Result<(), UpstreamError> {
    let Answer::Error(text) = peer.call(&[b"SELECT", name.as_bytes()])? else {
        return Ok(());
    };
    Err(match ServerError::parse(&text) {
        ServerError::NotInteger => UpstreamError::new(format!(
            "the target has no namespace {name}; create it first"
        )),
        _ => peer.refused(&text),
    })
}

fn lost(error: UpstreamError) -> Failure {
    if error.usage {
        Failure::Fatal(error.into())
    } else {
        Failure::Transient(error.text)
    }
}

/// The leader's address in a follower's `INFO replication`.
fn leader_in(info: &str) -> Option<String> {
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
    Some(
        Address {
            host: field("master_host:")?.to_owned(),
            port: field("master_port:")?.parse().ok()?,
            user: None,
        }
        .to_string(),
    )
}

fn entry_of(answer: Answer) -> Option<KeyValue> {
    use Answer::{Array, Bulk, Integer};
    let Array(fields) = answer else { return None };
    let Ok(
        [
            Bulk(key),
            Bulk(value),
            Integer(create_revision),
            Integer(mod_revision),
            Integer(version),
            Integer(lease),
        ],
    ) = <[Answer; 6]>::try_from(fields)
    else {
        return None;
    };
    Some(KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision,
        mod_revision,
        version,
        lease,
    })
}

//! The configured nodes, and the order in which a client tries them. docs/sdks.md describes the
//! rule, which all SDKs share.

use std::cmp::Reverse;
use std::collections::VecDeque;

use redis::{ConnectionAddr, IntoConnectionInfo, RedisConnectionInfo};

use crate::{Error, Result};

/// A host and a port.
pub(crate) type Address = (String, u16);

pub(crate) struct Node {
    pub(crate) address: Address,
    pub(crate) tls: bool,
    /// The credentials and the namespace.
    pub(crate) login: RedisConnectionInfo,
    priority: i32,
}

impl Node {
    /// Errors do not repeat the URL, which may hold a password.
    pub(crate) fn parse(url: &str) -> Result<Node> {
        let malformed = || {
            Error::new(
                "INVALID",
                "expected a URL like redis[s]://[user:password@]host:port[/namespace][?priority=N]",
            )
        };
        let url = url.trim();
        let (tls, rest) = match url.split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) => (true, rest),
            _ => return Err(malformed()),
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, "priority=0"));
        let priority = query.strip_prefix("priority=").ok_or_else(malformed)?;
        let digits = priority.trim_prefix('-');
        let valid = digits.len() <= 9 && digits.bytes().all(|byte| byte.is_ascii_digit());
        let Some(priority) = priority.parse().ok().filter(|_| valid) else {
            return Err(Error::new(
                "INVALID",
                format!("node priority {priority:?} is not an integer of up to 9 digits"),
            ));
        };
        let info = format!("redis://{rest}")
            .into_connection_info()
            .map_err(|_| malformed())?;
        let ConnectionAddr::Tcp(host, port) = info.addr() else {
            return Err(malformed());
        };
        Ok(Node {
            address: (host.clone(), *port),
            tls,
            login: info.redis_settings().clone(),
            priority,
        })
    }
}

pub(crate) struct NodeOrder {
    priorities: Vec<i32>,
    untried: VecDeque<usize>,
    /// The index of the node to use.
    pub(crate) current: usize,
    /// Counts the changes of node, so that concurrent failures on one node cause only one.
    pub(crate) generation: u64,
}

impl NodeOrder {
    pub(crate) fn new(nodes: &[Node]) -> NodeOrder {
        let priorities: Vec<i32> = nodes.iter().map(|node| node.priority).collect();
        let current = (0..nodes.len())
            .min_by_key(|index| Reverse(priorities[*index]))
            .expect("there is at least one node");
        NodeOrder {
            priorities,
            untried: VecDeque::new(),
            current,
            generation: 0,
        }
    }

    pub(crate) fn succeeded(&mut self, generation: u64) {
        if generation == self.generation {
            self.untried.clear();
        }
    }

    /// Returns whether this failure started a new generation.
    pub(crate) fn failed(&mut self, generation: u64) -> bool {
        if generation != self.generation {
            return false;
        }
        if self.untried.is_empty() {
            self.untried
                .extend((self.current + 1..self.priorities.len()).chain(0..self.current));
            self.untried
                .make_contiguous()
                .sort_by_key(|index| Reverse(self.priorities[*index]));
            self.untried.push_back(self.current);
        }
        self.current = self.untried.pop_front().expect("the list was just filled");
        self.generation += 1;
        true
    }
}

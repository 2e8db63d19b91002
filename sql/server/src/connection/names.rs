//! A connection's prepared statements or portals, by name.

use sql_types::{Error, Result, sqlstate};
use std::collections::BTreeMap;

/// What is named, for errors and limits.
pub(super) struct Kind {
    pub(super) noun: &'static str,
    pub(super) duplicate_code: &'static str,
    pub(super) count_max: usize,
}

pub(super) struct Names<T> {
    kind: &'static Kind,
    /// Most statements use the empty name, which therefore costs no search or allocation.
    unnamed: Option<T>,
    named: BTreeMap<String, T>,
}

impl<T> Names<T> {
    pub(super) fn new(kind: &'static Kind) -> Names<T> {
        Names {
            kind,
            unnamed: None,
            named: BTreeMap::new(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&T> {
        match name {
            "" => self.unnamed.as_ref(),
            _ => self.named.get(name),
        }
    }

    /// Checks that `name` can be added. The unnamed entry is dropped to make room.
    pub(super) fn reserve(&mut self, name: &str) -> Result<()> {
        let Kind {
            noun,
            duplicate_code,
            count_max,
        } = *self.kind;
        if name.is_empty() {
            self.unnamed = None;
        } else if self.named.contains_key(name) {
            let message = format!("{noun} \"{name}\" already exists");
            return Err(Error::new(duplicate_code, message));
        } else if self.named.len() >= count_max {
            let message = format!("a session has at most {count_max} {noun}s");
            return Err(Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
        Ok(())
    }

    pub(super) fn insert(&mut self, name: &str, value: T) {
        match name {
            "" => self.unnamed = Some(value),
            _ => drop(self.named.insert(name.to_owned(), value)),
        }
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<T> {
        match name {
            "" => self.unnamed.take(),
            _ => self.named.remove(name),
        }
    }

    pub(super) fn clear(&mut self) {
        self.unnamed = None;
        if !self.named.is_empty() {
            self.named.clear();
        }
    }
}

//! The filters of `CLIENT LIST` and `CLIENT KILL`.
//!
//! The cores apply the cheap ones. The others are tested on the lines that the cores return.

use crate::mesh::scatter_gather::{ClientFilter, ClientKind};
use auth::Users;
use shards::command::errors;
use shards::number;
use wire::Args;

/// The letters that `flags` may hold in Redis or Valkey.
const FLAGS: &str = "OSMPxbtRBdcuAUreTIiEN";

/// The clients that meet all conditions.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) filter: ClientFilter,
    /// Each with the result that it must have.
    conditions: Vec<(Condition, bool)>,
}

enum Condition {
    /// The field with this name has one of these values.
    Among(&'static str, Vec<String>),
    /// It has all of these letters.
    Letters(&'static str, String),
    Ip(String),
    IdleS(u64),
    Kind(ClientKind),
}

impl Selection {
    /// Parses the arguments from the third on. `own_id` is left out if `skips_own`, or by `SKIPME`.
    pub(super) fn parse(
        args: Args<'_>,
        users: &Users,
        own_id: u64,
        skips_own: bool,
    ) -> Result<Selection, String> {
        let mut selection = Selection::default();
        selection.filter.skip = skips_own.then_some(own_id);
        let mut rest = args.iter_from(2).peekable();
        while let Some(option) = rest.next() {
            let option = option.to_ascii_lowercase();
            let value = rest.next().ok_or(errors::SYNTAX)?;
            let (name, is_wanted) = match option.strip_prefix(b"not-") {
                Some(name) => (name, false),
                None => (&option[..], true),
            };
            if name == b"id" {
                let is_number = |next: &&[u8]| number::parse_i64(next).is_some();
                let further = std::iter::from_fn(|| rest.next_if(is_number));
                let ids = [value].into_iter().chain(further).map(number::parse_u64);
                let ids: Option<Vec<u64>> = ids.map(|id| id.filter(|id| *id > 0)).collect();
                selection.add_ids(ids.ok_or(bad_id(args))?, is_wanted);
            } else if name == b"user" && users.get(value).is_none() {
                return Err(format!("ERR No such user '{}'", text_of(value)));
            } else if name == b"skipme" && is_wanted {
                selection.filter.skip = match value.to_ascii_lowercase().as_slice() {
                    b"yes" => Some(own_id),
                    b"no" => None,
                    _ => return Err(errors::SYNTAX.to_owned()),
                };
            } else {
                selection.add(name, value, is_wanted)?;
            }
        }
        Ok(selection)
    }

    fn add_ids(&mut self, ids: Vec<u64>, is_wanted: bool) {
        if is_wanted {
            return self.filter.ids.extend(ids);
        }
        let ids = ids.iter().map(u64::to_string).collect();
        self.conditions.push((Condition::Among("id", ids), false));
    }

    fn add(&mut self, name: &[u8], value: &[u8], is_wanted: bool) -> Result<(), String> {
        let text = text_of(value);
        let filter = &mut self.filter;
        match (name, is_wanted) {
            (b"addr", true) => filter.addr = Some(text),
            (b"laddr", true) => filter.laddr = Some(text),
            (b"user", true) => filter.user = Some(value.to_vec()),
            (b"type", true) => filter.kind = Some(kind_of(value)?),
            (b"maxage", true) => filter.age_s_min = Some(seconds("maxage", value)?),
            (b"idle", true) => {
                let condition = Condition::IdleS(seconds("idle", value)?);
                self.conditions.push((condition, true));
            }
            _ => self
                .conditions
                .push((Condition::parse(name, value)?, is_wanted)),
        }
        Ok(())
    }

    /// Whether the cores alone can tell which clients are selected.
    pub(super) fn is_only_filter(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether the client with this line of `CLIENT LIST` meets the other conditions too.
    pub(super) fn admits(&self, line: &str) -> bool {
        let mut conditions = self.conditions.iter();
        conditions.all(|(condition, is_wanted)| condition.holds(line) == *is_wanted)
    }
}

impl Condition {
    fn parse(name: &[u8], value: &[u8]) -> Result<Condition, String> {
        let text = text_of(value);
        let equals = |field| Condition::Among(field, vec![text.clone()]);
        let letters = |field, known: &str| match text.chars().all(|letter| known.contains(letter)) {
            true => Ok(Condition::Letters(field, text.clone())),
            false => Err(format!(
                "ERR Unknown {field} found in the provided filter: {text}"
            )),
        };
        Ok(match name {
            b"addr" => equals("addr"),
            b"laddr" => equals("laddr"),
            b"user" => equals("user"),
            b"name" => equals("name"),
            b"lib-name" => equals("lib-name"),
            b"lib-ver" => equals("lib-ver"),
            b"db" if number::parse_u64(value).is_some() => equals("db"),
            b"db" => return Err("ERR DB is not an integer or out of range".to_owned()),
            b"flags" => letters("flags", FLAGS)?,
            b"capa" => letters("capa", "r")?,
            b"ip" => Condition::Ip(text),
            b"type" => Condition::Kind(kind_of(value)?),
            _ => return Err(errors::SYNTAX.to_owned()),
        })
    }

    fn holds(&self, line: &str) -> bool {
        let field = |name: &str| {
            let mut pairs = line.split_ascii_whitespace();
            let value = pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
            value.unwrap_or_default()
        };
        match self {
            Condition::Among(name, values) => values.iter().any(|value| value == field(name)),
            Condition::Letters(name, letters) => {
                letters.chars().all(|letter| field(name).contains(letter))
            }
            Condition::Ip(ip) => field("addr")
                .rsplit_once(':')
                .is_some_and(|(host, _)| host.trim_matches(['[', ']']) == ip),
            Condition::IdleS(least) => field("idle").parse().is_ok_and(|idle: u64| idle >= *least),
            Condition::Kind(kind) => {
                let marked = [
                    ('M', ClientKind::Master),
                    ('S', ClientKind::Replica),
                    ('P', ClientKind::Pubsub),
                ];
                let mut marked = marked.into_iter();
                let found = marked.find(|(letter, _)| field("flags").contains(*letter));
                found.map_or(ClientKind::Normal, |(_, kind)| kind) == *kind
            }
        }
    }
}

fn text_of(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

/// Redis words this error differently for the two commands.
fn bad_id(args: Args<'_>) -> &'static str {
    match args.get(1).eq_ignore_ascii_case(b"kill") {
        true => "ERR client-id should be greater than 0",
        false => "ERR Invalid client ID",
    }
}

fn kind_of(name: &[u8]) -> Result<ClientKind, String> {
    ClientKind::named(name).ok_or_else(|| format!("ERR Unknown client type '{}'", text_of(name)))
}

fn seconds(option: &str, value: &[u8]) -> Result<u64, String> {
    match number::parse_i64(value) {
        Some(seconds @ 1..) => Ok(seconds as u64),
        Some(_) => Err(format!("ERR {option} should be greater than 0")),
        None => Err(format!("ERR {option} is not an integer or out of range")),
    }
}

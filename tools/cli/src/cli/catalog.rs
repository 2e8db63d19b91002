//! Command metadata reported by the server: names for completion, arguments for hints and text for
//! `help`.

use super::argument::{Argument, synopsis};
use crate::reply::{field, harmless, number, pairs, parts, text};
use std::collections::BTreeMap;
use wire::Value;

/// Commands by lowercase name. Subcommands have the form `config set`.
#[derive(Default)]
pub(super) struct Catalog {
    commands: BTreeMap<String, Entry>,
}

/// One command.
#[derive(Default)]
pub(super) struct Entry {
    summary: String,
    complexity: String,
    since: String,
    pub(super) arguments: Vec<Argument>,
    keys: KeyPositions,
}

/// Key positions in a request, with the command name at 0. A negative `last` counts from the end.
#[derive(Clone, Copy, Default)]
struct KeyPositions {
    first: i64,
    last: i64,
    step: i64,
}

impl Catalog {
    /// Builds the catalog from the replies to `COMMAND DOCS` and `COMMAND`.
    pub(super) fn read(docs: &Value, table: &Value) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.read_docs(docs);
        catalog.read_table(table);
        catalog
    }

    fn read_docs(&mut self, docs: &Value) {
        for (name, spec) in pairs(docs) {
            let get = |name: &str| {
                field(spec, name)
                    .and_then(text)
                    .map(|text| harmless(&text))
                    .unwrap_or_default()
            };
            let entry = self
                .commands
                .entry(name.replace('|', " ").to_lowercase())
                .or_default();
            entry.summary = get("summary");
            entry.complexity = get("complexity");
            entry.since = get("since");
            entry.arguments = Argument::read_all(spec);
            if let Some(subcommands) = field(spec, "subcommands") {
                self.read_docs(subcommands);
            }
        }
    }

    fn read_table(&mut self, table: &Value) {
        for spec in parts(table) {
            let spec = parts(spec);
            let (Some(name), [_, _, _, first, last, step, rest @ ..]) =
                (spec.first().and_then(text), spec)
            else {
                continue;
            };
            let entry = self
                .commands
                .entry(name.replace('|', " ").to_lowercase())
                .or_default();
            let [first, last, step] =
                [first, last, step].map(|position| number(position).unwrap_or(0));
            entry.keys = KeyPositions { first, last, step };
            if let Some(subcommands) = rest.get(3) {
                self.read_table(subcommands);
            }
        }
    }

    /// Returns the command that `words` start with, and the number of words in its name.
    pub(super) fn find(&self, words: &[String]) -> Option<(&Entry, usize)> {
        let name = |count: usize| {
            words
                .get(..count)
                .map(|words| words.join(" ").to_lowercase())
        };
        [2, 1]
            .into_iter()
            .find_map(|count| Some((self.commands.get(&name(count)?)?, count)))
    }

    /// The command or subcommand names that can follow `before` and start with `typed`.
    pub(super) fn names(&self, before: &[String], typed: &str) -> Vec<&str> {
        let prefix = before
            .iter()
            .map(|word| word.to_lowercase() + " ")
            .collect::<String>();
        let typed = typed.to_lowercase();
        let rest = |name: &'_ String| {
            name.strip_prefix(&prefix)
                .is_some_and(|rest| !rest.contains(' ') && rest.starts_with(&typed))
        };
        self.commands
            .keys()
            .filter(|name| rest(name))
            .map(|name| &name[prefix.len()..])
            .collect()
    }

    /// The output of `help` for a command.
    pub(super) fn help(&self, words: &[String]) -> Option<String> {
        let (entry, count) = self
            .find(words)
            .filter(|(_, count)| *count == words.len())?;
        let name = words[..count].join(" ").to_uppercase();
        let mut text = format!(
            "{} {}\n  {}\n",
            name,
            synopsis(&entry.arguments),
            entry.summary
        );
        for (label, value) in [("complexity", &entry.complexity), ("since", &entry.since)] {
            if !value.is_empty() {
                text += &format!("  {label}: {value}\n");
            }
        }
        let subcommands = self.names(words, "");
        if !subcommands.is_empty() {
            text += &format!("  subcommands: {}\n", subcommands.join(", ").to_uppercase());
        }
        Some(text)
    }
}

impl Entry {
    /// Whether the argument at `index` of a request is a key.
    pub(super) fn is_key_at(&self, index: usize) -> bool {
        let KeyPositions { first, last, step } = self.keys;
        let index = index as i64;
        first > 0
            && index >= first
            && (last < 0 || index <= last)
            && (index - first) % step.max(1) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog() -> Catalog {
        let read = |text: &str| {
            Value::take(text.replace(' ', "\r\n").as_bytes())
                .unwrap()
                .unwrap()
                .0
        };
        let docs = read(
            "*4 +get *4 +summary +Reads. +since +1.0.0 \
             +config *4 +summary +Settings. +subcommands *2 +config|set *2 +summary +Changes. ",
        );
        let table = read("*2 *6 +get :2 *0 :1 :1 :1 *6 +mset :-3 *0 :1 :-1 :2 ");
        Catalog::read(&docs, &table)
    }

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn names_are_completed_word_by_word() {
        let catalog = catalog();
        assert_eq!(catalog.names(&[], "G"), ["get"]);
        assert_eq!(catalog.names(&[], ""), ["config", "get", "mset"]);
        assert_eq!(catalog.names(&words("CONFIG"), "s"), ["set"]);
        assert_eq!(catalog.names(&words("GET"), ""), Vec::<&str>::new());
    }

    #[test]
    fn identifies_keys_by_position() {
        let catalog = catalog();
        let keys = |name: &str| {
            (0..6)
                .filter(|index| catalog.find(&words(name)).unwrap().0.is_key_at(*index))
                .collect::<Vec<_>>()
        };
        assert_eq!(keys("get"), [1]);
        assert_eq!(keys("MSET a 1"), [1, 3, 5]);
        assert_eq!(keys("config"), Vec::<usize>::new());
    }

    #[test]
    fn help_shows_server_docs() {
        let catalog = catalog();
        assert_eq!(
            catalog.help(&words("get")).unwrap(),
            "GET \n  Reads.\n  since: 1.0.0\n"
        );
        assert!(
            catalog
                .help(&words("config"))
                .unwrap()
                .ends_with("  subcommands: SET\n")
        );
        assert!(catalog.help(&words("config set")).is_some());
        assert_eq!(catalog.help(&words("nonsense")), None);
    }
}

//! Limits on the engine's import cycles and on nonstandard wording. Lower a limit when its figure
//! falls; never raise one.

use super::edges::paths;
use super::{File, Finding};
use std::collections::{BTreeMap, BTreeSet};

/// A figure over the whole tree.
struct Budget {
    what: &'static str,
    measure: fn(&[File]) -> usize,
    max: usize,
}

const BUDGETS: [Budget; 2] = [
    Budget {
        what: "subsystems in the largest import cycle of engine/src",
        measure: largest_cycle,
        max: 8,
    },
    Budget {
        what: "comment lines and test names with a word from `NONSTANDARD_WORDS`",
        measure: nonstandard_lines,
        max: 100,
    },
];

/// Words that have been used in place of a standard term.
const NONSTANDARD_WORDS: &str = "anybody cacher cachers everybody journey keeper ladder mended \
    nobody onlooker onlookers outlook parcel parcels patience planted retold said say says \
    somebody stroll tell tells told trouble troubles turnstile whoever whom wish wishes";

pub(super) fn check(files: &[File]) -> Vec<Finding> {
    let exceeded = |Budget { what, measure, max }: &Budget| {
        let figure = measure(files);
        let what = format!("{figure} {what}; the limit is {max}");
        (figure > *max).then(|| Finding {
            path: "ci/xtask/src/tidy/budgets.rs".into(),
            line: 1,
            rule: "budget",
            what,
        })
    };
    BUDGETS.iter().filter_map(exceeded).collect()
}

/// The engine library's files without tests, as subsystem and code.
fn subsystems(files: &[File]) -> impl Iterator<Item = (&str, &str)> {
    files.iter().filter_map(|file| {
        let module = file
            .path
            .strip_circumfix("engine/src/", ".rs")
            .filter(|module| !module.ends_with("tests"))?;
        let subsystem = module
            .split('/')
            .next()
            .filter(|subsystem| *subsystem != "bin")?;
        Some((
            subsystem,
            file.code.split("#[cfg(test)]\nmod tests {").next()?,
        ))
    })
}

fn largest_cycle(files: &[File]) -> usize {
    let mut imports: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (subsystem, code) in subsystems(files) {
        imports
            .entry(subsystem)
            .or_default()
            .extend(paths(code, "crate").into_iter().map(|path| path.first));
    }
    let reachable = |start: &str| {
        let mut seen = BTreeSet::new();
        let mut queue = vec![start];
        while let Some(next) = queue.pop() {
            queue.extend(
                imports
                    .get(next)
                    .into_iter()
                    .flatten()
                    .filter(|import| seen.insert((*import).clone()))
                    .map(String::as_str),
            );
        }
        seen
    };
    let reach: BTreeMap<&str, BTreeSet<String>> = imports
        .keys()
        .map(|subsystem| (*subsystem, reachable(subsystem)))
        .collect();
    let cycle = |(subsystem, reached): (&&str, &BTreeSet<String>)| {
        reached
            .iter()
            .filter(|other| {
                reach
                    .get(other.as_str())
                    .is_some_and(|back| back.contains(*subsystem))
            })
            .count()
    };
    reach.iter().map(cycle).max().unwrap_or(0)
}

fn nonstandard_lines(files: &[File]) -> usize {
    let words: BTreeSet<&str> = NONSTANDARD_WORDS.split_whitespace().collect();
    let is_nonstandard = |prose: &&str| {
        prose
            .to_lowercase()
            .split(|char: char| !char.is_alphabetic())
            .any(|word| words.contains(word))
    };
    let sources = files.iter().filter(|file| file.is_rust());
    sources
        .flat_map(|file| prose(&file.text))
        .filter(is_nonstandard)
        .count()
}

/// Comments, and the lines that declare tests.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let previous = [""].into_iter().chain(text.lines());
    text.lines().zip(previous).filter_map(|(line, previous)| {
        if previous.trim() == "#[test]" {
            Some(line)
        } else {
            Some(line.split_once("//")?.1)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(modules: &[(&str, &str)]) -> Vec<File> {
        modules
            .iter()
            .map(|(module, text)| File::new(&format!("engine/src/{module}.rs"), text))
            .collect()
    }

    #[test]
    fn a_cycle_counts_only_subsystems_that_reach_each_other() {
        let chain = [
            ("a", "use crate::b::B;"),
            ("b/mod", "use crate::{c, d};"),
            ("d", "// crate::a"),
            ("c/tests", "use crate::a;"),
        ];
        assert_eq!(largest_cycle(&files(&chain)), 0);
        assert_eq!(
            largest_cycle(&files(
                &[&chain[..], &[("c/mod", "fn f() { crate::a::g() }")]].concat()
            )),
            3
        );
    }

    #[test]
    fn wording_is_counted_in_comments_and_test_names() {
        let code = concat!(
            "/",
            "/ Nobody waits.\nlet parcel = 1; /",
            "/ A batch.\n#[test]\nfn it_says_no() {}\nfn tells() {}\n"
        );
        assert_eq!(nonstandard_lines(&files(&[("a", code)])), 2);
    }

    #[test]
    fn only_an_exceeded_budget_is_reported() {
        let comment = concat!("/", "/ Nobody waits.\n");
        assert_eq!(check(&files(&[("a", &comment.repeat(100))])), []);
        let found = check(&files(&[("a", &comment.repeat(101))]));
        assert_eq!(found.len(), 1);
        assert_eq!(
            found[0].what,
            "101 comment lines and test names with a word from `NONSTANDARD_WORDS`; the limit is \
             100"
        );
    }
}

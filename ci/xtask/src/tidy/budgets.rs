//! Limits on the engine's size and coupling, and on nonstandard wording. Lower a limit when its figure falls; never raise one.

use super::edges::paths;
use super::scan::word_positions;
use super::{File, Finding};
use std::collections::{BTreeMap, BTreeSet};

/// A figure over the whole tree.
struct Budget {
    what: &'static str,
    measure: fn(&[File]) -> usize,
    max: usize,
}

const BUDGETS: [Budget; 4] = [
    Budget { what: "subsystems in the largest import cycle of engine/src", measure: largest_cycle, max: 8 },
    Budget { what: "functions that take `Core`", measure: core_functions, max: 300 },
    Budget { what: "lines in engine/src", measure: engine_lines, max: 50_000 },
    Budget { what: "comment lines and test names with a word from `NONSTANDARD_WORDS`", measure: nonstandard_lines, max: 100 },
];

/// Words that have been used in place of a standard term.
const NONSTANDARD_WORDS: &str = "anybody cacher cachers everybody journey keeper ladder mended nobody onlooker onlookers outlook parcel \
    parcels patience planted retold said say says somebody stroll tell tells told trouble troubles turnstile whoever whom wish wishes";

pub(super) fn check(files: &[File]) -> Vec<Finding> {
    let exceeded = |Budget { what, measure, max }: &Budget| {
        let figure = measure(files);
        let what = format!("{figure} {what}; the limit is {max}");
        (figure > *max).then(|| Finding { path: "ci/xtask/src/tidy/budgets.rs".into(), line: 1, rule: "budget", what })
    };
    BUDGETS.iter().filter_map(exceeded).collect()
}

/// The engine library's files without tests and released aliases, as subsystem and code.
fn subsystems(files: &[File]) -> impl Iterator<Item = (&str, &str)> {
    files.iter().filter_map(|file| {
        let module = file.path.strip_prefix("engine/src/")?.strip_suffix(".rs").filter(|module| !module.ends_with("tests"))?;
        let subsystem = module.split('/').next().filter(|subsystem| !matches!(*subsystem, "bin" | "compat"))?;
        Some((subsystem, file.code.split("#[cfg(test)]\nmod tests {").next()?))
    })
}

fn largest_cycle(files: &[File]) -> usize {
    let mut imports: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (subsystem, code) in subsystems(files) {
        imports.entry(subsystem).or_default().extend(paths(code, "crate").into_iter().map(|path| path.first));
    }
    let reachable = |start: &str| {
        let (mut seen, mut queue) = (BTreeSet::new(), vec![start]);
        while let Some(next) = queue.pop() {
            queue.extend(imports.get(next).into_iter().flatten().filter(|import| seen.insert((*import).clone())).map(String::as_str));
        }
        seen
    };
    let reach: BTreeMap<&str, BTreeSet<String>> = imports.keys().map(|subsystem| (*subsystem, reachable(subsystem))).collect();
    let cycle = |(subsystem, reached): (&&str, &BTreeSet<String>)| {
        reached.iter().filter(|other| reach.get(other.as_str()).is_some_and(|back| back.contains(*subsystem))).count()
    };
    reach.iter().map(cycle).max().unwrap_or(0)
}

/// Counts methods of `Core` and free functions with a `Core` parameter. It relies on rustfmt's indentation.
fn core_functions(files: &[File]) -> usize {
    let count = |item: &str| {
        let head = item.split('{').next().unwrap_or(item);
        let declares = |line: &str| word_positions(line, "fn").any(|at| line[at..].starts_with("fn "));
        if head.starts_with("impl<") && head.contains("> Core<") {
            item.lines().filter(|line| !line.starts_with("     ") && declares(line)).count()
        } else {
            usize::from(declares(head) && (head.contains("&Core<") || head.contains("&mut Core<")))
        }
    };
    subsystems(files).flat_map(|(_, code)| items(code)).map(count).sum()
}

/// Splits code before each top-level `impl` and function.
fn items(code: &str) -> impl Iterator<Item = &str> {
    let starts_item = |rest: &str| {
        let line = rest.lines().next().unwrap_or("");
        line.starts_with("impl") || (!line.starts_with(' ') && word_positions(line, "fn").next().is_some())
    };
    let starts: Vec<usize> =
        [0].into_iter().chain(code.match_indices('\n').map(|(at, _)| at + 1)).filter(|at| starts_item(&code[*at..])).collect();
    starts.into_iter().map(|at| code[at..].split("\n}").next().unwrap_or(""))
}

fn engine_lines(files: &[File]) -> usize {
    files.iter().filter(|file| file.is_rust() && file.path.starts_with("engine/src/")).map(|file| file.text.lines().count()).sum()
}

fn nonstandard_lines(files: &[File]) -> usize {
    let words: BTreeSet<&str> = NONSTANDARD_WORDS.split_whitespace().collect();
    let is_nonstandard = |prose: &&str| prose.to_lowercase().split(|char: char| !char.is_alphabetic()).any(|word| words.contains(word));
    let sources = files.iter().filter(|file| file.is_rust() && !file.path.contains("compat"));
    sources.flat_map(|file| prose(&file.text)).filter(is_nonstandard).count()
}

/// Comments, and the lines that declare tests.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let previous = [""].into_iter().chain(text.lines());
    text.lines()
        .zip(previous)
        .filter_map(|(line, previous)| if previous.trim() == "#[test]" { Some(line) } else { Some(line.split_once("//")?.1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(modules: &[(&str, &str)]) -> Vec<File> {
        modules.iter().map(|(module, text)| File::new(&format!("engine/src/{module}.rs"), text)).collect()
    }

    #[test]
    fn a_cycle_counts_only_subsystems_that_reach_each_other() {
        let chain = [("a", "use crate::b::B;"), ("b/mod", "use crate::{c, d};"), ("d", "// crate::a"), ("c/tests", "use crate::a;")];
        assert_eq!(largest_cycle(&files(&chain)), 0);
        assert_eq!(largest_cycle(&files(&[&chain[..], &[("c/mod", "fn f() { crate::a::g() }")]].concat())), 3);
    }

    #[test]
    fn methods_and_free_functions_of_core_are_counted() {
        let code = "impl<K: Kernel> Core<K> {\n    fn a() {\n        fn inner() {}\n    }\n\n    pub(crate) fn b() {}\n}\n\n\
                    pub fn c<K>(\n    core: &mut Core<K>,\n) {\n}\n\nfn d(id: CoreId) {\n}\n\nimpl<K> Other<K> {\n    fn e() {}\n}\n";
        assert_eq!(core_functions(&files(&[("net/driver", code), ("compat", code)])), 3);
    }

    #[test]
    fn wording_is_counted_in_comments_and_test_names() {
        let code = concat!("/", "/ Nobody waits.\nlet parcel = 1; /", "/ A batch.\n#[test]\nfn it_says_no() {}\nfn tells() {}\n");
        assert_eq!(nonstandard_lines(&files(&[("a", code)])), 2);
    }

    #[test]
    fn only_an_exceeded_budget_is_reported() {
        assert_eq!(check(&files(&[("a", &"\n".repeat(50_000))])), []);
        let found = check(&files(&[("a", &"\n".repeat(50_001))]));
        assert_eq!(found.iter().map(|found| found.what.as_str()).collect::<Vec<_>>(), ["50001 lines in engine/src; the limit is 50000"]);
    }
}

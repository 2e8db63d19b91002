//! Compares random writes with a plain tree, on documents that cross every threshold of the large
//! form.

use super::*;
use crate::command::test_support::{command_of, with_args};
use crate::rng::Rng;
use crate::savepoint::Savepoint;

/// A scalar's text, or a container's opening bracket and children. The names of elements are empty.
#[derive(Clone)]
struct Model {
    text: String,
    children: Vec<(String, Model)>,
}

impl Model {
    fn new(text: impl Into<String>) -> Model {
        Model {
            text: text.into(),
            children: Vec::new(),
        }
    }

    /// A value of roughly `bytes`.
    fn random(rng: &mut Rng, bytes: usize) -> Model {
        let opener = match rng.below(if bytes < 20 { 6 } else { 3 }) {
            0 if bytes < 3000 => return Model::new(string(rng.below(bytes + 1))),
            0 | 1 => "[",
            2 => "{",
            _ => return Model::new(rng.below(200).to_string()),
        };
        let len_max = [4, bytes / 100, bytes / 5][rng.below(3)];
        let len = rng.below(len_max + 1);
        let name = |n: usize| {
            if opener == "{" {
                format!("k{n}")
            } else {
                String::new()
            }
        };
        Model {
            text: opener.into(),
            children: (0..len)
                .map(|n| (name(n), Model::random(rng, bytes / (len + 1))))
                .collect(),
        }
    }

    fn json(&self) -> String {
        let children = || self.children.iter();
        match &*self.text {
            "[" => format!(
                "[{}]",
                children()
                    .map(|(_, child)| child.json())
                    .collect::<Vec<_>>()
                    .join(",")
            ),
            "{" => format!(
                "{{{}}}",
                children()
                    .map(|(name, child)| format!(r#""{name}":{}"#, child.json()))
                    .collect::<Vec<_>>()
                    .join(",")
            ),
            text => text.into(),
        }
    }

    fn at(&mut self, location: &[usize]) -> &mut Model {
        location
            .iter()
            .fold(self, |parent, index| &mut parent.children[*index].1)
    }

    /// Adds the locations of the children that pass `test`, and with `is_recursive` of such
    /// descendants.
    fn find(
        &self,
        location: &[usize],
        is_recursive: bool,
        test: &dyn Fn(usize, &str) -> bool,
        found: &mut Vec<Vec<usize>>,
    ) {
        for (index, (name, child)) in self.children.iter().enumerate() {
            if test(index, name) {
                found.push([location, &[index]].concat());
            }
            if is_recursive && !child.children.is_empty() {
                child.find(&[location, &[index]].concat(), true, test, found);
            }
        }
    }

    /// A path with at least one match, and the locations of the matches with descendants and later
    /// siblings first.
    fn random_path(&mut self, rng: &mut Rng) -> (String, Vec<Vec<usize>>) {
        let mut path = "$".to_owned();
        let mut locations = vec![vec![]];
        while rng.below(3) > 0 {
            let parent = self.at(&locations[rng.below(locations.len())]);
            let Some(last) = parent.children.len().checked_sub(1) else {
                break;
            };
            let index = rng.below(last + 1);
            let is_recursive = rng.below(8) == 0;
            let form = rng.below(8);
            let wanted = parent.children[index].0.clone();
            path += if is_recursive { ".." } else { "." };
            path += &match form {
                0 => "*".to_owned(),
                _ if !wanted.is_empty() => wanted.clone(),
                1 => format!("[{index}::2]"),
                _ => format!("[{index}]"),
            };
            let is_index = |at: usize| {
                at == index || (form == 1 && at > index && (at - index).is_multiple_of(2))
            };
            let test = |at: usize, name: &str| {
                form == 0 || (name == wanted && (!name.is_empty() || is_index(at)))
            };
            for location in std::mem::take(&mut locations) {
                self.at(&location)
                    .find(&location, is_recursive, &test, &mut locations);
            }
        }
        locations.sort_by(|left, right| right.cmp(left));
        locations.dedup();
        (path.replace("$.[", "$["), locations)
    }

    /// Makes a random change, and returns its command.
    fn change(&mut self, rng: &mut Rng) -> String {
        let (path, locations) = self.random_path(rng);
        let bytes = [0, 10, 300, 2500][rng.below(4)] / locations.len();
        let value = Model::random(rng, bytes);
        let name = format!("k{}", rng.below(60));
        let start = rng.below(20);
        let len = rng.below(600);
        let json = value.json();
        let is_singular = Path::parse(path.as_bytes()).unwrap().is_singular();
        let has_index = |model: &mut Model| {
            locations
                .iter()
                .all(|at| model.at(at).text != "[" || model.at(at).children.len() >= start)
        };
        let (line, kind, change): (_, _, &dyn Fn(&mut Model)) = match rng.below(12) {
            0 if path != "$" => (format!("JSON.SET k {path} {json}"), "", &|old| {
                *old = value.clone()
            }),
            1 | 2 if path != "$" => {
                for (index, parent) in locations
                    .iter()
                    .filter_map(|location| location.split_last())
                {
                    self.at(parent).children.remove(*index);
                }
                return format!("JSON.DEL k {path}");
            }
            3 => (
                format!("JSON.STRAPPEND k {path} {}", string(bytes)),
                "\"",
                &|old| old.text.insert_str(1, &"x".repeat(bytes)),
            ),
            4 => (
                format!("JSON.ARRTRIM k {path} {start} {}", start + len),
                "[",
                &|old| {
                    old.children = old.children.drain(..).skip(start).take(len + 1).collect();
                },
            ),
            5 => (format!("JSON.ARRPOP k {path} {start}"), "[", &|old| {
                old.children
                    .len()
                    .checked_sub(1)
                    .into_iter()
                    .for_each(|last| _ = old.children.remove(last.min(start)));
            }),
            6 if has_index(self) => (
                format!("JSON.ARRINSERT k {path} {start} {json}"),
                "[",
                &|old| {
                    old.children.insert(start, (String::new(), value.clone()));
                },
            ),
            7..=9 if is_singular && self.at(&locations[0]).text == "{" => (
                format!("JSON.SET k {path}.{name} {json}"),
                "{",
                &|old| match old.children.iter_mut().find(|(known, _)| *known == name) {
                    Some((_, member)) => *member = value.clone(),
                    None => old.children.push((name.clone(), value.clone())),
                },
            ),
            _ => (format!("JSON.ARRAPPEND k {path} {json} 7"), "[", &|old| {
                old.children
                    .extend([value.clone(), Model::new("7")].map(|value| (String::new(), value)));
            }),
        };
        for location in &locations {
            if self.at(location).text.starts_with(kind) {
                change(self.at(location));
            }
        }
        line
    }
}

/// Follows a deletion of the last member, which deletes the key.
const RECREATE: &str = "JSON.SET k $ {} NX";

fn random_document(rng: &mut Rng, seed: u64) -> Model {
    let children = (0..3)
        .map(|n| {
            (
                format!("k{n}"),
                Model::random(rng, [100, 2000, 10_000][seed as usize % 3]),
            )
        })
        .collect();
    Model {
        text: "{".into(),
        children,
    }
}

#[test]
fn writes_match_the_model_and_roll_back() {
    for seed in 0..24 {
        let mut rng = Rng::new(seed);
        let mut model = random_document(&mut rng, seed);
        let mut shard = shard_with(&model.json());
        for round in 0..12 {
            let mut saved = (round % 2 == 1).then(|| (Savepoint::new(&shard), model.clone()));
            if let Some((savepoint, _)) = &mut saved {
                with_args("DEL k", |args| {
                    savepoint.prepare(&mut shard, command_of(args), args, DB, NOW)
                });
            }
            for _ in 0..8 {
                let line = model.change(&mut rng);
                let reply = run(&mut shard, &line);
                if line.starts_with("JSON.DEL") && model.children.is_empty() {
                    assert_eq!(run(&mut shard, RECREATE), "+OK", "the key was deleted");
                }
                shard.check();
                assert!(
                    run(&mut shard, "JSON.GET k") == model.json(),
                    "seed {seed}: {line:.100}: {reply:.100}"
                );
            }
            match saved {
                Some((savepoint, _)) if round % 4 == 1 => savepoint.release(&mut shard),
                Some((savepoint, before)) => {
                    savepoint.roll_back(&mut shard, NOW);
                    model = before;
                }
                None => {}
            }
            shard.check();
            assert!(
                run(&mut shard, "JSON.GET k") == model.json(),
                "seed {seed}, round {round}"
            );
        }
    }
}

/// A replica that loaded a snapshot has other blocks than its primary. That includes overlapping
/// merges, which the model does not define.
#[test]
fn results_do_not_depend_on_the_blocks() {
    for seed in 0..12 {
        let mut rng = Rng::new(100 + seed);
        let mut shard = shard_with(&random_document(&mut rng, seed).json());
        for _ in 0..50 {
            run(&mut shard, RECREATE);
            let mut reloaded = shard_with(&run(&mut shard, "JSON.GET k"));
            let path = ["$", "$.k1", "$..k1", "$..k2..k0", "$.*[3]", "$..[?(@.k1)]"][rng.below(6)];
            let bytes = if path == "$" { 4000 } else { 30 };
            let line = match rng.below(5) {
                0 if path != "$" => format!("JSON.{} k {path}", ["DEL", "CLEAR"][rng.below(2)]),
                1 => format!("JSON.NUMINCRBY k {path} 995"),
                _ => format!(
                    r#"JSON.MERGE k {path} {{"k{}":null,"k1":{}}}"#,
                    rng.below(4),
                    Model::random(&mut rng, bytes).json()
                ),
            };
            assert_eq!(
                execute(&mut shard, &line, NOW),
                execute(&mut reloaded, &line, NOW),
                "seed {seed}: {line:.100}"
            );
            assert_eq!(
                shard.digest(DB, NOW),
                reloaded.digest(DB, NOW),
                "seed {seed}: {line:.100}"
            );
            shard.check();
        }
    }
}

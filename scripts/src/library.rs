//! Libraries of functions: named, kept with their source, called by `FCALL`.
//!
//! A library's source is all there is to keep and to copy: loading it again gives the same functions. While it is loaded it can do nothing
//! but register them, within a bound of instructions rather than of time, so that what loads once loads everywhere.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::shebang::{self, Flags, Line};

/// A function that `FCALL` can run. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Function(pub(crate) Rc<FunctionBody>);

#[derive(Debug)]
pub(crate) struct FunctionBody {
    pub(crate) name: Box<[u8]>,
    description: Option<Box<[u8]>>,
    flags: Flags,
    /// Where the registry has it; `None` once its library is gone.
    pub(crate) function: Cell<Option<i32>>,
}

impl Function {
    /// The name that `FCALL` finds it by.
    pub fn name(&self) -> &[u8] {
        &self.0.name
    }

    /// What its author says about it.
    pub fn description(&self) -> Option<&[u8]> {
        self.0.description.as_deref()
    }

    /// What it declares about itself.
    pub fn flags(&self) -> Flags {
        self.0.flags
    }
}

/// A library that has been loaded.
#[derive(Debug)]
pub struct Library {
    code: Box<[u8]>,
    functions: Vec<Function>,
}

impl Library {
    /// Its source, as it came, with its first line.
    pub fn code(&self) -> &[u8] {
        &self.code
    }

    /// Its functions, in the order of their names.
    pub fn functions(&self) -> &[Function] {
        &self.functions
    }
}

/// What to do with libraries that are there when others are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// Keep them; one of the same name is an error.
    Append,
    /// Replace those of the same name.
    Replace,
    /// Remove all.
    Flush,
}

/// What a library registers while it is loaded.
pub(crate) struct Registered {
    pub(crate) name: Box<[u8]>,
    pub(crate) description: Option<Box<[u8]>>,
    pub(crate) flags: Flags,
    pub(crate) function: i32,
}

/// All libraries of a core.
#[derive(Default)]
pub(crate) struct Libraries {
    by_name: BTreeMap<Box<[u8]>, Library>,
    /// By name in small letters: `FCALL` takes it in any case.
    functions: BTreeMap<Box<[u8]>, Function>,
    code_bytes: usize,
}

impl Libraries {
    pub(crate) fn code_bytes(&self) -> usize {
        self.code_bytes
    }

    pub(crate) fn function(&self, name: &[u8]) -> Option<Function> {
        match self.functions.get(name) {
            Some(function) => Some(function.clone()),
            None => self.functions.get(&small(name)).cloned(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &Library)> {
        self.by_name.iter().map(|(name, library)| (&**name, library))
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.by_name.contains_key(name)
    }

    /// The first of `registered` whose name a function of a library other than `except` has.
    pub(crate) fn taken<'a>(&self, registered: &'a [Registered], except: &[u8]) -> Option<&'a [u8]> {
        let excepted = self.by_name.get(except);
        let is_other =
            |function: &Function| !excepted.is_some_and(|library| library.functions.iter().any(|own| Rc::ptr_eq(&own.0, &function.0)));
        registered.iter().map(|registered| &*registered.name).find(|name| self.functions.get(&small(name)).is_some_and(is_other))
    }

    /// Adds a library whose names are free.
    pub(crate) fn insert(&mut self, name: &[u8], code: &[u8], registered: Vec<Registered>) {
        let functions = registered.into_iter().map(|registered| {
            Function(Rc::new(FunctionBody {
                name: registered.name,
                description: registered.description,
                flags: registered.flags,
                function: Cell::new(Some(registered.function)),
            }))
        });
        let mut functions: Vec<Function> = functions.collect();
        functions.sort_by(|left, right| left.name().cmp(right.name()));
        for function in &functions {
            let before = self.functions.insert(small(function.name()), function.clone());
            assert!(before.is_none(), "a library is added after its names were found free");
        }
        self.code_bytes += code.len();
        self.by_name.insert(name.into(), Library { code: code.into(), functions });
    }

    /// Removes a library and answers where the registry has its functions; `None` if there is none of this name.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Option<Vec<i32>> {
        let library = self.by_name.remove(name)?;
        self.code_bytes -= library.code.len();
        library.functions.iter().for_each(|function| drop(self.functions.remove(&small(function.name()))));
        Some(library.functions.iter().filter_map(|function| function.0.function.take()).collect())
    }

    /// Whether `others` can be added.
    pub(crate) fn check_join(&self, others: &Libraries, restore: Restore) -> Result<(), String> {
        if restore == Restore::Flush {
            return Ok(());
        }
        if let Some((name, _)) = others.iter().find(|(name, _)| restore == Restore::Append && self.contains(name)) {
            return Err(format!("Library {} already exists", String::from_utf8_lossy(name)));
        }
        let replaced = others.by_name.keys().filter_map(|name| self.by_name.get(name));
        let freed: BTreeSet<&[u8]> = replaced.flat_map(|library| &library.functions).map(Function::name).collect();
        match others.functions.keys().filter_map(|name| self.functions.get(name)).find(|function| !freed.contains(function.name())) {
            Some(function) => Err(format!("Function {} already exists", String::from_utf8_lossy(function.name()))),
            None => Ok(()),
        }
    }

    /// Adds `others`, after [`check_join`](Libraries::check_join); answers where the registry has the functions that had to go.
    pub(crate) fn join(&mut self, others: Libraries, restore: Restore) -> Vec<i32> {
        let mut gone = if restore == Restore::Flush { std::mem::take(self).clear() } else { Vec::new() };
        gone.extend(others.by_name.keys().filter_map(|name| self.remove(name)).flatten());
        self.code_bytes += others.code_bytes;
        self.by_name.extend(others.by_name);
        self.functions.extend(others.functions);
        gone
    }

    /// Where the registry has all functions, which are gone from here.
    pub(crate) fn clear(self) -> Vec<i32> {
        self.functions.values().filter_map(|function| function.0.function.take()).collect()
    }
}

fn small(name: &[u8]) -> Box<[u8]> {
    name.to_ascii_lowercase().into()
}

const NAME_RULE: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

pub(crate) fn check_name(name: &[u8]) -> Result<(), &'static str> {
    let fits = !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    if fits { Ok(()) } else { Err(NAME_RULE) }
}

/// What stands in quotes, if it does.
fn unquoted(word: &[u8]) -> &[u8] {
    match word {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        _ => word,
    }
}

/// The name that a library gives itself in its first line, and the rest of its source, which begins with that line's end.
pub(crate) fn read_head(code: &[u8]) -> Result<(&[u8], &[u8]), String> {
    let invalid = |_| "Invalid library metadata".to_string();
    let Line { words, bytes } = shebang::split(code).ok_or("Missing library metadata")?.map_err(invalid)?;
    let mut name = None;
    for word in &words[1..] {
        if !word.get(..5).is_some_and(|front| front.eq_ignore_ascii_case(b"name=")) {
            return Err(format!("Invalid metadata value given: {}", String::from_utf8_lossy(word)));
        }
        if name.replace(unquoted(&word[5..])).is_some() {
            return Err("Invalid metadata value, name argument was given multiple times".to_string());
        }
    }
    let name = name.ok_or("Library name was not given")?;
    check_name(name)?;
    if !words[0].eq_ignore_ascii_case(b"#!lua") {
        return Err(format!("Engine '{}' not found", String::from_utf8_lossy(&words[0][2..])));
    }
    Ok((name, &code[bytes..]))
}

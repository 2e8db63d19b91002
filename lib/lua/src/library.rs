//! Function libraries: named, stored with their source and called with `FCALL`.
//!
//! Only a library's source needs to be persisted and replicated, because loading it again yields
//! the same functions. During loading it can only register functions. Once it is accepted, loading
//! is limited by instruction count rather than time, so a library that loads once loads everywhere.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::shebang::{self, Flags, Line};
use crate::wasm::WasmFunction;

/// A function that `FCALL` can run. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Function(pub(crate) Rc<FunctionBody>);

#[derive(Debug)]
pub(crate) struct FunctionBody {
    pub(crate) name: Box<[u8]>,
    description: Option<Box<[u8]>>,
    flags: Flags,
    pub(crate) code: Code,
    /// Set when its library is deleted.
    pub(crate) is_deleted: Cell<bool>,
}

/// What a function runs.
#[derive(Debug)]
pub(crate) enum Code {
    /// A reference in the Lua registry.
    Lua(i32),
    Wasm(Rc<WasmFunction>),
}

impl Code {
    pub(crate) fn lua_reference(&self) -> Option<i32> {
        if let Code::Lua(reference) = self {
            Some(*reference)
        } else {
            None
        }
    }
}

impl Function {
    /// The name used with `FCALL`.
    pub fn name(&self) -> &[u8] {
        &self.0.name
    }

    /// The description given at registration.
    pub fn description(&self) -> Option<&[u8]> {
        self.0.description.as_deref()
    }

    /// The flags given at registration.
    pub fn flags(&self) -> Flags {
        self.0.flags
    }

    /// Marks the function as deleted. Returns its registry reference, if it has one.
    fn delete(&self) -> Option<i32> {
        self.0.is_deleted.set(true);
        self.0.code.lua_reference()
    }
}

/// A library that has been loaded.
#[derive(Debug)]
pub struct Library {
    code: Box<[u8]>,
    functions: Vec<Function>,
}

impl Library {
    /// The original source, including the shebang line.
    pub fn code(&self) -> &[u8] {
        &self.code
    }

    /// Whether the library with this source is in WebAssembly.
    pub fn is_wasm(code: &[u8]) -> bool {
        code.get(..6)
            .is_some_and(|engine| engine.eq_ignore_ascii_case(b"#!wasm"))
            && code.get(6).is_some_and(u8::is_ascii_whitespace)
    }

    /// The library's functions, sorted by name.
    pub fn functions(&self) -> &[Function] {
        &self.functions
    }
}

/// How `FUNCTION RESTORE` treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// Keep them. A name conflict is an error.
    Append,
    /// Replace those with the same name.
    Replace,
    /// Delete them all.
    Flush,
}

/// A function registered by a library that is being loaded.
pub(crate) struct Registered {
    pub(crate) name: Box<[u8]>,
    pub(crate) description: Option<Box<[u8]>>,
    pub(crate) flags: Flags,
    pub(crate) code: Code,
}

/// All libraries of a worker.
#[derive(Default)]
pub(crate) struct Libraries {
    by_name: BTreeMap<Box<[u8]>, Library>,
    /// Keyed by lowercase name, because `FCALL` is case-insensitive.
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
            None => self.functions.get(&lowercase(name)).cloned(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &Library)> {
        self.by_name
            .iter()
            .map(|(name, library)| (&**name, library))
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.by_name.contains_key(name)
    }

    /// The first name in `registered` that a library other than `except` already uses.
    pub(crate) fn name_conflict<'a>(
        &self,
        registered: &'a [Registered],
        except: &[u8],
    ) -> Option<&'a [u8]> {
        let excepted = self.by_name.get(except);
        let is_other = |function: &Function| {
            !excepted.is_some_and(|library| {
                library
                    .functions
                    .iter()
                    .any(|own| Rc::ptr_eq(&own.0, &function.0))
            })
        };
        registered
            .iter()
            .map(|registered| &*registered.name)
            .find(|name| self.functions.get(&lowercase(name)).is_some_and(is_other))
    }

    /// Adds a library. Its function names must be unused.
    pub(crate) fn insert(&mut self, name: &[u8], code: &[u8], registered: Vec<Registered>) {
        let functions = registered.into_iter().map(|registered| {
            Function(Rc::new(FunctionBody {
                name: registered.name,
                description: registered.description,
                flags: registered.flags,
                code: registered.code,
                is_deleted: Cell::new(false),
            }))
        });
        let mut functions: Vec<Function> = functions.collect();
        functions.sort_by(|left, right| left.name().cmp(right.name()));
        for function in &functions {
            let before = self
                .functions
                .insert(lowercase(function.name()), function.clone());
            assert!(before.is_none(), "the caller checked for name conflicts");
        }
        self.code_bytes += code.len();
        self.by_name.insert(
            name.into(),
            Library {
                code: code.into(),
                functions,
            },
        );
    }

    /// Removes a library and returns its functions' registry references, or `None` if it does not
    /// exist.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Option<Vec<i32>> {
        let library = self.by_name.remove(name)?;
        self.code_bytes -= library.code.len();
        library
            .functions
            .iter()
            .for_each(|function| drop(self.functions.remove(&lowercase(function.name()))));
        Some(
            library
                .functions
                .iter()
                .filter_map(Function::delete)
                .collect(),
        )
    }

    /// Checks that `others` can be merged without name conflicts.
    pub(crate) fn check_merge(&self, others: &Libraries, restore: Restore) -> Result<(), String> {
        if restore == Restore::Flush {
            return Ok(());
        }
        if let Some((name, _)) = others
            .iter()
            .find(|(name, _)| restore == Restore::Append && self.contains(name))
        {
            return Err(format!(
                "Library {} already exists",
                String::from_utf8_lossy(name)
            ));
        }
        let replaced = others
            .by_name
            .keys()
            .filter_map(|name| self.by_name.get(name));
        let freed: BTreeSet<&[u8]> = replaced
            .flat_map(|library| &library.functions)
            .map(Function::name)
            .collect();
        match others
            .functions
            .keys()
            .filter_map(|name| self.functions.get(name))
            .find(|function| !freed.contains(function.name()))
        {
            Some(function) => Err(format!(
                "Function {} already exists",
                String::from_utf8_lossy(function.name())
            )),
            None => Ok(()),
        }
    }

    /// Adds `others`, which must have passed [`check_merge`](Libraries::check_merge). Returns the
    /// registry references of the removed functions.
    pub(crate) fn merge(&mut self, others: Libraries, restore: Restore) -> Vec<i32> {
        let mut removed = if restore == Restore::Flush {
            std::mem::take(self).clear()
        } else {
            Vec::new()
        };
        removed.extend(
            others
                .by_name
                .keys()
                .filter_map(|name| self.remove(name))
                .flatten(),
        );
        self.code_bytes += others.code_bytes;
        self.by_name.extend(others.by_name);
        self.functions.extend(others.functions);
        removed
    }

    /// Invalidates all functions and returns their registry references.
    pub(crate) fn clear(self) -> Vec<i32> {
        self.functions
            .values()
            .filter_map(Function::delete)
            .collect()
    }
}

fn lowercase(name: &[u8]) -> Box<[u8]> {
    name.to_ascii_lowercase().into()
}

const NAME_RULE: &str = "Library names can only contain letters, numbers, or underscores(_) and \
    must be at least one character long";

pub(crate) fn check_name(name: &[u8]) -> Result<(), &'static str> {
    let valid = !name.is_empty()
        && name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    if valid { Ok(()) } else { Err(NAME_RULE) }
}

/// Strips surrounding quotes, if any.
fn unquoted(word: &[u8]) -> &[u8] {
    match word {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        _ => word,
    }
}

/// A library's source, split at the end of its shebang line.
pub(crate) struct Header<'a> {
    pub(crate) name: &'a [u8],
    /// The other options, which only a WebAssembly library may have.
    pub(crate) options: Vec<&'a [u8]>,
    /// The remaining source, starting at the line's newline.
    pub(crate) body: &'a [u8],
}

pub(crate) fn parse_header(code: &[u8]) -> Result<Header<'_>, String> {
    // Skipping the mark would store a library that Redis replicas cannot load.
    if let [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = code {
        return Err(
            "Missing library metadata: the code starts with a byte-order mark; save it as UTF-8 \
             without one"
                .to_string(),
        );
    }
    let invalid = |_| "Invalid library metadata".to_string();
    let Line { words, bytes } = shebang::split(code)
        .ok_or("Missing library metadata")?
        .map_err(invalid)?;
    let mut name = None;
    let mut options = Vec::new();
    let is_wasm = Library::is_wasm(code);
    for word in &words[1..] {
        if word
            .get(..5)
            .is_some_and(|front| front.eq_ignore_ascii_case(b"name="))
        {
            if name.replace(unquoted(&word[5..])).is_some() {
                return Err(
                    "Invalid metadata value, name argument was given multiple times".to_string(),
                );
            }
        } else if is_wasm {
            options.push(*word);
        } else {
            return Err(format!(
                "Invalid metadata value given: {}",
                String::from_utf8_lossy(word)
            ));
        }
    }
    let name = name.ok_or("Library name was not given")?;
    check_name(name)?;
    if !is_wasm && !words[0].eq_ignore_ascii_case(b"#!lua") {
        return Err(format!(
            "Engine '{}' not found",
            String::from_utf8_lossy(&words[0][2..])
        ));
    }
    Ok(Header {
        name,
        options,
        body: &code[bytes..],
    })
}

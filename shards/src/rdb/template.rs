//! The hash templates of Redis 8.10, which store the field names of similar hashes once. They are
//! read as ordinary hashes.
//!
//! | RDB type | Field names | Values |
//! | --- | --- | --- |
//! | 29 | Inline | A listpack, after an element that is ignored |
//! | 30 | By the template ID in the listpack's first element | The rest of that listpack |
//! | 31 | Inline | Strings |
//! | 32 | By a template ID | Strings |
//!
//! Inline names are a format number, then a listpack, or a count and strings. A file defines its
//! templates before its keys, each with an ID, a count and strings.

use super::collection::INVALID_ENCODING;
use super::listpack;
use super::source::{ReadError, Source};
use crate::collection::pack::{Pack, Packer};
use crate::number;
use std::collections::BTreeMap;
use std::io::BufRead;

/// The first RDB version with templates.
pub(super) const VERSION: u16 = 15;
pub(super) const OPCODE_TEMPLATE: u8 = 242;

const NAMES_IN_LISTPACK: u64 = 0;
const NAMES_IN_STRINGS: u64 = 1;

/// The limit on all templates of a file, and on the names of one hash.
const BYTES_MAX: usize = 256 << 20;
/// What a template is charged besides its names.
const TEMPLATE_BYTES: usize = 128;
const TOO_LONG: &str = "hash templates exceed 256 MiB";

/// The encoding of a hash with a template.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TemplateForm {
    pub(crate) has_inline_names: bool,
    pub(crate) has_listpack: bool,
}

/// The templates that a file has defined so far: packed field names by ID.
#[derive(Default)]
pub(super) struct Templates {
    by_id: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
}

impl Templates {
    /// Reads a definition, after its opcode.
    pub(super) fn define<R: BufRead>(&mut self, source: &mut Source<R>) -> Result<(), ReadError> {
        let id = source.length()?;
        let names = read_names(source, NAMES_IN_STRINGS)?;
        self.bytes += TEMPLATE_BYTES + names.len();
        if self.bytes > BYTES_MAX {
            return source.damaged(TOO_LONG);
        }
        match self.by_id.insert(id, names) {
            Some(_) => source.damaged("duplicate hash template"),
            None => Ok(()),
        }
    }

    /// Reads a hash, and passes each field and its value to `add`. Returns `false` if a string was
    /// too long and was skipped.
    pub(super) fn read_hash<R: BufRead>(
        &self,
        source: &mut Source<R>,
        form: TemplateForm,
        text: &mut Vec<u8>,
        add: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<bool, ReadError> {
        let mut inline = None;
        if form.has_inline_names {
            let format = source.length()?;
            inline = Some(read_names(source, format)?);
        }
        let mut id = None;
        if form.has_listpack {
            if !source.string(text)? {
                return Ok(false);
            }
            // Stops at the first element.
            listpack::visit(text, &mut |first| {
                id = number::parse_u64(first);
                None
            });
        } else if inline.is_none() {
            id = Some(source.length()?);
        }
        let Some(names) = inline.as_ref().or_else(|| self.by_id.get(&id?)) else {
            return source.damaged("a hash refers to an unknown template");
        };
        let mut names = Pack::trusted(names).iter();

        if !form.has_listpack {
            let mut all_fit = true;
            for name in names {
                all_fit &= source.string(text)?;
                add(name, text);
            }
            return Ok(all_fit);
        }
        let mut is_first = true;
        let visited = listpack::visit(text, &mut |value| {
            if !std::mem::take(&mut is_first) {
                add(names.next()?, value);
            }
            Some(())
        });
        if visited.is_none() || names.next().is_some() {
            return source.damaged("a hash does not match its template");
        }
        Ok(true)
    }
}

/// Reads field names, and returns them packed.
fn read_names<R: BufRead>(source: &mut Source<R>, format: u64) -> Result<Vec<u8>, ReadError> {
    let mut names = Packer::default();
    let mut text = Vec::new();
    match format {
        NAMES_IN_LISTPACK => {
            let is_valid = source.string(&mut text)?
                && listpack::visit(&text, &mut |name| {
                    names.push(name);
                    Some(())
                })
                .is_some();
            if !is_valid {
                return source.damaged(INVALID_ENCODING);
            }
        }
        NAMES_IN_STRINGS => {
            let mut bytes = 0;
            for _ in 0..source.length()? {
                let fits = source.string(&mut text)?;
                bytes += 1 + text.len();
                if !fits || bytes > BYTES_MAX {
                    return source.damaged(TOO_LONG);
                }
                names.push(&text);
            }
        }
        _ => return source.damaged("unknown format of a hash template's field names"),
    }
    if names.len() == 0 {
        return source.damaged("a hash template has no fields");
    }
    Ok(names.finish())
}

//! Decodes, validates and compiles modules.

use crate::{Error, MODULE_BYTES_MAX};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use std::borrow::Cow;
use wasmi::{CompilationMode, Config, Engine, ValType};

const MAGIC: &[u8] = b"\0asm";

/// Compiled code. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Module {
    pub(crate) code: wasmi::Module,
    bytes: usize,
}

/// An exported function.
#[derive(Clone, Debug)]
pub struct Export {
    /// Its name in the module.
    pub name: String,
    /// The types of its parameters.
    pub params: Vec<ValType>,
    /// The types of its results.
    pub results: Vec<ValType>,
}

impl Module {
    /// Compiles a module in the binary format, or in base64 with any white space. The time is
    /// linear in its size.
    pub fn compile(source: &[u8]) -> Result<Module, Error> {
        let binary = decode(source).map_err(Error::Invalid)?;
        let mut config = Config::default();
        config
            .consume_fuel(true)
            .ignore_custom_sections(true)
            .compilation_mode(CompilationMode::Eager)
            .set_max_cached_stacks(1);
        // wasmi cannot suspend in an import that was reached by a tail call.
        config.wasm_tail_call(false).wasm_multi_memory(false);
        // An engine never frees code, so each module has its own.
        let code = wasmi::Module::new(&Engine::new(&config), &binary)
            .map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Module {
            code,
            bytes: binary.len(),
        })
    }

    /// An estimate of the compiled code's memory.
    pub(crate) fn code_bytes(&self) -> usize {
        8 * self.bytes
    }

    /// The exported functions.
    pub fn exports(&self) -> impl Iterator<Item = Export> {
        self.code.exports().filter_map(|export| {
            let signature = export.ty().func()?;
            Some(Export {
                name: export.name().to_owned(),
                params: signature.params().to_vec(),
                results: signature.results().to_vec(),
            })
        })
    }
}

fn decode(source: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let too_large = || format!("it is larger than {} MiB", MODULE_BYTES_MAX >> 20);
    if source.len() > 2 * MODULE_BYTES_MAX {
        return Err(too_large());
    }
    let binary = if source.starts_with(MAGIC) {
        Cow::Borrowed(source)
    } else {
        let digits: Vec<u8> = source
            .iter()
            .copied()
            .filter(|byte| !byte.is_ascii_whitespace() && *byte != b'=')
            .collect();
        let decoded = BASE64_STANDARD_NO_PAD
            .decode(digits)
            .ok()
            .filter(|binary| binary.starts_with(MAGIC));
        Cow::Owned(decoded.ok_or(
            "expected the binary format or its base64; compile the text format with wat2wasm",
        )?)
    };
    if binary.len() > MODULE_BYTES_MAX {
        Err(too_large())
    } else {
        Ok(binary)
    }
}

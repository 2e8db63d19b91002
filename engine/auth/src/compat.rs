//! Public items of earlier releases, kept so that code written against them still compiles. Do not
//! use them in new code.

use crate::Secret;
use base::text_file::strip_bom;
use std::fs;
use std::path::Path;
use zeroize::Zeroizing;

impl Secret {
    /// Reads the first line of a file.
    ///
    /// # Errors
    /// If the file is unreadable or the line is empty.
    pub fn read(path: &Path) -> Result<Secret, String> {
        let text = Zeroizing::new(
            fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        );
        let text = strip_bom(&text).map_err(|reason| format!("{}: {reason}", path.display()))?;
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            return Err(format!(
                "{}: the first line, which is the password, is empty",
                path.display()
            ));
        }
        Ok(Secret::new(line))
    }
}

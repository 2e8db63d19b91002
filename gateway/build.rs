//! Lists the files of the web console for embedding.

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=console/src");
    std::fs::write(
        Path::new(&std::env::var("OUT_DIR")?).join("console.rs"),
        format!("&[{}]", console_files("")?),
    )?;
    Ok(())
}

/// Rust source for the table rows of one directory under `console/src`.
fn console_files(directory: &str) -> std::io::Result<String> {
    let mut rows = Vec::new();
    for entry in std::fs::read_dir(format!("console/src{directory}"))? {
        let entry = entry?;
        let path = format!("{directory}/{}", entry.file_name().display());
        let media_type = match path.rsplit('.').next() {
            _ if entry.file_type()?.is_dir() => {
                rows.push(console_files(&path)?);
                continue;
            }
            Some("html") => "text/html",
            Some("css") => "text/css",
            Some("js") => "text/javascript",
            Some("svg") => "image/svg+xml",
            _ => continue,
        };
        let content =
            format!(r#"include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/console/src{path}"))"#);
        rows.push(format!(
            r#"("/console{path}", "{media_type}; charset=utf-8", {content}),"#
        ));
    }
    rows.sort();
    Ok(rows.concat())
}

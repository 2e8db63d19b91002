//! Checks that the released Rust API still compiles for its users, and that it does not grow.
//!
//! The check reads source text, so it does not see items that macros generate, auto traits, lifetimes or `cfg` conditions other than
//! `test`. It tells third-party types apart only by the last segment of their paths.

use std::collections::HashMap;

use self::compare::{Change, Difference};
use self::listing::Listing;
use self::tree::Tree;
use super::{File, Finding};

mod attributes;
mod compare;
mod crates;
mod listing;
mod members;
mod resolve;
mod signature;
mod surface;
#[cfg(test)]
mod tests;
mod tree;

/// The listing of the latest release.
const LISTING: &str = "ci/fixtures/released/6a969a0/rust-api.txt";
const EXCEPTIONS: &str = "ci/fixtures/released/rust-api-exceptions.txt";

/// File contents by path.
type Sources<'a> = HashMap<&'a str, &'a str>;

/// Prints the API of a tree. If the tree has a listing, the unstable items added since are left out.
pub(crate) fn list(files: &[File]) -> Result<String, String> {
    let sources = sources(files);
    let tree = Tree::parse(&sources)?;
    if tree.crates.is_empty() {
        return Err("no library crates found; pass the folder that holds the workspace's Cargo.toml".to_string());
    }
    let released = sources.get(LISTING).map(|text| Listing::parse(text)).transpose()?;
    // The first pass selects the paths, and the second names the types after them.
    let selected = surface::list(&tree, released.as_ref());
    Ok(surface::list(&tree, Some(&selected)).to_string())
}

pub(super) fn check(files: &[File]) -> Vec<Finding> {
    let sources = sources(files);
    let mut differences = match differences(&sources) {
        Ok(differences) => differences,
        Err(what) => return vec![Finding { path: LISTING.to_string(), line: 1, rule: "api", what: format!("cannot check: {what}") }],
    };
    let mut found = apply_exceptions(sources.get(EXCEPTIONS).unwrap_or(&""), &mut differences);
    found.extend(differences.into_iter().map(finding));
    found.sort_by(|a, b| (&a.path, a.line).cmp(&(&b.path, b.line)));
    found
}

fn sources(files: &[File]) -> Sources<'_> {
    files.iter().map(|file| (file.path.as_str(), file.text.as_str())).collect()
}

fn differences(sources: &Sources) -> Result<Vec<Difference>, String> {
    let released = Listing::parse(sources.get(LISTING).ok_or("the listing is missing")?)?;
    Ok(compare::differences(&released, &surface::list(&Tree::parse(sources)?, Some(&released))))
}

/// Removes the excepted changes from `differences`, and returns the findings in the exceptions file.
fn apply_exceptions(text: &str, differences: &mut Vec<Difference>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let (entry, reason) = line.split_once(" # ").unwrap_or((line, ""));
        let count = differences.len();
        differences.retain(|Difference { path, change, .. }| match change {
            Change::Signature { current, .. } => entry != format!("{path}: {current}"),
            Change::Removed => entry != format!("{path}: unlisted"),
            _ => true,
        });
        let what = if differences.len() == count {
            "this exception matches no change; delete or update it"
        } else if reason.trim().is_empty() {
            "append ` # ` and the reason why the change is source-compatible"
        } else {
            continue;
        };
        found.push(Finding { path: EXCEPTIONS.to_string(), line: index + 1, rule: "api-exception", what: what.to_string() });
    }
    found
}

fn finding(Difference { path, location, change }: Difference) -> Finding {
    let rule = if matches!(change, Change::NewPath | Change::NewMember) { "api-growth" } else { "api-break" };
    let what = match change {
        Change::Removed => format!("`{path}` was released; restore it, or re-export its replacement under that path"),
        Change::Signature { released, current } => format!(
            "`{path}` was released as `{released}` and is now `{current}`; restore it and add a new item instead, or, if every use still \
             compiles, add `{path}: {current} # REASON` to {EXCEPTIONS}"
        ),
        Change::NewInExhaustive => format!("`{path}` breaks exhaustive patterns and literals of a released type; put it in a new type"),
        Change::NewRequiredItem => format!("`{path}` breaks implementations of a released trait; give it a default and `#[doc(hidden)]`"),
        Change::NewPath => format!(
            "`{path}` is a new public path; make it `pub(crate)`, or put `#[doc(hidden)]` on the item or on a `use` or module along this path"
        ),
        Change::NewMember => {
            format!("`{path}` is a new public member; make it `pub(crate)`, or put `#[doc(hidden)]` on it or on its impl block")
        }
    };
    Finding { path: location.file, line: location.line, rule, what }
}

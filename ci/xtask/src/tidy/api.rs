//! Checks that the released Rust API still compiles for its users, and that it does not grow.
//!
//! The check reads source text and expands `macro_rules!` macros. It takes a derive to implement
//! the trait of its name, and does not see the output of attribute macros, auto traits, lifetimes
//! or `cfg` conditions other than `test`. It distinguishes third-party types only by the last
//! segment of their paths.

use std::collections::BTreeMap;

use self::compare::{Change, Difference};
use self::listing::Listing;
use self::tree::Tree;
use super::{File, Finding};

mod attributes;
mod compare;
mod crates;
mod expansion;
mod foreign_macros;
mod listing;
mod macro_rules;
mod members;
mod outline;
mod resolve;
mod signature;
mod surface;
#[cfg(test)]
mod tests;
mod tree;

const RELEASES: &str = "ci/fixtures/released/";
/// The listing of the latest release. Every other `rust-api.txt` in [`RELEASES`] belongs to an
/// earlier one.
const LISTING: &str = "ci/fixtures/released/9c5a79c/rust-api.txt";
const EXCEPTIONS: &str = "ci/fixtures/released/rust-api-exceptions.txt";

/// File contents by path.
type Sources<'a> = BTreeMap<&'a str, &'a str>;

/// Prints the API of a tree. Given the previous release's listing, it leaves out the hidden items
/// that are not in it.
pub(crate) fn list(files: &[File], previous: Option<&str>) -> Result<String, String> {
    let sources = sources(files);
    let tree = Tree::parse(&sources)?;
    if tree.crates.is_empty() {
        return Err(
            "no library crates found; pass the folder that holds the workspace's Cargo.toml"
                .to_string(),
        );
    }
    let released = previous.map(Listing::parse).transpose()?;
    // The first pass selects the paths, and the second names the types after them.
    let selected = surface::list(&tree, released.as_ref());
    Ok(surface::list(&tree, Some(&selected)).to_string())
}

pub(super) fn check(files: &[File]) -> Vec<Finding> {
    let sources = sources(files);
    let mut differences = match differences(&sources) {
        Ok(differences) => differences,
        Err(what) => {
            return vec![Finding {
                path: LISTING.to_string(),
                line: 1,
                rule: "api",
                what: format!("cannot check: {what}"),
            }];
        }
    };
    let mut found = apply_exceptions(sources.get(EXCEPTIONS).unwrap_or(&""), &mut differences);
    found.extend(differences.into_iter().map(finding));
    found.sort_by(|a, b| (&a.path, a.line).cmp(&(&b.path, b.line)));
    found
}

fn sources(files: &[File]) -> Sources<'_> {
    files
        .iter()
        .map(|file| (file.path.as_str(), file.text.as_str()))
        .collect()
}

fn differences(sources: &Sources) -> Result<Vec<Difference>, String> {
    let latest = Listing::parse(sources.get(LISTING).ok_or("the listing is missing")?)?;
    let tree = Tree::parse(sources)?;
    let compare_with =
        |released: &Listing| compare::differences(released, &surface::list(&tree, Some(released)));
    let mut found = compare_with(&latest);
    let is_earlier_listing = |path: &str| {
        path != LISTING && path.starts_with(RELEASES) && path.ends_with("/rust-api.txt")
    };
    for (_, text) in sources.iter().filter(|(path, _)| is_earlier_listing(path)) {
        let earlier = Listing::parse(text)?;
        // Restoring a path that the latest release lost is not growth.
        found.retain(|difference| {
            !(matches!(difference.change, Change::NewPath)
                && earlier.0.contains_key(&difference.path))
        });
        for difference in compare_with(&earlier) {
            // Only the latest listing shows whether an addition has been released since.
            let is_addition = !matches!(
                difference.change,
                Change::Removed | Change::Signature { .. }
            );
            if !is_addition
                && !found
                    .iter()
                    .any(|reported| reported.path == difference.path)
            {
                found.push(difference);
            }
        }
    }
    Ok(found)
}

/// Removes the excepted changes from `differences`, and returns the findings in the exceptions
/// file.
fn apply_exceptions(text: &str, differences: &mut Vec<Difference>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (index, line) in text
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
    {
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
        found.push(Finding {
            path: EXCEPTIONS.to_string(),
            line: index + 1,
            rule: "api-exception",
            what: what.to_string(),
        });
    }
    found
}

fn finding(
    Difference {
        path,
        location,
        change,
    }: Difference,
) -> Finding {
    let rule = if matches!(change, Change::NewPath | Change::NewMember) {
        "api-growth"
    } else {
        "api-break"
    };
    let what = match change {
        Change::Removed => format!(
            "`{path}` was released; restore it, or re-export its replacement under that path"
        ),
        Change::Signature { released, current } => {
            format!(
                "`{path}` was released as `{released}` and is now `{current}`; restore it and add \
                 a new item instead, or, if every use still compiles, add `{path}: {current} # \
                 REASON` to {EXCEPTIONS}"
            )
        }
        Change::NewInExhaustive => {
            format!(
                "`{path}` breaks exhaustive patterns and literals of a released type; put it in a \
                 new type"
            )
        }
        Change::NewRequiredItem => {
            format!(
                "`{path}` breaks implementations of a released trait; give it a default and \
                 `#[doc(hidden)]`"
            )
        }
        Change::NewPath => format!(
            "`{path}` is a new public path; make it `pub(crate)`, or put `#[doc(hidden)]` on the \
             item or on a `use` or module along this path"
        ),
        Change::NewMember => {
            format!(
                "`{path}` is a new public member; make it `pub(crate)`, or put `#[doc(hidden)]` on \
                 it or on its impl block"
            )
        }
    };
    Finding {
        path: location.file,
        line: location.line,
        rule,
        what,
    }
}

//! ACL categories by name. Unstable: this module may change in any release.
//!
//! The public enum [`Category`] cannot grow, so a newer category is the set of commands in the
//! group of the same name.

use super::{Category, Command};

const GROUP_CATEGORIES: [&str; 1] = ["json"];

/// The names of all categories, without `@`.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    Category::ALL
        .into_iter()
        .map(Category::name)
        .chain(GROUP_CATEGORIES)
}

/// Looks up a category's name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static str> {
    names().find(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// The names of a command's categories.
pub fn of(command: &Command) -> impl Iterator<Item = &'static str> + Clone {
    command.categories_all().iter().map(Category::name).chain(
        GROUP_CATEGORIES
            .into_iter()
            .filter(|name| *name == command.group),
    )
}

/// Whether a command is in the category with this lowercase name.
pub fn contains(name: &str, command: &Command) -> bool {
    of(command).any(|category| category == name)
}

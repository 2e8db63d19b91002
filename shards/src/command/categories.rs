//! ACL categories, including those that the released [`Category`] lacks.

use super::properties::Attribute;
use super::{Category, Command};

/// A set of commands that an ACL rule names with `@`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclCategory {
    /// One of Redis' own.
    Core(Category),
    /// The commands with [`Attribute::Json`].
    Json,
    /// The commands with [`Attribute::Bloom`].
    Bloom,
}

impl AclCategory {
    const OF_MODULES: [AclCategory; 2] = [AclCategory::Json, AclCategory::Bloom];

    fn all() -> impl Iterator<Item = AclCategory> + Clone {
        Category::ALL
            .into_iter()
            .map(AclCategory::Core)
            .chain(AclCategory::OF_MODULES)
    }

    /// In lowercase, without `@`.
    pub fn name(self) -> &'static str {
        match self {
            AclCategory::Core(category) => category.name(),
            AclCategory::Json => "json",
            AclCategory::Bloom => "bloom",
        }
    }
}

/// The names of all categories.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    AclCategory::all().map(AclCategory::name)
}

/// Looks up a category by name, ignoring case.
pub fn find(name: &[u8]) -> Option<AclCategory> {
    AclCategory::all().find(|known| known.name().as_bytes().eq_ignore_ascii_case(name))
}

/// The names of a command's categories.
pub fn of(command: &Command) -> impl Iterator<Item = &'static str> + Clone {
    let mut of_modules = AclCategory::OF_MODULES.into_iter();
    let module = of_modules.find(|category| contains(*category, command));
    command
        .categories_all()
        .iter()
        .map(Category::name)
        .chain(module.map(AclCategory::name))
}

/// Whether a command is in a category.
pub fn contains(category: AclCategory, command: &Command) -> bool {
    match category {
        AclCategory::Core(category) => command.categories_all().has(category),
        AclCategory::Json => command.properties().has(Attribute::Json),
        AclCategory::Bloom => command.properties().has(Attribute::Bloom),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::COMMANDS_BY_NUMBER;

    #[test]
    fn the_categories_of_modules_have_exactly_their_commands() {
        let json = find(b"JSON").unwrap();
        let bloom = find(b"bloom").unwrap();
        for command in COMMANDS_BY_NUMBER {
            let name = command.full_name;
            assert_eq!(contains(json, command), name.starts_with("json."), "{name}");
            assert_eq!(contains(bloom, command), name.starts_with("bf."), "{name}");
        }
    }
}

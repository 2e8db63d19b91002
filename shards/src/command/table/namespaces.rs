//! Command table: namespace administration.

use super::arguments::is_keyword;
use super::row::{ALL_DATABASES, Group, Row};
use crate::acl::Reach;
use crate::command::properties::{Action, Attribute, NamespaceAction};
use crate::command::spec::Flags;
use crate::command::spec::Handler::Engine;

pub(super) const GROUP: Group = Group {
    name: "server",
    categories: &[],
    rows: COMMANDS,
};

/// In alphabetical order.
const COMMANDS: &[Row] = &[Row::container("namespace", "7.4.0", NAMESPACE)
    .docs("", "Manages named databases with quotas and TTL rules.")];

const FOR_OPERATORS: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_MULTI];

const NAMESPACE: &[Row] = &[
    Row::new("namespace|config", -5, Engine)
        .about("7.4.0", "O(n) in the settings named")
        .flags(FOR_OPERATORS)
        .attributes(&[Attribute::ChangesDefinitions, Attribute::Audited])
        .action(Action::Namespace(NamespaceAction::Configure))
        .databases(|_, _| vec![Reach::Named(2)])
        .docs(
            "namespace setting value [setting value...]",
            "Changes a namespace's settings atomically.",
        ),
    Row::new("namespace|create", -3, Engine)
        .about("7.4.0", "O(n) in the databases")
        .flags(FOR_OPERATORS)
        .attributes(&[Attribute::ChangesDefinitions, Attribute::Audited])
        .action(Action::Namespace(NamespaceAction::Create))
        // Without `DB` it uses the first free database, which could be any.
        .databases(|args, _| {
            vec![if args.len() > 4 && is_keyword(args, 3, "db") {
                Reach::Named(4)
            } else {
                Reach::All
            }]
        })
        .docs(
            "name [DB index] [setting value...]",
            "Creates a namespace, by default in the first free database, and returns its index.",
        ),
    Row::new("namespace|drop", 3, Engine)
        .about("7.4.0", "O(1), memory is freed later")
        .flags(FOR_OPERATORS)
        .attributes(&[Attribute::ChangesDefinitions, Attribute::Audited])
        .action(Action::Namespace(NamespaceAction::Drop))
        .databases(|_, _| vec![Reach::Named(2)])
        .docs(
            "namespace",
            "Deletes a namespace with its settings and keys.",
        ),
    Row::new("namespace|erase", 4, Engine)
        .about(
            "7.4.0",
            "O(n) in the keys of the namespace, a few at a time",
        )
        .flags(FOR_OPERATORS)
        .attributes(&[Attribute::ChangesDefinitions, Attribute::Audited])
        .action(Action::Namespace(NamespaceAction::Erase))
        .databases(|_, _| vec![Reach::Named(2)])
        .docs(
            "namespace prefix",
            "Erases the keys, jobs and state machines with a prefix, and returns a report.",
        ),
    Row::help("namespace|help", "7.4.0"),
    Row::new("namespace|info", 3, Engine)
        .about("7.4.0", "O(n) in connections and large collections")
        .flags(FOR_OPERATORS)
        .databases(|_, _| vec![Reach::Named(2)])
        .docs("namespace", "Returns a namespace's settings and usage."),
    Row::new("namespace|list", 2, Engine)
        .about("7.4.0", "O(n) in connections and large collections")
        .flags(FOR_OPERATORS)
        .databases(ALL_DATABASES)
        .docs(
            "",
            "Describes every namespace that has a name, limits or keys.",
        ),
];

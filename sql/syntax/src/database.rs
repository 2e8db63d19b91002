//! Names of the form `database.schema.object`. They can only mean the current database, so trees
//! have them without that part.

use std::any::Any;
use std::cell::RefCell;

use sql_types::{Error, Result, sqlstate};

use crate::ast::{self, Names, Node};

thread_local! {
    static CURRENT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs `parse` with this database as the current one. Otherwise no name may have a database.
pub fn in_database<T>(name: &str, parse: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(name.to_owned());
    let result = parse();
    CURRENT.set(outer);
    result
}

pub(crate) fn require_current(database: &str) -> Result<()> {
    if CURRENT.with_borrow(|current| current == database) {
        return Ok(());
    }
    Err(Error::new(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("cross-database references are not implemented: {database}"),
    ))
}

/// Removes the database from the names in a node that has just been read.
pub(crate) fn remove_qualifiers(node: &mut dyn Any) -> Result<()> {
    macro_rules! each {
        ($($kind:ident: $node:ident => $action:expr,)*) => {$(
            if let Some($node) = node.downcast_mut::<ast::$kind>() {
                return $action;
            }
        )*};
    }
    each! {
        ColumnRef: column => from_list(&mut column.fields, 4),
        FuncCall: call => from_names(&mut call.funcname, 3),
        TypeName: ty => from_names(&mut ty.names, 3 + usize::from(ty.pct_type)),
        ObjectWithArgs: routine => from_names(&mut routine.objname, 3),
        CreateFunctionStmt: create => from_names(&mut create.funcname, 3),
        CreateTrigStmt: create => from_names(&mut create.funcname, 3),
        CreateEnumStmt: create => from_names(&mut create.type_name, 3),
        CreateRangeStmt: create => from_names(&mut create.type_name, 3),
        CreateDomainStmt: create => from_names(&mut create.domainname, 3),
        DefineStmt: create => from_names(&mut create.defnames, 3),
        AlterEnumStmt: change => from_names(&mut change.type_name, 3),
        AlterDomainStmt: change => from_names(&mut change.type_name, 3),
        AlterOwnerStmt: change => from_object(&mut change.object, ""),
        AlterObjectSchemaStmt: change => from_object(&mut change.object, ""),
        RenameStmt: change => from_object(&mut change.object, ""),
        CommentStmt: comment => from_object(&mut comment.object, &comment.objtype),
        DropStmt: drop =>
            drop.objects.iter_mut().try_for_each(|name| from_object(name, &drop.remove_type)),
        GrantStmt: grant => grant.objects.iter_mut().try_for_each(|name| from_object(name, "")),
    }
    match node.downcast_mut::<ast::DefElem>() {
        Some(option) if option.defname == "owned_by" => {
            from_object(&mut option.arg, "OBJECT_COLUMN")
        }
        _ => Ok(()),
    }
}

fn from_object(name: &mut Node, kind: &str) -> Result<()> {
    let is_member = matches!(
        kind,
        "OBJECT_COLUMN" | "OBJECT_TABCONSTRAINT" | "OBJECT_TRIGGER" | "OBJECT_POLICY"
    );
    match name {
        Node::List(parts) => from_list(parts, 3 + usize::from(is_member)),
        _ => Ok(()),
    }
}

/// `full_length` is the number of parts of a name that has a database.
fn from_list(parts: &mut Vec<Node>, full_length: usize) -> Result<()> {
    if let Some(Node::String(database)) = parts.first().filter(|_| parts.len() == full_length) {
        require_current(database)?;
        parts.remove(0);
    }
    Ok(())
}

fn from_names(Names(parts): &mut Names, full_length: usize) -> Result<()> {
    if parts.len() == full_length {
        require_current(&parts.remove(0))?;
    }
    Ok(())
}

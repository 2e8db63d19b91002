//! Expressions for the system column `ctid`.

use sql_types::{Result, Type, resolve_function};

use crate::{Expr, ExprKind};

const CONSTRUCTOR: &str = "ctid_of_row";

/// The `ctid` of the row with this storage key and these columns. It changes when the row does, so
/// a statement that has waited for a row does not take the new version for the one that it found.
pub(crate) fn of_row(key: Expr, columns: impl Iterator<Item = Expr>) -> Result<Expr> {
    call(CONSTRUCTOR, std::iter::once(key).chain(columns).collect())
}

/// If `ctid` is that of a table's row, returns two values that must be equal for it to equal
/// `other`, and are cheaper to compute.
pub fn storage_keys(ctid: &Expr, other: &Expr) -> Option<[Expr; 2]> {
    let key = |value: &Expr| match &value.kind {
        ExprKind::Call(function) if function.name == CONSTRUCTOR => {
            Some(value.args[0].clone()).filter(|key| key.ty == Type::Bytea)
        }
        _ => None,
    };
    let own = key(ctid)?;
    let theirs = key(other).or_else(|| call("ctid_key", vec![other.clone()]).ok())?;
    Some([own, theirs])
}

fn call(name: &str, args: Vec<Expr>) -> Result<Expr> {
    let types: Vec<_> = args.iter().map(|arg| arg.ty).collect();
    Ok(Expr::new(
        ExprKind::Call(resolve_function(name, &types)?),
        args,
        Type::Bytea,
    ))
}

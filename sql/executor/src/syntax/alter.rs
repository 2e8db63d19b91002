//! The actions of `ALTER TABLE`.

use sql_planner::schema::Identity;
use sql_syntax::ast::{self, DropBehavior, Node};
use sql_types::{Error, Result};

use super::options::{check_storage, sequence_options, text};
use super::{Alteration, ColumnChange, Role, create};

/// `None` for an action that has no effect here.
pub(super) fn action(command: ast::AlterTableCmd) -> Result<Option<Alteration>> {
    let ast::AlterTableCmd { subtype, name, newowner, def, behavior, missing_ok: if_exists } = command;
    let (subtype, cascade) = (subtype.trim_start_matches("AT_"), behavior == DropBehavior::Cascade);
    let options = |list: &[Node]| -> Vec<_> {
        list.iter().filter_map(|option| if let Node::DefElem(option) = option { Some((**option).clone()) } else { None }).collect()
    };
    let given = |expr: Node| Some(expr).filter(|expr| expr.given().is_some());
    let change = match (subtype, def) {
        ("AddColumn", Node::ColumnDef(column)) => {
            let mut constraints = Vec::new();
            return Ok(Some(Alteration::AddColumn {
                column: create::column(*column, &mut constraints)?,
                constraints,
                if_not_exists: if_exists,
            }));
        }
        ("AddConstraint", Node::Constraint(constraint)) => {
            return Ok(Some(Alteration::AddConstraint(create::constraint(*constraint, None)?)));
        }
        ("DropColumn", _) => return Ok(Some(Alteration::DropColumn { name, if_exists, cascade })),
        ("DropConstraint", _) => return Ok(Some(Alteration::DropConstraint { name, if_exists, cascade })),
        ("ValidateConstraint", _) => return Ok(Some(Alteration::ValidateConstraint(name))),
        ("ChangeOwner", _) => return Ok(Some(Alteration::SetOwner(Role::from(&newowner)))),
        ("SetRelOptions" | "ResetRelOptions", list) => return check_storage(&options(list.items()), "", "").map(|()| None),
        ("SetLogged" | "SetUnLogged" | "DropOids", _) => return Ok(None),
        ("ColumnDefault", default) => ColumnChange::Default(given(default)),
        ("SetNotNull" | "DropNotNull", _) => ColumnChange::NotNull(subtype == "SetNotNull"),
        ("AlterColumnType", Node::ColumnDef(column)) => ColumnChange::Type(create::column_type(&column)?, given(column.raw_default)),
        ("AddIdentity", Node::Constraint(identity)) => {
            ColumnChange::AddIdentity(create::identity(&identity), sequence_options(&identity.options)?)
        }
        ("DropIdentity", _) => ColumnChange::DropIdentity { if_exists },
        ("SetIdentity", list) => {
            let (generated, sequence): (Vec<_>, _) = options(list.items()).into_iter().partition(|option| option.defname == "generated");
            // The value is the code of the letter in `pg_attribute.attidentity`.
            let is_always = generated.last().map(|option| text(&option.arg).map(|code| code == b'a'.to_string())).transpose()?;
            let identity = is_always.map(|is_always| if is_always { Identity::Always } else { Identity::ByDefault });
            ColumnChange::SetIdentity(identity, sequence_options(&sequence)?)
        }
        _ => {
            let words: String = subtype.chars().flat_map(|c| c.is_uppercase().then_some(' ').into_iter().chain(c.to_uppercase())).collect();
            return Err(Error::unsupported(format!("ALTER ...{words}")));
        }
    };
    Ok(Some(Alteration::Column(name, change)))
}

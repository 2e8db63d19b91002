//! The actions of `ALTER TABLE`.

use sql_planner::metadata::Identity;
use sql_planner::objects::Deferral;
use sql_syntax::ast::{self, DropBehavior, Node};
use sql_types::{Error, Result};

use super::options::{check_storage, sequence_options, text, view_options};
use super::{Alteration, ColumnChange, Name, Role, create};

/// `None` for an action that has no effect here.
pub(super) fn action(command: ast::AlterTableCmd) -> Result<Option<Alteration>> {
    let ast::AlterTableCmd {
        subtype,
        name,
        // Only `SET STATISTICS` names a column by its number.
        num: _,
        newowner,
        def,
        behavior,
        missing_ok: if_exists,
    } = command;
    let subtype = subtype.trim_start_matches("AT_");
    let cascade = behavior == DropBehavior::Cascade;
    let options = |list: &[Node]| -> Vec<_> {
        list.iter()
            .filter_map(|option| {
                if let Node::DefElem(option) = option {
                    Some((**option).clone())
                } else {
                    None
                }
            })
            .collect()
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
            return Ok(Some(Alteration::AddConstraint(create::constraint(
                *constraint,
                None,
            )?)));
        }
        ("DropColumn", _) => {
            return Ok(Some(Alteration::DropColumn {
                name,
                if_exists,
                cascade,
            }));
        }
        ("DropConstraint", _) => {
            return Ok(Some(Alteration::DropConstraint {
                name,
                if_exists,
                cascade,
            }));
        }
        ("SetLogged" | "SetUnLogged", _) => {
            return Ok(Some(Alteration::Unlogged(subtype == "SetUnLogged")));
        }
        ("AddInherit", parent) => return Ok(Some(Alteration::Inherit(Name::of(&parent)?))),
        ("DropInherit", parent) => return Ok(Some(Alteration::NoInherit(Name::of(&parent)?))),
        ("ValidateConstraint", _) => return Ok(Some(Alteration::ValidateConstraint(name))),
        ("ChangeOwner", _) => return Ok(Some(Alteration::SetOwner(Role::from(&newowner)))),
        ("AlterConstraint", Node::AtAlterConstraint(change)) => {
            return Ok(Some(Alteration::ConstraintTiming(
                change.conname,
                Deferral {
                    deferrable: change.deferrable,
                    initially_deferred: change.initdeferred,
                },
            )));
        }
        ("AttachPartition", Node::PartitionCmd(command)) => {
            return Ok(Some(Alteration::Attach(
                Name::from(&command.name),
                command.bound,
            )));
        }
        ("DetachPartition", Node::PartitionCmd(command)) => {
            return Ok(Some(Alteration::Detach {
                name: Name::from(&command.name),
                is_concurrent: command.concurrent,
            }));
        }
        _ if subtype.contains("Trig") => {
            let state = [
                ("Disable", 'D'),
                ("EnableAlways", 'A'),
                ("EnableReplica", 'R'),
            ]
            .into_iter()
            .find(|(prefix, _)| subtype.starts_with(prefix));
            return Ok(Some(Alteration::EnableTriggers(
                Some(name).filter(|name| !name.is_empty()),
                subtype.ends_with("All"),
                state.map_or('O', |(_, letter)| letter),
            )));
        }
        _ if subtype.ends_with("RowSecurity") => {
            return Ok(Some(Alteration::RowSecurity {
                is_forced: subtype.contains("Force"),
                is_on: subtype.starts_with("Enable") || subtype.starts_with("Force"),
            }));
        }
        ("SetRelOptions" | "ResetRelOptions", list)
            if let Ok(changes) =
                view_options(&options(list.items()), subtype == "ResetRelOptions") =>
        {
            return Ok(Some(Alteration::ViewOptions(changes)));
        }
        ("SetRelOptions" | "ResetRelOptions", list) => {
            return check_storage(&options(list.items()), "", "").map(|()| None);
        }
        ("DropOids" | "SetStatistics" | "SetStorage" | "SetCompression", _) => return Ok(None),
        ("SetOptions" | "ResetOptions" | "ClusterOn" | "DropCluster" | "ReplicaIdentity", _) => {
            return Ok(None);
        }
        ("ColumnDefault", default) => ColumnChange::Default(given(default)),
        ("SetNotNull" | "DropNotNull", _) => ColumnChange::NotNull(subtype == "SetNotNull"),
        ("AlterColumnType", Node::ColumnDef(column)) => ColumnChange::Type(
            Box::new(column.type_name.clone()),
            create::column_collation(&column),
            given(column.raw_default),
        ),
        ("AddIdentity", Node::Constraint(identity)) => ColumnChange::AddIdentity(
            create::identity(&identity),
            sequence_options(&identity.options)?,
        ),
        ("DropExpression", _) => ColumnChange::DropExpression,
        ("DropIdentity", _) => ColumnChange::DropIdentity { if_exists },
        ("SetIdentity", list) => {
            let (generated, sequence): (Vec<_>, _) = options(list.items())
                .into_iter()
                .partition(|option| option.defname == "generated");
            // The value is the code of the letter in `pg_attribute.attidentity`.
            let is_always = generated
                .last()
                .map(|option| text(&option.arg).map(|code| code == b'a'.to_string()))
                .transpose()?;
            let identity = is_always.map(|is_always| {
                if is_always {
                    Identity::Always
                } else {
                    Identity::ByDefault
                }
            });
            ColumnChange::SetIdentity(identity, sequence_options(&sequence)?)
        }
        _ => {
            let words: String = subtype
                .chars()
                .flat_map(|c| {
                    c.is_uppercase()
                        .then_some(' ')
                        .into_iter()
                        .chain(c.to_uppercase())
                })
                .collect();
            return Err(Error::unsupported(format!("ALTER ...{words}")));
        }
    };
    Ok(Some(Alteration::Column(name, change)))
}

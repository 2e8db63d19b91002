//! Domains. One is stored as a table without a name, whose only column is `value`.

use std::collections::BTreeMap;

use sql_planner::binder::bind_type;
use sql_planner::metadata::{Column, Constraint, ConstraintKind, Table};
use sql_planner::objects::{Definition, Object};
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result};

use super::Editor;
use crate::catalog::rules::Rules;
use crate::syntax::Name;

fn position(table: &Table, domain: &str, name: &str) -> Result<usize> {
    let found = table
        .constraints
        .iter()
        .position(|constraint| constraint.name == name);
    found.ok_or_else(|| {
        error!(
            UNDEFINED_OBJECT,
            "constraint \"{name}\" of domain \"{domain}\" does not exist"
        )
    })
}

fn require_unused(table: &Table, domain: &str, name: &str) -> Result<()> {
    ensure!(
        position(table, domain, name).is_err(),
        DUPLICATE_OBJECT,
        "constraint \"{name}\" for domain \"{domain}\" already exists"
    );
    Ok(())
}

impl Editor {
    pub(super) async fn create_domain(&mut self, create: &ast::CreateDomainStmt) -> Result<()> {
        let name = Name::from_parts(&create.domainname)?;
        let (ty, typmod) = bind_type(&create.type_name, &*self.context)?;
        let clause = create.coll_clause.as_ref();
        let declared = clause
            .map(|clause| clause.collname.clone())
            .unwrap_or_default();
        ensure!(
            !ty.is_pseudo(),
            DATATYPE_MISMATCH,
            "\"{ty}\" is not a valid base type for a domain"
        );
        let default = self
            .catalog()
            .objects()
            .get(ty.oid())
            .and_then(|inner| inner.domain()?.columns[0].default.clone());
        let mut table = Table {
            columns: vec![Column {
                typmod,
                default,
                collation: self.column_collation(ty, &declared)?,
                ..Column::new("value", ty)
            }],
            ..Table::default()
        };
        for constraint in &create.constraints {
            self.constrain(&mut table, &name.name, constraint).await?;
        }
        let object = self
            .new_type(&name, Definition::Domain(table, BTreeMap::new()))
            .await?;
        self.save_under_new_name(object).await
    }

    async fn constrain(
        &self,
        table: &mut Table,
        domain: &str,
        constraint: &ast::Constraint,
    ) -> Result<()> {
        match constraint.contype.trim_start_matches("CONSTR_") {
            "DEFAULT" => {
                table.columns[0].default = self.default_text(table, 0, &constraint.raw_expr)?
            }
            "NOTNULL" => table.columns[0].not_null = true,
            "NULL" => ensure!(
                !table.columns[0].not_null,
                SYNTAX_ERROR,
                "conflicting NULL/NOT NULL constraints"
            ),
            "CHECK" => {
                let name = match constraint.conname.as_str() {
                    "" => self.generate_name(
                        &Table {
                            name: domain.to_owned(),
                            ..table.clone()
                        },
                        &[],
                        "check",
                    ),
                    name => require_unused(table, domain, name).map(|()| name.to_owned())?,
                };
                let kind = ConstraintKind::Check(self.define_check(&constraint.raw_expr, table)?.0);
                table.constraints.push(Constraint {
                    oid: self.new_oid().await?,
                    name,
                    columns: Vec::new(),
                    kind,
                    validated: !constraint.skip_validation,
                });
            }
            _ => {
                return Err(constraint.location.attach_to(Error::syntax(
                    "a domain can only have DEFAULT, NOT NULL and CHECK",
                )));
            }
        }
        Ok(())
    }

    async fn owned_domain(&self, name: &Node) -> Result<(Object, Table)> {
        let object = self.owned_of_kind("DOMAIN", name).await?;
        let table = object.domain().cloned().unwrap_or_default();
        Ok((object, table))
    }

    /// Also saves the tables that use the domain, and checks their rows if `validates` is set.
    async fn save_domain(
        &mut self,
        mut object: Object,
        table: Table,
        validates: bool,
    ) -> Result<()> {
        let mut users = self.columns_containing(object.oid);
        users.dedup_by_key(|(table, _)| *table);
        if let Definition::Domain(stored, _) = &mut object.definition {
            *stored = table;
        }
        self.save_object(object).await?;
        for (user, _) in users {
            self.update(user, |_| {}).await?;
            if validates {
                self.check_rows(user, Rules::check_domains)
                    .await
                    .map_err(|mut error| {
                        error.constraint = None;
                        error
                    })?;
            }
        }
        Ok(())
    }

    pub(super) async fn alter_domain(&mut self, change: &ast::AlterDomainStmt) -> Result<()> {
        let (object, mut table) = self
            .owned_domain(&Node::List(
                change.type_name.iter().cloned().map(Node::String).collect(),
            ))
            .await?;
        let find = position(&table, &object.name, &change.name);
        match (change.subtype.as_str(), &change.def) {
            ("T", default) => {
                table.columns[0].default = default
                    .given()
                    .map(|expr| self.default_text(&table, 0, expr))
                    .transpose()?
                    .flatten()
            }
            (code @ ("N" | "O"), _) => table.columns[0].not_null = code == "O",
            ("C", Node::Constraint(constraint)) => {
                self.constrain(&mut table, &object.name, constraint).await?
            }
            ("X", _) => self
                .skip_if(change.missing_ok, find)?
                .into_iter()
                .for_each(|position| _ = table.constraints.remove(position)),
            _ => table.constraints[find?].validated = true,
        }
        let validates = matches!(change.subtype.as_str(), "O" | "V")
            || matches!(&change.def, Node::Constraint(constraint) if !constraint.skip_validation);
        self.save_domain(object, table, validates).await
    }

    pub(super) async fn rename_domain_constraint(
        &mut self,
        domain: &Node,
        old: &str,
        new: &str,
    ) -> Result<()> {
        let (object, mut table) = self.owned_domain(domain).await?;
        let position = position(&table, &object.name, old)?;
        require_unused(&table, &object.name, new)?;
        table.constraints[position].name = new.to_owned();
        self.save_domain(object, table, false).await
    }
}
